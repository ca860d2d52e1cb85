// An OpenID Connect provider for trying the page, at which any name and any password will do.
// usage: npm install oidc-provider@9 && node provider.mjs [PORT [THE PAGE'S URL [GROUPS]]]
// GROUPS is a JSON object with the groups of each user, such as {"alice": ["traders"]}.
import Provider from "oidc-provider";

const [port = "8081", page = "http://127.0.0.1:8000/", groups = "{}"] = process.argv.slice(2);
const groupsOf = new Map(Object.entries(JSON.parse(groups)));
const client = { client_id: "auction", redirect_uris: [page], token_endpoint_auth_method: "none" };
const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [client],
  claims: { openid: ["sub", "groups"] },
  findAccount: (_context, sub) => ({ accountId: sub, claims: () => ({ sub, groups: groupsOf.get(sub) }) }),
  clientBasedCORS: (_context, origin) => origin === new URL(page).origin,
});
provider.listen(port, "127.0.0.1", () => console.log(`serving logins at 127.0.0.1:${port}`));
