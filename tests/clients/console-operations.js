"use strict";
// Operates a cluster through the console in Chromium, with MQTT.js clients as the devices.
// Usage: node console-operations.js SCENARIO REVOQCTL TLS_PORT…. SCREENSHOTS names a directory for screenshots.

const assert = require("node:assert/strict");
const { execFile, execFileSync, fork } = require("node:child_process");
const { generateKeyPairSync } = require("node:crypto");
const { once } = require("node:events");
const { readFileSync, writeFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { dirname, join } = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { promisify } = require("node:util");
const mqtt = require("mqtt");
const { faults, launch } = require("./chromium.js");

const TIMEOUT = 60_000;
const MARKUP = "<img src=x>&\"'";

const [scenario, revoqctlPath, ...ports] = process.argv.slice(2);
const [clients, children, errors] = [[], [], []];
let page;
let ca;

const revoqctl = (line) => execFileSync(revoqctlPath, line.split(" "), { encoding: "utf8", stdio: "pipe" }).trim();
const open = (path) => page.goto(new URL(path, page.url()).href);
const text = (selector = "main") => page.locator(selector).first().innerText();
const field = (name) => page.locator(`main [name=${name}]:not([type=hidden])`);
const row = (name) => page.getByRole("row").filter({ has: page.getByText(name, { exact: true }) }).first();
const cell = (name, head) => row(name).locator(`[data-head="${head}"]`).innerText();
const control = (name) => page.getByRole("link", { name, exact: true }).or(page.getByRole("button", { name, exact: true })).first();
const follow = (name) => Promise.all([page.waitForEvent("load"), control(name).click()]);

async function menu(group, name) {
  await follow(group);
  await follow(name);
}

async function until(condition) {
  for (const end = Date.now() + TIMEOUT; !(await condition()); await sleep(250)) assert(Date.now() < end, `timeout: ${condition}`);
}

const reloadUntil = (condition) => until(async () => (await page.reload(), condition()));

async function confirm(label, subject) {
  await control(`${label} ${subject}`).click();
  await follow(label);
}

async function apply() {
  await follow("Apply");
  await page.getByText("Effective everywhere").waitFor();
}

async function signIn(command = "console") {
  await page.goto(revoqctl(command).replace("127.0.0.1", "localhost"));
  await page.getByRole("heading", { name: "Overview" }).waitFor();
}

async function signInAs(name, options) {
  revoqctl(`administrator issue ${name} ${options} --out ${name}.toml`);
  await signIn(`console --context ${name}.toml`);
}

function issue(device) {
  revoqctl(`certificate issue ${device} --out ${device}`);
  return { cert: readFileSync(`${device}/chain.pem`), key: readFileSync(`${device}/key.pem`) };
}

async function connect(clientId, options, node = 0) {
  ca ??= revoqctl("cluster root");
  const all = { ca, clientId, reconnectPeriod: 0, keepalive: 0, ...options };
  clients.push(await mqtt.connectAsync(`mqtts://localhost:${ports[node]}`, all, false));
  return clients.at(-1).on("error", () => {});
}

async function screenshot(name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
}

async function inspect(name) {
  await screenshot(name);
  assert.equal(await page.locator("main img").count(), 0, `${name} does not escape markup`);
  const size = page.viewportSize();
  await page.setViewportSize({ width: 390, height: 844 });
  await screenshot(`${name}-phone`);
  const found = await faults(page);
  await page.setViewportSize(size);
  assert.deepEqual(found, [], name);
}

// Opens one page of each kind that is linked from the overview, directly or not. Returns the targets of POST forms.
async function crawl(name, visit = screenshot) {
  const kindOf = ({ pathname, searchParams }) =>
    pathname.replace(/^(\/\w+)\/(\d+|.+\/.+)$/, "$1/one") + ["kind", "removal"].map((key) => searchParams.get(key) ?? "").join("");
  const [pages, forms] = [new Map([["/", "/"], ["/find", "/find?q=meter"]]), new Set()];
  for (const [kind, address] of pages) {
    assert.equal((await open(address)).status(), 200, `${name}: ${address}`);
    assert.deepEqual(await page.locator(".problem:not(#anonymous)").allInnerTexts(), [], `${name}: ${address}`);
    await visit(name + kind.replaceAll("/", "-"));
    for (const link of await page.$$eval("a[href^='/']:not([download])", (all) => all.map((one) => one.href))) {
      if (!pages.has(kindOf(new URL(link)))) pages.set(kindOf(new URL(link)), link);
    }
    const targets = await page.$$eval("main form[method=post]", (all) => all.map((one) => one.getAttribute("action") ?? location.pathname));
    targets.forEach((target) => forms.add(target.split(/[/?]/)[1]));
  }
  return [...forms].sort();
}

// Creates a working webhook, and a failing webhook, bridge and JWT issuer. Returns the paths that fail.
async function integrate(publisher) {
  const keys = [{ ...generateKeyPairSync("ed25519").publicKey.export({ format: "jwk" }), kid: MARKUP }];
  const failing = new Set(["/hidden-path"]);
  const server = createServer(({ url }, response) => response.writeHead(failing.has(url) ? 503 : 200).end(JSON.stringify({ keys })));
  await once(server.on("connection", (socket) => socket.unref()).listen(0, "127.0.0.1").unref(), "listening");
  const address = `127.0.0.1:${server.address().port}`;
  writeFileSync("header.txt", "Bearer hidden-token");
  for (const line of [
    "setting set sessions replicated --wait",
    "setting set message_access allow",
    "setting set outbound_allow 127.0.0.1",
    `webhook create billing --filter orders/# --url http://${address}/hidden-path --authorization-file header.txt`,
    `webhook create telemetry --filter # --url http://${address}/`,
    `bridge create old-site --url mqtt://${address} --out orders/# --in replies/# --remote-prefix north/ --device pump`,
    `jwt trust sso --issuer https://sso.example --audience mqtt --jwks-url http://${address}/jwks --interval 2s`,
  ]) {
    // A synchronous call would block the server.
    await promisify(execFile)(revoqctlPath, line.split(" "));
  }
  for (const n of [1, 2, 3]) await publisher.publishAsync(`orders/${n}`, "go", { qos: 1 });
  return failing.add("/jwks");
}

// Overflows the queue of an offline session, and waits until the overview charts the drops.
async function exceedQuota(publisher, credential) {
  revoqctl("setting set quota_queue_messages 200");
  const offline = await connect("archiver", { ...credential, clean: false });
  await offline.subscribeAsync("logs", { qos: 1 });
  await offline.endAsync();
  await open("/");
  await until(async () => {
    await Promise.all(Array.from({ length: 40 }, () => publisher.publishAsync("logs", "line", { qos: 1 })));
    return /Slow clients: 0\s+Quotas: (?!0\s)/.test(await text());
  });
}

// A new cluster finalizes its format shortly after the first broker node has joined.
async function awaitClientSearch() {
  await open("/clients");
  await reloadUntil(async () => !(await text()).includes("upgrade is finalized"));
}

// Prints the response time of each list, and saves its first screen on a desktop and a phone.
async function measureLists() {
  const size = page.viewportSize();
  const lists = {
    devices: ["", "sort=descending", "sort=newest", "text=007", "state=suspended", "presence=offline"],
    clients: ["", "sort=address", "sort=newest", "sort=queue", "text=007"],
    find: ["q=007", "q=Meter-000007", "q=127.0.60.2", "q=absent"],
  };
  const measure = async (address) => {
    assert.equal((await open(address)).status(), 200, address);
    const { responseEnd, domComplete } = await page.evaluate(() => performance.getEntriesByType("navigation")[0].toJSON());
    console.log(`${responseEnd.toFixed().padStart(5)} ms response ${domComplete.toFixed().padStart(5)} ms loaded  ${address.slice(0, 70)}`);
  };
  for (const [list, queries] of Object.entries(lists)) {
    for (const query of queries) {
      await measure(`/${list}?${query}`);
      for (const [screen, viewport] of [["phone", { width: 390, height: 844 }], ["desktop", size]]) {
        await page.setViewportSize(viewport);
        const name = `list-${list}-${query || "first"}-${screen}.png`;
        if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, name) });
      }
      if (await control("More").count()) await measure(await control("More").getAttribute("href"));
    }
  }
}

// Returns the credential of a device whose first connection has left it awaiting approval.
async function registerForApproval(device) {
  const create = (name, options) => {
    const line = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name} -keyout ${name}.key -out ${name}.crt ${options}`;
    execFileSync("openssl", line.split(" "), { stdio: "pipe" });
  };
  create("vendor", "-addext keyUsage=keyCertSign");
  create(device, "-CA vendor.crt -CAkey vendor.key -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth");
  revoqctl("authority trust vendor --certificate vendor.crt --registration on-approval");
  const credential = { cert: readFileSync(`${device}.crt`), key: readFileSync(`${device}.key`) };
  await until(async () => (await assert.rejects(connect(device, credential)), revoqctl("device list").includes(device)));
  return credential;
}

const scenarios = {
  async lists() {
    const column = (head) => page.locator(`.compact [data-head=${head}]`).allInnerTexts();
    const pump = issue("pump-007");
    issue("valve");
    const ids = Array.from({ length: 103 }, (_, n) => `c${100 + n}`);
    const connected = [];
    for (const [n, id] of ids.entries()) connected.push(await connect(id, pump, n % 2));
    await awaitClientSearch();
    assert.deepEqual(await column("Client"), ids.slice(0, 100));
    const address = await cell("c100", "Address");
    assert.match(address, /:\d+$/);
    await page.setViewportSize({ width: 390, height: 844 });
    assert((await row("c109").boundingBox()).y < 844, "a phone shows ten clients");
    await page.setViewportSize({ width: 1280, height: 720 });
    await follow("More");
    assert.deepEqual([await column("Client"), await control("More").count()], [ids.slice(100), 0]);
    await field("text").fill("C20");
    await field("sort").selectOption("address");
    await follow("Show");
    assert.deepEqual((await column("Client")).sort(), ids.slice(100));
    for (const query of ["007", "Pump-007"]) assert.match((await open(`/find?q=${query}`)).url(), /devices\/default\/pump-007$/);
    await open(`/find?q=${encodeURIComponent(address)}`);
    assert.match(await text(), /c100 from .*pump-007/);

    const chip = await registerForApproval("chip");
    await open("/devices?sort=descending");
    assert.deepEqual(await column("Device"), ["valve", "pump-007", "chip"]);
    await open("/devices/default/chip");
    await follow("Approve this device");
    assert.equal(await text("#effect"), "1 certificate will be approved.");
    const select = async (...labels) => {
      await open("/devices");
      for (const label of labels) await page.getByLabel(`Select ${label}`).check();
    };
    const commit = async (verb, done) => {
      await follow(verb);
      await page.getByText("Effective everywhere").waitFor();
      assert.match(await text("#done"), done);
    };
    await select("pump-007", "valve");
    assert(await control("Reactivate").isVisible());
    await page.getByLabel("Label to set").fill("site=<b>");
    await inspect("selection");
    await follow("Label");
    await inspect("selection-dry-run");
    await commit("Label", /2 of 2/);
    await open(`/devices?label=${encodeURIComponent("site=<b>")}&text=VAL`);
    assert.deepEqual(await column("Device"), ["valve"]);
    await select("pump-007", "valve");
    await follow("Suspend");
    assert.equal(await text("#effect"), "103 sessions will be cut.");
    await connected[0].publishAsync("still/connected", "", { qos: 1 });
    await commit("Suspend", /2 of 2/);
    await until(() => connected.every((client) => !client.connected));
    await select("all");
    await follow("Approve");
    await commit("Approve", /1 of 3/);
    await connect("chip", chip);
    await assert.rejects(connect("pump", pump), "an approval lifts no suspension");
    await select("all");
    await follow("Suspend");
    await commit("Suspend", /1 of 3/);
    await follow("Undo this suspension");
    assert.equal(await text("#effect"), "1 suspension will be lifted.");
    await commit("Undo", /1 of 3/);
    await connect("chip", chip);
    await assert.rejects(connect("pump", pump), "an undo lifts no earlier suspension");

    await open("/devices/default/valve");
    await page.getByRole("link", { name: "reactivation page" }).waitFor();
    assert.equal((await text()).match(/the device is suspended/gi).length, 1);
    assert.doesNotMatch(await text(), /`|revoqctl/);
    await open("/devices/default/chip");
    await follow("Limit this device");
    await follow("Preview");
    await apply();
    await open("/devices/default/chip");
    await page.getByText("limit messages 10/s").waitFor();
  },

  // The picture in the README.
  async readme() {
    await connect("thermometer", issue("thermometer"));
    await page.setViewportSize({ width: 1152, height: 500 });
    await open("/devices/default/thermometer");
    await follow("Suspend this device");
    await follow("Suspend");
    await page.getByText("Effective everywhere: 1 session cut.").waitFor();
    await screenshot("console");
  },

  async integrations() {
    const pump = issue("pump");
    const publisher = await connect("pump", pump);
    const failing = await integrate(publisher);
    for (const [group, list, name, summary, details] of [
      ["Messages", "Webhooks", "billing", /failing\s+3\s+oldest.*503/s, /Backlog\s+3.*hidden-path\s+Authorization header\s+stored/s],
      ["Messages", "Bridges", "old-site", /failing\s+3\s+oldest.*ago.*ago/s, /Backlog\s+3.*Published as\s+pump.*north\/orders\/#/s],
      ["Security", "JWT issuers", "sso", /active.*failing.*503/s, /503.*<img src=x>.*EdDSA/s],
    ]) {
      await menu(group, list);
      await reloadUntil(async () => summary.test(await row(name).innerText()));
      await inspect(list);
      await follow(name);
      assert.match(await text(), details);
      assert.doesNotMatch(await page.content(), /hidden-token/);
      await inspect(name);
    }
    failing.clear();
    revoqctl("webhook update billing");
    await menu("Messages", "Webhooks");
    await reloadUntil(async () => /active\s+0\s+3\s+0\s/.test(await row("billing").innerText()));
    await exceedQuota(publisher, pump);
    await until(async () => /0 nodes\s+shedding load\s+0s\s+backup lag/.test(await text()));

    await signInAs("audrey", "--role auditor");
    await open("/webhook?tenant=default&name=billing");
    assert.doesNotMatch(await text(), /hidden-path|revoqctl/);
    revoqctl("tenant create acme");
    await signInAs("ada", "--role administrator --tenant acme");
    await page.getByRole("img", { name: /^Drops.*at most 0 / }).waitFor();
    assert.doesNotMatch(await text(), /backup|shedding/);
    for (const [path, name] of [["webhook", "billing"], ["bridge", "old-site"], ["jwt-issuer", "sso"]]) {
      await open(`/${path}s`);
      assert.match(await text(".empty"), /^No /);
      for (const address of [`/${path}s?tenant=default`, `/${path}?tenant=default&name=${name}`]) {
        assert.equal((await page.request.get(new URL(address, page.url()).href)).status(), 403, address);
      }
    }
  },

  // Four broker nodes share the devices, so that no process needs more than 16,384 file descriptors.
  async fleet() {
    const devices = Number(process.env.DEVICES ?? 60_000);
    await open("/settings");
    for (const setting of ["anonymous refuse", "client_certificate optional", "stale_grace 10m"]) revoqctl(`setting set ${setting}`);
    writeFileSync("fleet.secret", "the secret that signs the JWTs of the fleet");
    revoqctl("jwt trust factory --issuer factory --audience mqtt --secret-file fleet.secret --create-devices");
    revoqctl("policy apply services --all");
    const pump = issue("pump");
    const publisher = await connect("pump", pump);
    await integrate(publisher);
    writeFileSync("join.token", JSON.parse(revoqctl("cluster join --kind broker --uses 4 --output json")).token);
    const { address } = JSON.parse(revoqctl("cluster status --output json")).nodes.find((node) => node.kind === "replica");
    for (const number of [0, 1, 2, 3]) {
      children.push(fork(join(__dirname, "console-fleet.js"), [join(dirname(revoqctlPath), "revoq-broker"), address, number, devices / 4]));
    }
    await Promise.all(children.map((child) => new Promise((resolve, reject) => child.on("message", resolve).on("exit", reject))));
    const connected = new RegExp(`${(devices + 1).toLocaleString("en")}\\s+connected clients`);
    await exceedQuota(publisher, pump);
    await until(async () => connected.test(await text()));
    await measureLists();
    await crawl("fleet", async (name) => {
      await until(async () => !/(Loading|Querying|Checking|Starting) .*…/.test(await text()));
      // Connecting the fleet takes minutes, so one run reports the faults of all pages.
      if ((await text()).includes("nodes did not respond")) errors.push(`${name} is incomplete`);
      await inspect(name).catch((error) => errors.push(error));
    });
    await open("/devices/default/meter-000000");
    assert.match(await text(), /last authenticated with a JWT/);
    await open("/");
    await until(async () => connected.test(await text()));
    assert.doesNotMatch(await text(), /jwt\.first-use/);
  },

  async clients() {
    const pump = issue("pump");
    const [publisher, busy, stalled] = [await connect("publisher", pump), await connect(MARKUP, pump), await connect("stalled", pump)];
    const [offline, slow] = [await connect("..", { ...pump, clean: false }), await connect("slow", { ...pump, clean: false }, 1)];
    await busy.subscribeAsync(Array.from({ length: 101 }, (_, n) => `${MARKUP}/${n}`));
    await stalled.subscribeAsync("flood");
    await offline.subscribeAsync("orders/#", { qos: 1 });
    await slow.subscribeAsync("orders/+", { qos: 1 });
    await offline.endAsync();
    for (const client of [slow, stalled]) client.handleMessage = () => {};
    for (const n of [1, 2, 3]) await publisher.publishAsync(`orders/${n}`, "go", { qos: 1 });
    await awaitClientSearch();
    await open("/clients?sort=queue");
    await reloadUntil(async () => {
      if (/^[1-9]/.test(await cell("stalled", "Dropped"))) return !(await text()).includes("unknown");
      for (let n = 0; n < 50; n++) await publisher.publishAsync("flood", Buffer.alloc(200_000), { qos: 1 });
    });
    assert.match(await text("tbody"), /^stalled.*slow.*publisher/s);
    assert.match(await cell("stalled", "Queued"), /^[1-9]/);
    assert.deepEqual([await cell("slow", "Subscriptions"), await cell("slow", "Queued")], ["orders/+", "3"]);
    await inspect("clients");
    await follow("..");
    assert.match(await text(), /Offline persistent session.*Queued messages\s+3.*orders\/#\s+1/s);
    await inspect("client");
    await menu("Devices", "Clients");
    await follow(MARKUP);
    assert.match(await text(), /Showing 100 of 101 subscriptions/);
    await menu("Devices", "Clients");
    await confirm("Disconnect", MARKUP);
    assert.equal(await text(".why"), "Disconnected 1 client.");
    await until(() => !busy.connected);
    await publisher.publishAsync("still/connected", "", { qos: 1 });

    await follow("Overview");
    await page.getByText("Connected: 3").waitFor();
    for (const title of ["Message rate", "Drops"]) {
      await page.getByRole("img", { name: new RegExp(`^${title}.*at most (?!0 ).* messages.s`) }).waitFor();
    }
    assert.match(await text("figure"), /clients\s+\d\s+\d\s+0\s+−\d min.*now/s);
    assert.match(await text(), /session\.disconnect/);
    assert.doesNotMatch(await text(), /console\.|ticket-keys|feature\.use|activate|initialize|node\.join|token\.create/);
    await screenshot("overview");
    revoqctl("tenant create acme");
    await signInAs("olga", "--role operator --tenant acme");
    await until(async () => (await page.getByRole("img", { name: /at most 0 / }).count()) === 3);
  },

  async diagnosis() {
    writeFileSync("policy.txt", "allow connect\ndeny publish secret/#\nallow publish #\nallow subscribe #\nlimit messages 1000/s\n");
    revoqctl("policy apply plant policy.txt --all --wait");
    revoqctl("device create idle");
    const [pump, valve] = [issue("pump"), issue("valve")];
    const client = await connect(MARKUP, { ...pump, protocolVersion: 5, clean: false, properties: { sessionExpiryInterval: 600 } });
    await client.subscribeAsync("orders/+", { qos: 1 });
    for (let n = 0; n < 12; n++) await assert.rejects(client.publishAsync(`secret/${MARKUP}`, "", { qos: 1 }));
    for (let n = 0; n < 25; n++) await (await connect("valve", valve, n % 3)).endAsync();

    await open("/devices/default/pump");
    await page.locator(".finding").getByRole("link", { name: "Suspend" }).waitFor();
    assert.match(await text(), /Connected to .*Next step.*Connections.*orders\/\+.*Traffic.*limit messages.*up to an hour old/s);
    assert.match(await row("denied").innerText(), /secret\/<img.*deny publish secret\/#\s+12\s/s);
    assert.doesNotMatch(await text(), /`|was denied 12 times/);
    await inspect("diagnosis");
    await open("/top-clients?by=reconnects");
    assert.match(await text("tbody"), /^default\/valve.*default\/pump/s);
    await inspect("top-clients");
    await open("/subscribers?topic=orders/7");
    assert.equal(await cell(MARKUP, "Subscriptions"), "orders/+, QoS 1");
    await inspect("subscribers");
    await open("/subscribers?topic=orders/%23");
    await page.locator(".problem").waitFor();

    const expectDevices = async (query, names) => {
      await open(`/devices?${query}`);
      await reloadUntil(async () => (await page.locator("[data-head=Device]").allInnerTexts()).join() === names);
    };
    await expectDevices("presence=online", "pump");
    await expectDevices("presence=never", "idle");
    await expectDevices("offline_minutes=1440", "");
    await expectDevices("presence=offline", "idle,valve");
    await reloadUntil(async () => /UTC\s+client disconnect/.test(await row("valve").innerText()));

    await follow("Findings");
    await reloadUntil(async () => /Flapping: default\/valve/.test(await text()));
    await inspect("findings");
    const dismiss = page.locator(".finding", { hasText: "Flapping: default/valve" }).getByRole("button", { name: "Always dismiss" });
    await Promise.all([page.waitForEvent("load"), dismiss.click()]);
    await expectDevices("label=dismiss-flapping%3Dalways", "valve");
    await open("/");
    await page.locator(".figures a[href='/findings']", { hasText: "1 finding" }).click();
    await page.locator(".finding", { hasText: "Policy denials: default/pump" }).getByRole("link", { name: "Suspend" }).click();
    await page.getByRole("button", { name: "Suspend" }).click();
    await page.getByText("Effective everywhere").waitFor();
    await expectDevices("state=suspended", "pump");
    await expectDevices("attention=finding", "pump");
    await follow("pump");
    await page.locator(".finding", { hasText: "The device is already suspended." }).waitFor();
    assert.doesNotMatch(await text(".finding"), /suspend it|Suspend/);
    await follow("Dismiss");
    await page.getByText(/^policy denials dismissed \d{4}-/).waitFor();
    await expectDevices("attention=finding", "");
    for (const node of [0, 1, 2]) await assert.rejects(connect(`retry-${node}`, pump, node));
    await open("/");
    assert.equal(await text("[data-head=Clients]"), "1");
  },

  async trace() {
    revoqctl("setting set message_access allow --wait");
    const pump = issue("pump");
    await open("/devices/default/pump");
    await follow("Live trace");
    await page.getByText("Tracing until").waitFor();
    for (const node of [0, 1]) {
      await (await connect(MARKUP, pump, node)).publishAsync(`state/${node}`, MARKUP, { qos: 1 });
      await page.getByRole("row", { name: new RegExp(`PUBLISH state/${node}.*<img`) }).waitFor();
    }
    await control("Stop").click();
    assert.equal(await text("#traced"), "The trace has ended.");
    await inspect("trace");

    // A closed source cannot reconnect.
    await page.addInitScript(() => {
      window.EventSource = new Proxy(EventSource, { construct: (Source, given) => (window.source = new Source(...given)) });
    });
    const expectEnd = async (status) => {
      await open("/trace?by=address&target=nonsense");
      await until(() => page.evaluate(() => window.source.readyState === EventSource.CLOSED));
      assert.match(await text("#traced"), status);
    };
    await expectEnd(/address|nonsense/i);
    await page.route(/\/live\/trace/, (route) => route.fulfill({ contentType: "text/event-stream", body: ":\n\n" }));
    await expectEnd(/interrupted/);
  },

  async navigation() {
    const options = { storageState: await page.context().storageState(), javaScriptEnabled: false, viewport: { width: 390, height: 844 } };
    const phone = await page.context().browser().newPage(options);
    await phone.goto(page.url());
    for (const name of ["Devices", "Findings", "Messages", "Bridges", "Security", "Policies", "Admin", "API tokens"]) {
      await Promise.all([phone.waitForEvent("load"), phone.locator("nav").getByRole("link", { name }).first().press("Enter")]);
      assert((await phone.locator("nav [aria-current]").allInnerTexts()).includes(name), name);
      const { y, height } = await phone.locator("nav").last().boundingBox();
      assert(y + height < 140, `${name}: the header and menu are ${y + height} px high`);
    }
  },

  async limits() {
    revoqctl("setting set sessions node --wait");
    const pump = issue("pump");
    for (let n = 200; n >= 100; n--) await connect(`c${n}`, { ...pump, clean: false });
    await clients.at(-1).subscribeAsync(["x".repeat(4_096), "y"]);
    await menu("Devices", "Clients");
    assert.match(await text(), /101 clients connected. Showing 100.*c100.*c199.*cannot list their queues/s);
    await follow("c100");
    assert.match(await text(), /persistent.*Showing 1 of 2 subscriptions/s);
    await inspect("client-long-filter");
    writeFileSync("policy.txt", "allow connect");
    for (let n = 10; n <= 30; n++) revoqctl(`policy apply p${n} policy.txt`);
    await menu("Security", "Policies");
    await follow("More");
    assert.deepEqual(await page.locator("h2").allInnerTexts(), ["p29", "p30", "Test a request"]);
  },

  async policies() {
    revoqctl("device create pump --label kind=pump");
    const [pump, valve] = [await connect("pump", { ...issue("pump"), protocolVersion: 5 }), await connect("valve", issue("valve"))];
    const test = async (topic) => {
      await field("device").fill("pump");
      await field("topic").fill(topic);
      await follow("Test");
      return text("#verdict");
    };
    await menu("Security", "Policies");
    await follow("New policy");
    await field("name").fill("pumps");
    await field("clients").selectOption("label");
    await field("target").fill("kind=pump");
    await field("text").fill("\nallow connect\n</textarea>");
    await follow("Preview");
    assert.match(await text(".problem"), /line 3/);
    assert.equal(await field("text").inputValue(), "\nallow connect\n</textarea>");
    await field("text").fill("allow connect\nallow publish pumps/${device}");
    assert.match(await test("pumps/valve"), /^Denied/);
    await field("topic").fill("edited");
    assert.equal(await control("Apply").count(), 0);
    assert.match(await test("pumps/pump"), /^Allowed by allow publish/);
    assert.equal(await text("#effect"), "This change affects 2 of 2 devices. 1 will lose the permission to connect.");
    assert.equal(await cell("valve", "Effect"), "cannot connect");
    assert.doesNotMatch(revoqctl("policy list"), /pumps/);
    await inspect("policy");
    await apply();
    // An idle client is reauthorized at its next packet.
    valve.publish("pumps/valve", "");
    await until(() => !valve.connected);
    await pump.publishAsync("pumps/pump", "", { qos: 1 });
    await assert.rejects(pump.publishAsync("pumps/valve", "", { qos: 1 }), /Not authorized/);

    await menu("Security", "Policies");
    assert.match(await test("pumps/valve"), /^Denied/);
    await screenshot("policies");
    await follow("Edit pumps");
    await follow("Preview");
    assert.match(await text("#effect"), /affects 0 of 2/);
    await field("text").fill("allow connect");
    await follow("Preview");
    assert.match(await text("#effect"), /affects 1 of 2/);
    revoqctl("setting set client_certificate optional");
    await follow("Detach from label kind=pump");
    assert.match(await text("#effect"), /1 will lose the permission to connect/);
    await menu("Security", "Policies");
    await follow("Open every topic");
    await follow("Preview");
    assert.match(await text("#anonymous"), /can use every topic/);
    await apply();
    await open("/policy?name=pumps");
    await follow("Detach from label kind=pump");
    await apply();
    await pump.publishAsync("pumps/valve", "", { qos: 1 });
    await open("/policy?name=pumps");
    await follow("Delete this policy");
    await apply();
    assert.doesNotMatch(revoqctl("policy list"), /pumps/);
  },

  async settings() {
    await follow("Admin");
    // Every control must submit the current value unless it is changed.
    const submitted = await page.$$eval(".settings form", (all) => all.map((form) => [form.action.split("/").pop(), [...new FormData(form).values()].join("")]));
    assert.deepEqual(submitted, JSON.parse(revoqctl("setting get --output json")).items.map(({ key, value }) => [key, value]));
    for (const [key, number, unit] of [["stale_grace", "2", "h"], ["quota_queue_bytes", "3", "MiB"], ["quota_sessions", "", "unlimited"]]) {
      await page.getByLabel(`Unit of ${key}`).selectOption(unit);
      if (number) await page.getByRole("spinbutton", { name: key }).fill(number);
      await follow(`Change ${key}`);
      assert.equal(await page.locator("#anonymous").count(), 0);
      await apply();
      assert.match(revoqctl("setting get"), new RegExp(`${key} +${number}${unit}`));
      await follow("Admin");
    }
    await page.getByRole("combobox", { name: "client_certificate" }).selectOption("optional");
    await follow("Change client_certificate");
    assert.match(await text("#anonymous"), /admits anonymous clients/);
    await screenshot("setting");
    await assert.rejects(connect("guest"));
    await apply();
    await connect("guest");
  },

  async roles() {
    const client = await connect("pump", issue("pump"));
    await client.publishAsync("state", "1", { qos: 1, retain: true });
    revoqctl("policy apply services --all");
    revoqctl("api-token create ci --role auditor");
    await signInAs("audrey", "--role auditor");
    assert.deepEqual(await crawl("auditor"), []);
    await signInAs("otto", "--role operator --tenant default");
    assert.deepEqual(await crawl("operator"), ["change", "client", "import", "issue", "labels", "new-device", "password", "register", "retained", "selection", "token"]);
    await follow("Admin");
    assert.equal(await page.locator("main button").count(), 0);
    await signInAs("ada", "--role administrator --tenant default");
    await follow("Admin");
    assert.deepEqual(await page.locator("tr:has(button) [data-head=Setting]").allInnerTexts(), ["events", "ignore_username_query", "presence_address", "publisher_identity", "quota_overflow", "suspended_clients"]);
  },

  async streams() {
    const cookies = await page.context().cookies();
    assert.deepEqual(cookies.map((one) => [one.domain, one.secure, one.httpOnly]), [["localhost", false, true]]);
    const client = await connect("pump", issue("pump"));
    await open("/values/default/pump");
    await follow("Enable message access");
    await follow("Apply");
    const publish = (number) =>
      until(async () => {
        await client.publishAsync("state", `[{"timestamp": 1, "energy": ${number}, "latitude": 48.13715412345678}]`);
        return (await text()).includes(number);
      });
    // Headless tabs are always visible, so the state is overridden.
    const hide = (tab, value) =>
      tab.evaluate((value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
      }, value);
    await publish("9007199254740992");
    await hide(page, true);
    // Chromium opens six connections per server, so six open streams would block every further request.
    for (const address of [page.url(), new URL("/", page.url()).href].flatMap((one) => Array(6).fill(one))) {
      const tab = await page.context().newPage();
      await Promise.all([tab.waitForResponse("**/live/**"), tab.goto(address)]);
      await hide(tab, true);
    }
    await hide(page, false);
    await publish("9007199254740993");
    assert.deepEqual([await cell("energy", "Minimum"), await cell("energy", "Maximum")], ["9007199254740992", "9007199254740993"]);
    assert.equal(await cell("latitude", "Latest"), "48.13715412345678");
    await publish("9007199254750000");
    await inspect("values");
    await menu("Admin", "Nodes");
    await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
    await control("Copy").click();
    await until(async () => (await page.evaluate(() => navigator.clipboard.readText())) === "revoqctl node drain NAME");
    await follow("Sign out");
    assert.deepEqual(await page.context().cookies(), []);
  },

  async pages() {
    const devices = await text(".figures a[href='/devices'] strong");
    await crawl(devices);
    await open("/devices");
    assert.deepEqual(await page.locator(".total").allInnerTexts(), devices === "0" ? [] : [`${devices} devices`]);
    await open("/devices?text=meter");
    if (devices !== "0") assert.equal(await text(".total"), "At least 10,000 devices");
    await open("/policy");
    await field("name").fill("draft");
    await field("clients").selectOption("all");
    await follow("Preview");
    assert.equal(await text("#effect"), `This change affects ${devices} of ${devices} devices.`);
    await screenshot(`${devices}-preview`);
  },
};

(async () => {
  const browser = await launch();
  try {
    const context = await browser.newContext();
    context.setDefaultTimeout(TIMEOUT);
    page = await context.newPage();
    // These include violations of the content security policy.
    page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
    page.on("pageerror", (error) => errors.push(error.message));
    await signIn();
    await scenarios[scenario]();
    assert.deepEqual(errors, []);
  } catch (error) {
    console.error(error, errors, page.url(), (await text()).slice(0, 1_500));
    process.exitCode = 1;
  } finally {
    clients.forEach((client) => client.end(true));
    children.forEach((child) => child.connected && child.disconnect());
    await browser.close();
  }
})();
