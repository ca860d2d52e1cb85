export const GATEWAY = "http://127.0.0.1:8080";
export const ISSUER = "http://127.0.0.1:8081";
export const CLIENT_ID = "auction";
