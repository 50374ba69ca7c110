"use strict";
// Single sign-on in Chromium, through a load balancer that sends consecutive requests to different replicas.
// Like nginx's `proxy_pass`, it replaces `Host`. The scenario `providers` needs no browser.
// Usage: node console-sso.js SCENARIO REVOQCTL SECRET. SCREENSHOTS names a directory for screenshots.

const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const { once } = require("node:events");
const { existsSync, readFileSync, writeFileSync } = require("node:fs");
const http = require("node:http");
const { join } = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { promisify } = require("node:util");
const { faults, launch } = require("./chromium.js");
const { encode, resign, start, startModel } = require("./sso-provider.js");

const TIMEOUT = 90_000;
const GUIDE = readFileSync(join(__dirname, "../../docs/guides/single-sign-on.md"), "utf8");
const FIELD = "/acme/Field service";
// By default, the groups come from the userinfo endpoint, and the secret is sent in a header.
const PROVIDER_OPTIONS = {
  outage: { scheme: "https" },
  restore: { conformIdTokenClaims: false, clientAuthMethods: ["client_secret_post"] },
};

const [scenario, revoqctlPath, secret] = process.argv.slice(2);
let browser, provider, origin, replicas, holdsCallbacks;
let turn = 0;

const ctl = (line, ...words) => promisify(execFile)(revoqctlPath, [...line.split(" "), ...words, "--timeout=60s"]);
const output = async (line) => (await ctl(line)).stdout.trim();
const items = async (line) => JSON.parse(await output(`${line} --output json`)).items;
const fails = (done, cause) => assert.rejects(done, ({ stderr }) => assert.match(stderr, cause) ?? true);
const shows = async (page, expected) => assert.match(await page.locator("body").innerText(), expected);
const audited = async () => (await items("audit list --all")).map((one) => `${one.actor}|${one.action}|${one.outcome}`);

// Repeats an action until it does not throw.
async function eventually(action) {
  for (const end = Date.now() + TIMEOUT; ; await sleep(200)) {
    try {
      return await action();
    } catch (error) {
      if (Date.now() > end) throw error;
    }
  }
}

// Asks the Rust test for a step. It responds with a file that lists the running replicas.
async function cluster(step) {
  console.log(`step ${step}`);
  while (!existsSync(step)) await sleep(100);
  const port = async (endpoint) => new URL(await output(`console --endpoint ${endpoint}`)).port;
  replicas = await Promise.all(readFileSync(step, "utf8").split(" ").map((endpoint) => eventually(() => port(endpoint))));
}

function balance(request, response) {
  if (holdsCallbacks && request.url.startsWith("/sso/callback")) return response.end("held");
  const [{ method, url: path }, port] = [request, replicas[turn++ % replicas.length]];
  const headers = { ...request.headers, host: `127.0.0.1:${port}` };
  const upstream = http.request({ host: "127.0.0.1", port, method, headers, path, agent: false });
  upstream.on("response", (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)));
  upstream.on("error", () => response.destroy());
  response.on("close", () => upstream.destroy());
  request.pipe(upstream);
}

function configure(changes) {
  const flags = { issuer: provider.issuer, "client-id": "revoq", "client-secret-file": "secret", "console-url": origin, ca: "provider.pem", ...changes };
  return ctl("sso configure", ...Object.entries(flags).flatMap(([name, value]) => (value ? [`--${name}`, value] : [])));
}

// Runs the commands with which the guide begins.
async function followGuide() {
  let script = GUIDE.split("```sh\n")[1].split("```")[0].replace(/\\\n +/g, "");
  const actual = { public: "127.0.0.1", "https://sso.example.com": `${provider.issuer} --ca provider.pem`, "https://revoq.example.com": origin };
  for (const [shown, used] of Object.entries(actual)) {
    assert(script.includes(shown), `the guide no longer has ${shown}`);
    script = script.replace(shown, used);
  }
  for (const line of script.trim().split("\n")) await eventually(() => ctl(line.replace("revoqctl ", "")));
}

async function newPage() {
  const page = await browser.newPage({ ignoreHTTPSErrors: true, viewport: { width: 390, height: 844 } });
  page.setDefaultTimeout(TIMEOUT);
  return page;
}

async function click(page, name) {
  const control = page.getByRole("link", { name, exact: true }).or(page.getByRole("button", { name, exact: true }));
  await Promise.all([page.waitForEvent("load"), control.click()]);
}

async function signIn(user) {
  const page = await newPage();
  await page.goto(`${origin}/sso/start`);
  assert(page.url().startsWith(provider.issuer), await page.content());
  await page.locator("input").fill(user);
  await click(page, "Log in");
  return page;
}

// A live page reloads itself when its session ends, which would interrupt the next navigation.
const leave = (page) => page.goto("about:blank");

// Sends a request with the cookies of a page.
const send = (page, path, form) =>
  page.request.fetch(new URL(path, origin).href, { form, method: form ? "POST" : "GET", headers: { origin, "sec-fetch-site": "same-origin" } });
const statuses = (...pages) => Promise.all(pages.map(async (page) => (await send(page, "/devices")).status()));

async function inspect(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
  assert.deepEqual(await faults(page), [], name);
}

async function roles() {
  await followGuide();
  await ctl("tenant create acme");
  await ctl("sso map --tenant acme --role operator", FIELD);
  await ctl("sso map audit --role auditor");
  await shows(await signIn("eve"), /No access for eve@example.com.*sales/);
  await shows(await signIn("zed"), /sent no groups/);
  await eventually(async () => assert((await audited()).includes("sso eve@example.com|console.sign-in|permission_denied")));
  const [ada, bob, cy] = [await signIn("ada"), await signIn("bob"), await signIn("cy")];
  await inspect(cy, "sso-choice");
  await click(cy, "The whole cluster, as auditor");
  await shows(cy, /Overview[^]*Signed in as sso cy@example.com/);
  await inspect(cy, "sso-overview");
  assert.equal((await send(cy, "/issue", { tenant: "default", device: "pump" })).status(), 403);
  assert.equal((await send(bob, "/devices?tenant=default")).status(), 403);
  assert.equal((await send(ada, "/issue", { tenant: "default", device: "pump" })).status(), 200);
  assert((await audited()).includes("sso ada@example.com|issue|ok"));
  assert.match(await (await send(ada, "/access", { name: "mine", role: "auditor" })).text(), /outlives your single sign-on/);
  await tenantScope();

  assert.deepEqual(await statuses(ada, bob, cy), [200, 200, 200]);
  await leave(ada);
  assert.match((await ctl("sso sign-out Ada@example.com")).stderr, /signed out ada@example.com\. Their changes stay/);
  assert.deepEqual(await statuses(ada, bob, cy), [401, 200, 200]);
  await ada.goto(origin);
  await inspect(ada, "sso-signed-out");
  await click(ada, "Sign in with single sign-on");
  await ctl("sso unmap audit");
  assert.deepEqual(await statuses(ada, bob, cy), [200, 200, 401]);
  assert.match(await (await send(cy, "/sso/start?tenant=_all")).text(), /is not available.*acme, as operator/);
  await ctl("tenant suspend acme");
  assert.deepEqual(await statuses(ada, bob), [200, 403]);
  await ctl("tenant delete acme");
  assert.deepEqual(await statuses(ada, bob), [200, 401]);
  await click(ada, "Sign out");
  assert.deepEqual(await items("sso sessions"), []);
  await click(ada, "Sign in with single sign-on");
  assert.deepEqual(await statuses(ada), [200]);
  await ctl("sso remove");
  assert.deepEqual([await statuses(ada), await items("sso mappings")], [[401], []]);
  await addressesAsGroups();
}

async function addressesAsGroups() {
  await configure({ "groups-claim": "email" });
  await ctl("sso map ada@example.com --role administrator");
  const [ada, zed] = [await signIn("ada"), await signIn("zed")];
  assert.deepEqual(await statuses(ada, zed), [200, 401]);
  await shows(zed, /No access for subject id-zed.*email_verified/);
}

async function tenantScope() {
  const headers = { authorization: `Bearer ${await output("api-token create ci --tenant acme --role administrator")}`, "content-type": "application/json" };
  const rest = (method, path, body) => fetch(`http://127.0.0.1:${replicas[0]}/api/v1/${path}`, { method, headers, body });
  assert.deepEqual((await (await rest("GET", "sso-sessions")).json()).items.map((one) => one.subject), ["id-bob"]);
  assert.equal((await rest("DELETE", "sso-sessions/id-ada")).status, 404);
  assert.equal((await rest("PUT", "sso-mappings/sales", '{"role": "auditor"}')).status, 403);
  assert.deepEqual([...new Set((await (await rest("GET", "audit")).text()).match(/\w+@example.com/g))], ["bob@example.com"]);
}

// Signs in at the provider, which remembers the person, and returns the callback without delivering it.
async function heldCallback(page) {
  holdsCallbacks = true;
  await page.goto(`${origin}/sso/start`);
  holdsCallbacks = false;
  return page.url();
}

async function rejects(page, url, cause) {
  const response = await send(page, url);
  assert.match(await response.text(), cause);
  assert(!response.ok() && !response.headers()["set-cookie"]);
}

async function responses() {
  await followGuide();
  const [ada, other] = [await signIn("ada"), await signIn("nobody")];
  await shows(other, /access_denied/);
  const entries = async () => (await audited()).filter((entry) => /sso|console|anonymous/.test(entry));
  const [before, url] = [await entries(), await heldCallback(ada)];
  const edited = (base, name, value) => base.replace(new RegExp(`${name}=[^&]*`), `${name}=${value}`);
  await rejects(other, url, /this browser started/);
  await rejects(ada, edited(url, "state", ""), /this browser started/);
  await rejects(ada, edited(url, "iss", "other"), /another issuer/);
  // The code belongs to the PKCE verifier of the earlier attempt.
  await rejects(ada, edited(await heldCallback(ada), "code", new URL(url).searchParams.get("code")), /rejected the code/);
  const wrong = Object.entries({ iss: "other", aud: "other", nonce: "other", exp: 1 });
  for (const [change, cause] of [
    ...wrong.map(([name, value]) => [(jwt) => resign(jwt, { [name]: value }), new RegExp(`${name}\\S* is missing or wrong`)]),
    [(jwt) => resign(jwt, { sub: "id-bob" }), /not that of the ID token/],
    [(jwt) => jwt.replace(/\..*\./, `.${encode({})}.`), /signature is invalid/],
    [(jwt) => `${encode({ alg: "none" })}.${jwt.split(".")[1]}.`, /is not accepted/],
    [() => undefined, /no ID token/],
    [() => "x".repeat(256 * 1024), /larger than the limit/],
  ]) {
    provider.onTokens = (tokens) => void (tokens.id_token = change(tokens.id_token));
    await rejects(ada, "/sso/start", cause);
  }
  await exchangeLimit(ada, edited(await heldCallback(ada), "code", "unknown"));
  assert.deepEqual([await entries(), (await items("sso sessions")).length], [before, 1]);
  const last = await heldCallback(ada);
  await eventually(async () => assert((await send(ada, last)).ok()));
  await rejects(ada, last, /this browser started/);
}

// Lets more sign-ins wait for the provider than a replica allows for one address.
async function exchangeLimit(page, url) {
  const { promise, resolve } = Promise.withResolvers();
  provider.onTokens = () => promise;
  const waiting = Array.from({ length: 17 }, () => send(page, url));
  await Promise.any(waiting.map(async (response) => assert.match(await (await response).text(), /Too many sign-ins/)));
  resolve();
  await Promise.all(waiting);
}

async function outage() {
  await fails(configure(), /outbound_allow/);
  assert.equal(provider.requests, 0);
  await followGuide();
  await fails(configure({ ca: null }), /discovery document.*certificate/);
  await fails(configure({ issuer: `${provider.issuer}/realm` }), /discovery document.*realm.*404/);
  await fails(configure({ issuer: `${provider.issuer}/.well-known/openid-configuration` }), /omit \/.well-known/);
  await fails(configure({ "console-url": `${origin}/console` }), /console_url/);
  const ada = await signIn("ada");
  writeFileSync("wrong", "wrong");
  await configure({ "client-secret-file": "wrong" });
  await rejects(ada, "/sso/start", /rejected the client ID or the client secret/);
  await configure();
  const url = await heldCallback(ada);
  provider.isDown = true;
  await rejects(ada, url, /token endpoint: the request failed/);
  const linked = await newPage();
  await linked.goto(await output("console"));
  await linked.getByRole("heading", { name: "Overview" }).waitFor();
  assert.deepEqual(await statuses(ada), [200]);
  await ctl("setting set outbound_allow none");
  await rejects(ada, url, /outbound_allow/);
  await ctl("sso remove");
}

// An election can fail any request, so each is repeated.
async function failover() {
  await followGuide();
  const signedIn = async () => {
    const page = await signIn("ada");
    assert.deepEqual(await statuses(page, page, page), [200, 200, 200]);
    return page;
  };
  const first = await eventually(signedIn);
  await cluster("kill-leader");
  await eventually(async () => assert.deepEqual(await statuses(first, first), [200, 200]));
  const second = await eventually(signedIn);
  await eventually(() => ctl("sso sign-out id-ada").catch(({ stderr }) => assert.match(stderr, /console session of/)));
  assert(!(await statuses(first, first, second, second)).includes(200));
}

async function restore() {
  await followGuide();
  await ctl("sso map sales --role auditor");
  const [ada, eve] = [await signIn("ada"), await signIn("eve")];
  await shows(eve, /sso eve@example.com/);
  await ctl("cluster rotate-key");
  await ctl("cluster backup old.backup");
  assert.deepEqual(await statuses(ada, eve), [200, 200]);
  await ctl("sso unmap sales");
  await leave(ada);
  await cluster("restore");
  assert.deepEqual(await statuses(ada, eve), [401, 401]);
  await rejects(eve, "/sso/start", /No access/);
  await ada.goto(`${origin}/sso/start`);
  await shows(ada, /sso ada@example.com/);
  assert(!(await output("sso show --output json")).includes(secret));
}

// Signs in at the model provider, and returns the page that the person then sees.
async function signInWith(quirks) {
  Object.assign(provider, { quirks, exchanges: 0 });
  const get = (url, from) => fetch(url, { redirect: "manual", headers: from ? { cookie: from.headers.getSetCookie()[0].split(";")[0] } : {} });
  const started = await get(`${origin}/sso/start`);
  const finished = await get((await get(started.headers.get("location"))).headers.get("location"), started);
  return (finished.status === 303 ? await get(origin, finished) : finished).text();
}

const expectPage = async (quirks, expected) => assert.match(await signInWith(quirks), expected);

// Configures the claims of a provider's row in the guide.
function followRecipe(name) {
  const row = GUIDE.split("\n").find((line) => line.startsWith(`| ${name} `));
  return configure({ ca: null, ...Object.fromEntries([...row.matchAll(/--(\w+-claim) (\w+)/g)].map((match) => match.slice(1))) });
}

async function providers() {
  await eventually(() => ctl("setting add outbound_allow 127.0.0.1"));
  await configure({ ca: null });
  for (const group of ["platform", "ada@example.com"]) await ctl(`sso map ${group} --role administrator`);
  const [address, signedIn] = [{ email: "ada@example.com", email_verified: true }, /Signed in as sso ada@example.com/];
  const claims = { ...address, groups: ["platform"] };

  // The client is registered for `client_secret_post`, although discovery lists both methods.
  for (const needsPost of [[401, { error: "invalid_client" }], [400, { error: "invalid_request" }], [401]]) {
    await expectPage({ claims, needsPost }, signedIn);
  }
  await expectPage({ claims, tokens: { expires_in: "3599", scope: ["openid"], token_type: undefined } }, signedIn);

  const userinfo = (request) => [403, { error: "insufficient_scope", error_description: `Not for ${request.headers.authorization}` }];
  await expectPage({ claims: { groups: ["platform"] }, userinfo }, /Signed in as sso subject id-ada/);
  await expectPage({ claims: address, userinfo }, /No access.*has no claim <code>groups.*insufficient_scope<\/code> \(Not for Bearer \(hidden\)\)/);
  await expectPage({ claims: { groups: ["platform"] }, userinfo: () => [503] }, /userinfo endpoint: it responded with status 503/);
  await providerErrors();

  // Entra ID sends up to 200 object IDs, and otherwise a reference to its directory.
  const groups = [...Array.from({ length: 199 }, () => crypto.randomUUID()), "platform"];
  await expectPage({ claims: { ...address, groups } }, signedIn);
  const overage = { _claim_names: { groups: "src1" }, _claim_sources: { src1: { endpoint: `${provider.issuer}/directory` } } };
  const entra = { claims: { ...overage, preferred_username: "ada@example.com", roles: ["platform"] } };
  await expectPage(entra, /No access.*over 200 groups.*--groups-claim roles/);
  await followRecipe("Microsoft Entra ID");
  await expectPage(entra, /Signed in as sso subject id-ada \(ada@example.com\)/);

  // Google sends no groups.
  await configure({ ca: null });
  await expectPage({ claims: address }, /No access.*sent no groups.*--groups-claim email/);
  await followRecipe("Google");
  await expectPage({ claims: address }, signedIn);
  await expectPage({ claims: { ...address, email_verified: false } }, /No access.*email_verified/);
}

async function providerErrors() {
  const error_description = "AADSTS50105: <b>not</b> `assigned`\r\nTrace ID: 1";
  const plain = /<\/code> \(AADSTS50105: &lt;b&gt;not&lt;\/b&gt; 'assigned' Trace ID: 1\)/;
  await expectPage({ callback: { error: "access_denied", error_description } }, plain);
  await expectPage({ callback: { error: "access_denied", error_description: "ö".repeat(501) } }, /\(ö{500}…\)/);
  for (const [status, error, exchanges] of [[401, "invalid_client", 2], [400, "invalid_grant", 1], [500, "server_error", 1], [200, "other", 1]]) {
    await expectPage({ token: () => [status, { error, error_description }] }, plain);
    assert.equal(provider.exchanges, exchanges, error);
  }
  const quote = (request, form) => request.headers.authorization ?? `${form.get("client_secret")} ${String(form).split("client_secret=")[1]}`;
  const token = (request, form) => [401, { error: "invalid_client", error_description: quote(request, form) }];
  await expectPage({ token }, /\(Basic \(hidden\)\); with the other.*\(\(hidden\) \(hidden\)\)/);
}

async function main() {
  const balancer = http.createServer({ keepAliveTimeout: 0 }, balance);
  await once(balancer.listen(0, "127.0.0.1"), "listening");
  // The provider has another host name, so its redirects are cross-site.
  origin = `http://localhost:${balancer.address().port}`;
  writeFileSync("secret", `${secret}\r\n`);
  const isModel = scenario === "providers";
  provider = await (isModel ? startModel(secret) : start(`${origin}/sso/callback`, secret, PROVIDER_OPTIONS[scenario]));
  await cluster("start");
  if (!isModel) browser = await launch();
  await { roles, responses, outage, failover, restore, providers }[scenario]().finally(() => browser?.close());
  console.log("step end");
}

main()
  .catch(console.error)
  .then(() => process.exit());
