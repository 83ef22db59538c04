// An OpenID Connect provider for the console. Its form accepts any user with any groups.
//
// usage: node provider.cjs HOST:PORT
// GET /mint?user=NAME&groups=A,B[&ttl=SECONDS] returns an ID token without a sign-in.

const { generateKeyPairSync, sign } = require("node:crypto");
const { createServer } = require("node:http");
const { text } = require("node:stream/consumers");

const FORM = `<!doctype html><title>Provider</title><form method="post">
<label>User <input name="user"></label> <label>Groups <input name="groups"></label>
<button>Continue</button></form>`;

const TTL_SECONDS = 3600;
const ARTIFACTS = ["AccessToken", "Grant", "IdToken", "Interaction", "RefreshToken", "Session"];

const issuer = `http://${process.argv[2]}`;
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const groupsByUser = new Map();

const claimsOf = (sub, groups) => ({ sub, email: `${sub}@example.com`, groups: groups.split(",") });

function mint({ user, groups, ttl = TTL_SECONDS }) {
  const exp = Math.floor(Date.now() / 1000) + Number(ttl);
  const message = [
    { alg: "RS256", kid: "key" },
    { iss: issuer, aud: "console", exp, ...claimsOf(user, groups) },
  ]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  return `${message}.${sign("sha256", Buffer.from(message), privateKey).toString("base64url")}`;
}

async function interact(provider, request, response) {
  if (request.method === "GET") return response.setHeader("content-type", "text/html").end(FORM);
  const { user, groups } = Object.fromEntries(new URLSearchParams(await text(request)));
  const { params } = await provider.interactionDetails(request, response);
  groupsByUser.set(user, groups);
  const grant = new provider.Grant({ accountId: user, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId: user }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

import(require.resolve("oidc-provider")).then(({ Provider }) => {
  const provider = new Provider(issuer, {
    clients: [
      {
        client_id: "console",
        token_endpoint_auth_method: "none",
        grant_types: ["authorization_code", "refresh_token"],
        redirect_uris: ["http://127.0.0.1/console"],
      },
    ],
    jwks: { keys: [{ ...privateKey.export({ format: "jwk" }), kid: "key" }] },
    claims: { email: ["email"], groups: ["groups"] },
    conformIdTokenClaims: false,
    pkce: { required: () => true },
    issueRefreshToken: () => true,
    ttl: Object.fromEntries(ARTIFACTS.map((name) => [name, TTL_SECONDS])),
    findAccount: (_, id) => ({ accountId: id, claims: () => claimsOf(id, groupsByUser.get(id)) }),
    // The built-in pages load fonts from another host.
    features: { devInteractions: { enabled: false }, rpInitiatedLogout: { enabled: false } },
    renderError: (context, error) => (context.body = error),
  });
  // The consoles' addresses are chosen after the provider starts.
  provider.Client.prototype.redirectUriAllowed = (uri) =>
    /^https?:\/\/127[.\d]+:\d+\/console$/.test(uri);
  const serve = provider.callback();
  const { hostname, port } = new URL(issuer);
  createServer((request, response) => {
    const { pathname, searchParams } = new URL(request.url, issuer);
    if (pathname === "/mint") response.end(mint(Object.fromEntries(searchParams)));
    else if (pathname.startsWith("/interaction/")) interact(provider, request, response);
    else serve(request, response);
  }).listen(port, hostname);
});
