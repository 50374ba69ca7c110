"use strict";
// Takes a new cluster through an operator's day in Chromium. It gets a sign-in link, and has no access to revoqctl.
// Usage: node console-day.js SCENARIO LINK TLS_PORT. SCREENSHOTS names a directory for screenshots.

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { X509Certificate } = require("node:crypto");
const { once } = require("node:events");
const { readFileSync, writeFileSync } = require("node:fs");
const http = require("node:http");
const net = require("node:net");
const { join } = require("node:path");
const mqtt = require("mqtt");
const packets = require("mqtt-packet");
const { faults, launch } = require("./chromium.js");
const steps = require("./console-message-steps.js");

const { until } = steps;
const TIMEOUT = 60_000;
const MARKUP = "<img src=x>&\"'";
// The only commands that these pages may suggest. The console cannot do what they do.
const OTHER_COMMANDS = /revoqctl (certificate import|(webhook|bridge) backlog.*)/g;
// Commands, flags, backticks and times that are not local. A random secret must not match.
const NOT_FOR_BROWSERS = /revoqctl|(?<![\w-])--[a-z]|`|\d UTC|:\d\d(\.\d+)?Z/;

const [scenario, link, port] = process.argv.slice(2);
const clients = [];
const errors = [];
let page;
let root;

const open = (path) => page.goto(new URL(path, link).href);
const text = (selector = "main") => page.locator(selector).first().innerText();
const shows = (selector, pattern) => until(async () => pattern.test(await text(selector)));
const control = (name) => steps.control(page.locator("main"), name);
const follow = (name) => steps.navigate(page, control(name));
const fill = (label, value) => page.locator("main").getByLabel(label, { exact: true }).fill(value);
const choose = (buffer) => page.locator("[type=file]").setInputFiles({ name: "file", mimeType: "application/octet-stream", buffer });
const column = (head) => page.locator(`[data-head="${head}"]`).allInnerTexts();
const focused = () => page.evaluate(() => document.activeElement.innerText);
const reloadUntil = (condition) => until(async () => (await page.reload(), condition()));
const effective = () => page.getByText("Effective everywhere").waitFor();
const openssl = (line) => execFileSync("openssl", line.split(" "), { stdio: "pipe" });
const pem = (name) => readFileSync(`${name}.crt`, "utf8");
const keyPair = (name) => ({ cert: pem(name), key: readFileSync(`${name}.key`) });

async function menu(...names) {
  for (const [level, name] of names.entries()) await steps.navigate(page, steps.control(page.locator("nav").nth(level), name));
}

// Submits a form whose response appears on the same page.
async function submit(name, expected) {
  await Promise.all([page.waitForResponse((response) => response.request().method() === "POST"), control(name).click()]);
  await shows("#result, #issued", expected);
}

async function switchTo(tenant) {
  await page.locator("#tenant").click();
  await steps.navigate(page, steps.control(page.locator(".switcher"), tenant));
}

// Checks what holds for every page, on a desktop and on a phone.
async function inspect(name, tenant = "acme") {
  assert.match(await text("#tenant"), new RegExp(tenant), name);
  assert.equal(await page.locator("main img").count(), 0, `${name} does not escape markup`);
  assert.doesNotMatch((await text()).replace(OTHER_COMMANDS, ""), NOT_FOR_BROWSERS, name);
  const clipped = await page.$$eval(".wide", (all) => all.filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.ariaLabel));
  assert.deepEqual(clipped, [], `${name} clips a table`);
  const desktop = page.viewportSize();
  const screenshot = (suffix) => process.env.SCREENSHOTS && page.screenshot({ path: join(process.env.SCREENSHOTS, `day-${name}${suffix}.png`), fullPage: true });
  await screenshot("");
  await page.setViewportSize({ width: 390, height: 844 });
  await screenshot("-phone");
  assert.deepEqual(await faults(page), [], name);
  await page.setViewportSize(desktop);
}

function createCertificate(name, issuer, isCa = !issuer) {
  const purpose = isCa ? "keyUsage=keyCertSign,cRLSign" : "basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth";
  const signer = issuer ? ` -CA ${issuer}.crt -CAkey ${issuer}.key` : "";
  openssl(`req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name} -keyout ${name}.key -out ${name}.crt -addext ${purpose}${signer}`);
}

// Returns the next CRL of the CA `factory`, in DER.
function revoke(name) {
  writeFileSync("index", "", { flag: "a" });
  writeFileSync("ca.cnf", "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n");
  const ca = "ca -config ca.cnf -cert factory.crt -keyfile factory.key";
  openssl(`${ca} -revoke ${name}.crt`);
  openssl(`${ca} -gencrl -crldays 7 -out crl.pem`);
  return openssl("crl -in crl.pem -outform DER");
}

async function connect(clientId, options) {
  root ??= await page.evaluate(async () => (await fetch("/root/-/-/ca.pem")).text());
  clients.push(await mqtt.connectAsync(`mqtts://localhost:${port}`, { ca: root, clientId, reconnectPeriod: 0, keepalive: 0, ...options }, false));
  return clients.at(-1).on("error", () => {});
}

async function listen(server) {
  await once(server.on("connection", (socket) => socket.on("error", () => {}).unref()).listen(0, "127.0.0.1").unref(), "listening");
  return `127.0.0.1:${server.address().port}`;
}

async function createTenant() {
  await menu("Admin", "Tenants");
  await fill("Name of a new tenant", "acme");
  await follow("Create tenant");
  await menu("Security", "Policies");
  await follow("Open every topic");
  await follow("Preview");
  await follow("Apply");
  await effective();
  await menu("Overview");
}

async function createDevice(name) {
  await menu("Devices");
  await follow("Create a device");
  await fill("Name", name);
  await follow("Create device");
}

async function trustAndImport() {
  createCertificate("factory");
  createCertificate("line-2", "factory", true);
  for (const name of ["pump", "stolen", "lost", "gateway"]) createCertificate(name, "factory");
  createCertificate("valve", "line-2");
  await menu("Security", "Authorities");
  await follow("Trust a CA");
  await fill("Name", "factory");
  await fill("CA certificate (PEM)", `\ufeffHere is our root:\r\n${pem("factory").replaceAll("\n", "\r\n")}Regards`);
  await submit("Trust this CA", /Tenant acme trusts the authority factory.*CN=factory/s);
  assert.deepEqual([await control("Trust this CA").count(), await control("Start again").count()], [0, 1], "a form ends when it succeeds");
  await inspect("trust");

  await menu("Devices");
  await follow("Import certificates");
  const bundle = ["line-2", "pump", "valve", "factory", "stolen", "lost", "pump"].map(pem).join("");
  await choose(Buffer.from(`\ufeff${bundle.replaceAll("\n", "\r\n")}`, "utf16le"));
  await submit("Preview", /^4 certificates will be imported into tenant acme/);
  await inspect("import");
  await follow("Import");
  await effective();
  await follow("Show the devices");
  assert.deepEqual([await text(".total"), await column("Device")], ["4 devices", ["lost", "pump", "stolen", "valve"]]);
  await open("/credentials?tenant=acme");
  assert.match(await text("[data-head=State]"), /^inactive\s+not used yet$/);
  await (await connect("valve", { ...keyPair("valve"), cert: pem("valve") + pem("line-2") })).endAsync();
}

async function approve() {
  await assert.rejects(connect("gateway", keyPair("gateway")));
  await menu("Security", "Authorities");
  await follow("Registration");
  await page.getByLabel("On approval").check();
  await inspect("registration");
  await follow("Save");
  await effective();
  await menu("Devices");
  await page.getByLabel("Attention").selectOption("awaiting approval");
  await follow("Show");
  await reloadUntil(async () => (await assert.rejects(connect("gateway", keyPair("gateway"))), (await column("Device")).length > 0));
  assert.deepEqual([await text(".total"), await column("Device"), await column("State")], ["1 device", ["gateway"], ["awaiting approval"]]);
  await page.getByLabel("Select gateway").check();
  assert.deepEqual(await page.locator("#selected button:visible").allInnerTexts(), ["Label", "Suspend", "Approve"]);
  await inspect("awaiting");
  for (const path of ["/devices/acme/gateway", "/devices?tenant=acme&text=gate", "/credentials?tenant=acme&state=suspended"]) {
    await open(path);
    assert.deepEqual([...new Set(await page.locator(".state").allInnerTexts())].filter((word) => /active|approval|suspended/.test(word)), ["awaiting approval"], path);
    assert.doesNotMatch(await text(), /reactivat/i, path);
  }
  assert.deepEqual(await column("Change"), ["Approve"]);
  await follow("gateway");
  await shows("[aria-label=History]", /awaiting approval.*approval page/s);
  assert.doesNotMatch(await text("[aria-label=History]"), /revoqctl/);
  assert.match(await text("#credentials [data-head=Change]"), /^Approve\s+Revoke$/);
  await inspect("device-awaiting");

  // The actions are two keys away from any checked row.
  await menu("Devices");
  await page.getByLabel("Select gateway").press("Space");
  for (const key of ["Tab", "Enter", "Tab", "Tab", "Tab", "Tab"]) await page.keyboard.press(key);
  assert.equal(await focused(), "Approve");
  await inspect("devices");
  await follow("Approve");
  assert.equal(await text("h1"), "Approve 1 device in tenant acme?");
  await follow("Approve");
  await effective();
  await (await connect("gateway", keyPair("gateway"))).endAsync();
  await open("/devices?tenant=acme&attention=approval");
  assert.equal(await text(".empty"), "No device matches.");
}

async function addCrls() {
  const addCrl = async (device, give) => {
    const client = await connect(device, keyPair(device));
    await menu("Security", "Authorities");
    await follow("Add CRL");
    await give(revoke(device));
    await submit("Preview", /^In tenant acme, 1 certificate will be revoked permanently and 1 session will be cut/);
    await client.publishAsync("still/connected", "", { qos: 1 });
    await inspect(`crl-${device}`);
    await follow("Add this CRL");
    await effective();
    assert.match(await text(), /A CRL is imported in several revisions.*count only the sessions that this revision cut/s);
    await inspect(`crl-fence-${device}`);
    await until(() => !client.connected);
  };
  writeFileSync("number", "01\n");
  await addCrl("stolen", choose);
  await addCrl("lost", async (crl) => {
    await fill("Allowed addresses", "127.0.0.1");
    await follow("Allow");
    await follow("Apply");
    await fill("URL", `http://${await listen(http.createServer((_, response) => response.end(crl)))}/factory.crl`);
  });
  await menu("Security", "Authorities");
  assert.deepEqual(await column("Entries"), ["2"]);
  await inspect("authorities");
  await menu("Admin", "Audit");
  await inspect("crl-audit");
  await steps.navigate(page, page.locator("[data-head=Revision] a").first());
  assert.match(page.url(), /\/fences\/\d+\?tenant=acme$/);
}

async function restoreDeletedDevice() {
  await open("/devices/acme/valve");
  for (const name of ["Delete this device", "Delete"]) await follow(name);
  await effective();
  await open("/import?tenant=acme");
  await choose(Buffer.from(pem("valve") + pem("line-2")));
  await submit("Preview", /was deleted/);
  await follow("registration page");
  await fill("Device", "valve");
  await inspect("register-any");
  await follow("Continue");
  await choose(Buffer.from(pem("valve") + pem("line-2")));
  await submit("Register", /Certificate for valve/);
  await (await connect("valve", { ...keyPair("valve"), cert: pem("valve") + pem("line-2") })).endAsync();
}

async function setPasswordAndDelete() {
  await createDevice("meter");
  await follow("Set a password");
  await inspect("password");
  await follow("Accept tokens and passwords");
  await follow("Cancel");
  await follow("Accept tokens and passwords");
  const title = "Set client_certificate to optional?";
  assert.deepEqual([await text("h1"), await text("#scope strong"), await page.locator("#anonymous").count()], [title, "all tenants", 0]);
  await inspect("client_certificate", "All tenants");
  await follow("Apply");
  assert.equal(await page.locator(".prerequisite").count(), 0);
  await submit("Set password", /Save this password now/);
  const generated = { username: "acme/meter", password: await text("#password code") };
  assert((await text("#connect")).includes(`-u acme/meter -P ${generated.password}`));
  await (await connect("meter", generated)).endAsync();
  await follow("Start again");
  await fill("Password", " pässword+& ");
  await submit("Set password", /The password is set/);
  await assert.rejects(connect("meter", generated));
  const client = await connect("meter", { username: "acme/meter", password: " pässword+& " });
  assert.doesNotMatch(await text(), /pässword/);

  await follow("Back to the device");
  await shows(".why", /^Connected/);
  const [shown, hover, exact] = await page.locator("dd time").first().evaluate((time) => [time.textContent, time.title, time.dateTime]);
  assert.equal(shown, `${new Date(exact).toLocaleString("sv-SE", { timeZone: "Asia/Kolkata" })} GMT+5:30`);
  assert.equal(hover, exact.replace("T", " ").replace("Z", " UTC"));
  assert.deepEqual(await page.locator("main .danger").allInnerTexts(), ["Revoke permanently"]);
  await inspect("device");
  await follow("Delete this device");
  assert.equal(await text("h1"), "Delete meter in tenant acme?");
  await follow("Delete");
  await effective();
  await until(() => !client.connected);
  await menu("Devices");
  assert(!(await column("Device")).includes("meter"));
}

async function createWebhook() {
  let status = 503;
  const received = [];
  const endpoint = await listen(http.createServer((request, response) => (received.push(request.headers.authorization), response.writeHead(status).end())));
  await menu("Messages", "Webhooks");
  await follow("Create a webhook");
  await inspect("new-webhook");
  await follow("Set message_access to allow");
  assert.equal(await text("h1"), "Set message_access to allow in tenant acme?");
  await follow("Apply");
  await fill("Name", "billing");
  await fill("Topic filter", "orders/#");
  await fill("Authorization header (optional)", "Bearer abc");
  await fill("URL", `http://${endpoint}/`);
  await submit("Create webhook", /whsec_/);
  await control("Send a test message").click();
  await shows("#verdict", /^Not working.*503/);
  await inspect("webhook-created");
  status = 200;
  await follow("billing");
  await shows("#verdict", /^Working/);
  assert.equal(received.at(-1), "Bearer abc");
  await inspect("webhook");
}

async function createBridges(pump) {
  const topics = [];
  const peer = await listen(
    net.createServer((socket) => {
      const parser = packets.parser().on("packet", ({ cmd, password, topic, messageId }) => {
        if (cmd === "connect") socket.write(packets.generate({ cmd: "connack", returnCode: String(password) === "right" ? 0 : 4 }));
        if (cmd === "publish" && topics.push(topic)) socket.write(packets.generate({ cmd: "puback", messageId }));
      });
      socket.on("data", (bytes) => parser.parse(bytes));
    }),
  );
  for (const [password, verdict] of [["wrong", /^Not working.*password/i], ["right", /^Connected to mqtt:/]]) {
    await menu("Messages", "Bridges");
    await follow("Create a bridge");
    await fill("Name", password);
    await fill("URL of the peer", `mqtt://${peer}`);
    await fill("Send these topic filters, one per line", " sensors/# \n\nalarms/+\n");
    await fill("Username (optional)", "site");
    await fill("Password (optional)", password);
    await page.getByText("Prefixes and protocol").click();
    await page.getByLabel("MQTT version").selectOption("3.1.1");
    if (password === "right") await inspect("new-bridge");
    await submit("Create bridge", /the password is sent unencrypted/);
    await shows("#verdict", verdict);
    await follow(password);
    assert.match(await text("#verdict"), verdict);
    await inspect(`bridge-${password}`);
  }
  // Without a warning, the form leads straight to the bridge's page.
  await open("/new-bridge?tenant=acme");
  await fill("Name", "anonymous");
  await fill("URL of the peer", `mqtt://${peer}`);
  await submit("Create bridge", /Enter a topic filter/);
  await fill("Send these topic filters, one per line", "unused");
  await follow("Create bridge");
  assert.equal(await text("h1"), "Bridge anonymous");
  await pump.publishAsync("alarms/fire", "1", { qos: 1 });
  await until(() => topics.includes("alarms/fire"));
  await open("/bridge?tenant=acme&name=wrong");
  await control("Delete wrong").click();
  await follow("Delete");
  assert.equal(await text(".total"), "2 bridges");
}

async function exchangeMessages(pump) {
  await steps.followFilter(page, "sensors/#");
  await pump.publishAsync("sensors/pressure", "2.5", { qos: 1 });
  await steps.seeValue(page, "sensors/pressure", "2.5");
  await inspect("live");
  const payloads = [];
  pump.on("message", (_, payload, { properties: { responseTopic, correlationData } = {} }) => {
    payloads.push(String(payload));
    if (responseTopic) pump.publish(responseTopic, "restarted", { properties: { correlationData } });
  });
  await pump.subscribeAsync("devices/pump/command", { qos: 1 });
  await steps.publish(page, { topic: "devices/pump/command", payload: "hello" });
  await until(() => payloads.includes("hello"));
  await menu("Devices");
  await follow("pump");
  assert.equal(await steps.sendCommand(page, { topic: "devices/pump/command", payload: "restart" }), "restarted");
  await inspect("command");
}

async function removeSessions(pump) {
  const ids = [MARKUP, "a/b%2F", ...Array.from({ length: 100 }, (_, n) => `old-${100 + n}`)];
  const resume = (id) => connect(id, { ...keyPair("gateway"), clean: false });
  for (const id of ids) {
    const client = await resume(id);
    await client.subscribeAsync("updates", { qos: 1 });
    await client.endAsync();
  }
  await pump.publishAsync("updates", "1", { qos: 1 });
  await menu("Devices", "Sessions");
  await reloadUntil(async () => (await text(".total")) === "102 offline sessions");
  await follow("More");
  assert.deepEqual(await column("Client"), ids.slice(100));
  await inspect("sessions");
  await menu("Devices", "Sessions");
  for (const id of ids.slice(0, 3)) await page.getByLabel(`Select ${id}`).check();
  await follow("Remove");
  assert.deepEqual([await text("h1"), await text("#effect")], ["Remove 3 offline sessions in tenant acme?", "3 queued messages will be discarded."]);
  await inspect("sessions-dry-run");
  // A client that returns before the confirmation keeps its session.
  const returned = await resume(ids[2]);
  await follow("Remove");
  assert.match(await text(), /Removed 2 offline sessions.*left out.*old-100\s+The client is connected, and is using the session\.\n/s);
  await inspect("sessions-removed");
  await returned.publishAsync("still/connected", "", { qos: 1 });
  await follow("Back to the sessions");
  assert.deepEqual([await text(".total"), (await column("Client"))[0]], ["99 offline sessions", ids[3]]);
}

async function setQuota() {
  await menu("Admin", "Tenants");
  await follow("Quotas");
  await page.getByLabel("Unit of quota_devices").selectOption({ index: 0 });
  await page.getByRole("spinbutton", { name: "quota_devices" }).fill("6");
  await inspect("tenant-settings");
  await follow("Change quota_devices");
  await follow("Apply");
  await menu("Admin", "Tenants");
  assert.deepEqual([await text(".total"), await column("Devices")], ["2 tenants", ["5 of 6", "0"]]);
  await inspect("tenants");
  await follow("acme");
  await shows(".figures", /5\s+devices/);
  await inspect("tenant-overview");
  await switchTo("All tenants");
  await until(async () => (await page.locator(".figures li").count()) === 8);
  const rows = await page.locator(".figures li").evaluateAll((all) => all.map((tile) => tile.offsetTop));
  assert.deepEqual(rows, [...Array(4).fill(rows[0]), ...Array(4).fill(rows[7])]);
  await inspect("overview", "All tenants");
}

// Delivers a fragment to the page's stream, so that the test decides when each update happens.
const deliver = (markup) => page.evaluate((data) => window.source.dispatchEvent(new MessageEvent("part", { data })), JSON.stringify(markup));

const scenarios = {
  async day() {
    await createTenant();
    await trustAndImport();
    await approve();
    await addCrls();
    await restoreDeletedDevice();
    await setPasswordAndDelete();
    const pump = await connect("pump", { ...keyPair("pump"), protocolVersion: 5 });
    await createWebhook();
    await createBridges(pump);
    await exchangeMessages(pump);
    await removeSessions(pump);
    await setQuota();
  },

  async live() {
    await createDevice("pump");
    await page.addInitScript(() => {
      window.EventSource = class extends EventTarget {
        close() {}
        constructor() {
          window.source = super();
        }
      };
    });
    await page.reload();
    const original = await page.locator("[data-live]").innerHTML();
    // Each update moves everything down, and adds a link before the others.
    const version = (n) =>
      `${"<p class=warning>A problem</p>".repeat(n)}<p id=version>${n}</p><details><summary>More</summary><input aria-label=Note></details>` +
      original.replace('<a class="button"', `${'<a class="button" href="/audit">New</a>'.repeat(n)}$&`);
    await deliver(version(0));
    await page.locator("main summary").click();
    await page.getByLabel("Note").pressSequentially("ab");
    await control("Edit labels").focus();
    await deliver(version(1));
    await shows("#version", /1/);
    assert.deepEqual([await focused(), await page.getByLabel("Note").inputValue(), await page.getByLabel("Note").isVisible()], ["Edit labels", "ab", true]);

    await page.locator("dd", { hasText: "default" }).first().selectText();
    await deliver(version(2));
    await page.locator("#paused").waitFor();
    assert.equal(await page.evaluate(() => String(getSelection()).trim()), "default");
    await page.locator("h1").click();
    await shows("#version", /2/);

    await control("Suspend this device").hover();
    await page.mouse.down();
    await deliver(version(5));
    await Promise.all([page.waitForEvent("load"), page.mouse.up()]);
    assert.equal(await text("h1"), "Suspend pump in tenant default?");
  },

  async confirmations() {
    const posts = [];
    await createDevice("gateway");
    await createTenant();
    await createDevice("gateway");
    await open("/access");
    await fill("Name", "ci");
    await fill("Limit to tenant (optional)", "acme");
    await control("Create token").click();
    await page.locator("#token").waitFor();
    page.on("request", (request) => request.method() === "POST" && posts.push(request.url()));

    // Each further `down` is a repeat.
    const holdEnter = async (target, arrival) => {
      await target.focus();
      await Promise.all([arrival(), page.keyboard.down("Enter")]);
      for (let n = 0; n < 5; n++) await page.keyboard.down("Enter");
      await page.keyboard.up("Enter");
    };
    await page.reload();
    await holdEnter(control("Remove ci"), () => page.getByRole("dialog").waitFor());
    assert.deepEqual([await focused(), /of tenant acme/.test(await text("dialog"))], ["Cancel", true]);
    for (const [start, name, title] of [
      ["/devices/acme/gateway", "Revoke permanently", "Revoke gateway in tenant acme?"],
      ["/devices/acme/gateway", "Delete this device", "Delete gateway in tenant acme?"],
      ["/tenants?tenant=acme", "Suspend", "Suspend tenant acme?"],
      ["/settings?tenant=acme", "Change events", "Set events to off in tenant acme?"],
    ]) {
      await open(start);
      await holdEnter(control(name), () => page.waitForEvent("load"));
      assert.deepEqual([await text("h1"), await page.locator("[autofocus]").count()], [title, 0]);
      await inspect(name.replaceAll(" ", "-"));
      await follow("Cancel");
      assert.equal(page.url(), new URL(start, link).href);
    }
    assert.deepEqual(posts, []);

    await open("/change?transition=suspend&kind=device&tenant=acme&name=gateway");
    await follow("Cancel");
    await follow("Suspend this device");
    await follow("Suspend");
    assert.match(await text(".lead"), /device acme\/gateway/);
    const devices = async () => [...new Set((await column("Subject")).filter((subject) => subject.includes("gateway")))];
    await menu("Admin", "Audit");
    assert.deepEqual(await devices(), ["device acme/gateway"]);
    await switchTo("All tenants");
    assert.deepEqual(await devices(), ["device acme/gateway", "device default/gateway"]);
    assert.match(await text(".total"), /^\d+ entries$/);
    await inspect("audit", "All tenants");
    assert.equal((await open("/devices/acme/absent")).status(), 404);
    await inspect("error");
  },

  async wrongFiles() {
    createCertificate("factory");
    createCertificate("pump", "factory");
    const der = (name) => new X509Certificate(pem(name)).raw;
    await open("/trust");
    await fill("Name", "factory");
    await submit("Trust this CA", /Paste the text, or choose a file/);
    for (const [content, cause] of [
      [pem("factory") + readFileSync("factory.key"), /private key/],
      [pem("factory") + pem("pump"), /2 certificates/],
      [pem("factory").slice(0, 200), /truncated/],
      [der("pump"), /CA:TRUE; to register a device certificate, use the registration page/],
      [der("factory"), /trusts the authority factory/],
    ]) {
      await choose(Buffer.from(content));
      await submit("Trust this CA", cause);
    }
    const namesakes = Array.from({ length: 17 }, () => (createCertificate("line"), pem("line")));
    createCertificate("valve", "line");
    await open("/import");
    await choose(Buffer.alloc(4 * 2 ** 20 + 1));
    assert.match(await page.locator("[type=file]").evaluate((input) => input.validationMessage), /limit of 4 MiB/);
    for (const [content, cause] of [
      [Buffer.alloc(4 * 2 ** 20, "a"), /Certificate 1 of the file cannot be read/],
      [pem("factory"), /only CA certificates/],
      [pem("valve") + namesakes.join(""), /more than 16 CA certificates that may be in the chain of CN=valve/],
      [pem("valve") + namesakes.slice(1).join(""), /will be imported/],
      [`certificate,status\n"${pem("pump")}",revoked\n`, /may be revoked/],
      [der("pump"), /^1 certificate will be imported/],
    ]) {
      await choose(Buffer.from(content));
      await submit("Preview", cause);
    }
    await fill("Device name template", "${san.dns}");
    assert.equal(await control("Import").count(), 0, "an edit discards the dry run");
    await submit("Preview", /Nothing can be imported.*CN=pump.*Rejected/s);

    await open("/crl?name=factory");
    await choose(der("factory"));
    await submit("Preview", /CRL/);
    await fill("URL", `http://${await listen(http.createServer())}/`);
    await submit("Preview", /either a URL or a CRL/);
    await page.locator("[type=file]").setInputFiles([]);
    await submit("Preview", /not allowed.* on the settings page/);
    await inspect("crl-error", "default");
  },
};

(async () => {
  const browser = await launch();
  try {
    const context = await browser.newContext({ timezoneId: "Asia/Kolkata", locale: "en-US" });
    context.setDefaultTimeout(TIMEOUT);
    page = await context.newPage();
    page.on("console", (message) => message.text().includes("Content Security Policy") && errors.push(message.text()));
    page.on("pageerror", (error) => errors.push(error.message));
    await page.goto(link);
    await page.getByRole("heading", { name: "Overview" }).waitFor();
    await scenarios[scenario]();
    assert.deepEqual(errors, []);
  } catch (error) {
    console.error(error, errors, page.url(), (await text()).slice(0, 1_500));
    process.exitCode = 1;
  } finally {
    clients.forEach((client) => client.end(true));
    await browser.close();
  }
})();
