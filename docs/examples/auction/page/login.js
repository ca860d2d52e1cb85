// The authorization code flow of OpenID Connect, with PKCE. An application of your own should use a library for it.
import { CLIENT_ID, ISSUER } from "./settings.js";

const base64url = (bytes) => btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
const random = () => base64url(crypto.getRandomValues(new Uint8Array(32)));

/** The user's token; null if the browser has to visit the provider first. */
export async function logIn() {
  const provider = await (await fetch(`${ISSUER}/.well-known/openid-configuration`)).json();
  const client = { client_id: CLIENT_ID, redirect_uri: location.origin + location.pathname };
  const answer = new URLSearchParams(location.search);
  if (answer.has("state") && answer.get("state") === sessionStorage.state) {
    history.replaceState(null, "", client.redirect_uri);
    const grant = { grant_type: "authorization_code", code: answer.get("code"), code_verifier: sessionStorage.verifier };
    const response = await fetch(provider.token_endpoint, { method: "POST", body: new URLSearchParams({ ...client, ...grant }) });
    if (!response.ok) throw new Error("The provider has refused the login.");
    return (await response.json()).id_token;
  }
  Object.assign(sessionStorage, { state: random(), verifier: random() });
  const challenge = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(sessionStorage.verifier));
  const request = new URLSearchParams({
    ...client,
    response_type: "code",
    scope: "openid",
    state: sessionStorage.state,
    code_challenge: base64url(new Uint8Array(challenge)),
    code_challenge_method: "S256",
  });
  location.assign(`${provider.authorization_endpoint}?${request}`);
  return null;
}
