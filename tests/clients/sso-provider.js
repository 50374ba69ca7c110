"use strict";
// OpenID providers for people, on loopback. `start` writes its certificate for HTTPS, provider.pem, to the working directory.

const { execFileSync } = require("node:child_process");
const { createPublicKey, generateKeyPairSync, sign } = require("node:crypto");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { text } = require("node:stream/consumers");
const { Provider } = require("oidc-provider");

const GROUPS = { ada: ["platform"], bob: ["/acme/Field service"], cy: ["/acme/Field service", "audit"], eve: ["sales"], zed: undefined };
// This account has entered a colleague's address.
const OVERRIDES = { "id-zed": { email: "ada@example.com", email_verified: false } };
const SCOPES = { openid: ["sub"], email: ["email", "email_verified"], profile: ["name"], groups: ["groups"] };
const CERTIFICATE = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=provider -addext subjectAltName=IP:127.0.0.1";
const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;
const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");

// Returns a correctly signed copy of a JWT with other claims.
function resign(jwt, changes) {
  const [header, claims] = jwt.split(".");
  const signed = `${header}.${encode({ ...JSON.parse(Buffer.from(claims, "base64url")), ...changes })}`;
  return `${signed}.${sign("sha256", Buffer.from(signed), key).toString("base64url")}`;
}

// Replaces the library's own login page, which loads fonts from the internet.
async function interact(provider, request, response) {
  const user = new URL(request.url, provider.issuer).searchParams.get("user");
  if (user === null) return response.setHeader("content-type", "text/html").end('<form><input name="user"><button>Log in</button></form>');
  if (!(user in GROUPS)) return provider.interactionFinished(request, response, { error: "access_denied" });
  const grant = new provider.Grant({ accountId: `id-${user}`, clientId: "revoq" });
  grant.addOIDCScope(Object.keys(SCOPES).join(" "));
  return provider.interactionFinished(request, response, { login: { accountId: grant.accountId }, consent: { grantId: await grant.save() } });
}

// A test can set `isDown` and `onTokens` on the result. The latter can delay or change a token response.
async function start(redirect, secret, { scheme = "http", ...options } = {}) {
  execFileSync("openssl", `${CERTIFICATE} -keyout provider.key -out provider.pem`.split(" "), { stdio: "pipe" });
  const server = require(`node:${scheme}`).createServer({ keepAliveTimeout: 0, key: readFileSync("provider.key"), cert: readFileSync("provider.pem") });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const control = { issuer: `${scheme}://127.0.0.1:${server.address().port}`, requests: 0 };
  const method = options.clientAuthMethods?.[0] ?? "client_secret_basic";
  const provider = new Provider(control.issuer, {
    clients: [{ client_id: "revoq", client_secret: secret, redirect_uris: [redirect], token_endpoint_auth_method: method }],
    jwks: { keys: [key.export({ format: "jwk" })] },
    claims: SCOPES,
    pkce: { required: () => true },
    ttl: Object.fromEntries(["AccessToken", "AuthorizationCode", "Grant", "IdToken", "Interaction", "Session"].map((kind) => [kind, 600])),
    features: { devInteractions: { enabled: false } },
    renderError: (context, error) => void (context.body = error),
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, email: `${sub.slice(3)}@example.com`, email_verified: true, groups: GROUPS[sub.slice(3)], ...OVERRIDES[sub] }),
    }),
    ...options,
  });
  provider.use(async (context, next) => {
    await next();
    if (context.path === "/token") await control.onTokens?.(context.body);
  });
  const handler = provider.callback();
  server.on("request", (request, response) => {
    if (request.headers["user-agent"].startsWith("revoq/")) control.requests += 1;
    if (control.isDown) return request.socket.destroy();
    return request.url.startsWith("/interaction/") ? interact(provider, request, response) : handler(request, response);
  });
  return control;
}

// A model of providers that `oidc-provider` cannot imitate. It signs a person in without asking. A test sets `quirks`:
//   claims, tokens          further members of the ID token and of the token response
//   needsPost               the response to a secret in the header, as [status, body]
//   callback                the parameters of the callback, instead of a code
//   token, userinfo         functions from the request to [status, body], instead of the endpoint
async function startModel(secret) {
  const server = require("node:http").createServer({ keepAliveTimeout: 0 });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const issuer = `http://127.0.0.1:${server.address().port}`;
  const model = { issuer, quirks: {}, exchanges: 0 };
  const endpoints = { authorization_endpoint: `${issuer}/authorize`, token_endpoint: `${issuer}/token`, userinfo_endpoint: `${issuer}/userinfo` };
  const token = (request, form) => {
    const { claims, tokens, needsPost } = model.quirks;
    const basic = request.headers.authorization && new URLSearchParams(`pair=${atob(request.headers.authorization.slice(6))}`).get("pair");
    if (basic && needsPost) return needsPost;
    if ((basic || `${form.get("client_id")}:${form.get("client_secret")}`) !== `revoq:${secret}`) return [401, { error: "invalid_client" }];
    const iat = Math.floor(Date.now() / 1000);
    const standard = { iss: issuer, aud: "revoq", sub: "id-ada", nonce: form.get("code"), iat, exp: iat + 600 };
    return [200, { token_type: "Bearer", access_token: "opaque-value", id_token: resign(`${encode({ alg: "RS256" })}.${encode(standard)}`, claims), ...tokens }];
  };
  const routes = {
    "/.well-known/openid-configuration": () => [
      200,
      { issuer, ...endpoints, jwks_uri: `${issuer}/jwks`, token_endpoint_auth_methods_supported: ["client_secret_basic", "client_secret_post"] },
    ],
    "/jwks": () => [200, { keys: [createPublicKey(key).export({ format: "jwk" })] }],
    "/token": (request, form) => ((model.exchanges += 1), (model.quirks.token ?? token)(request, form)),
    "/userinfo": (request) => model.quirks.userinfo?.(request) ?? [200, { sub: "id-ada" }],
  };
  server.on("request", async (request, response) => {
    const { pathname, searchParams: query } = new URL(request.url, issuer);
    if (pathname === "/authorize") {
      const result = new URLSearchParams({ state: query.get("state"), ...(model.quirks.callback ?? { code: query.get("nonce") }) });
      return response.writeHead(303, { location: `${query.get("redirect_uri")}?${result}` }).end();
    }
    const [status, body] = routes[pathname](request, new URLSearchParams(await text(request)));
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
  });
  return model;
}

module.exports = { encode, resign, start, startModel };
