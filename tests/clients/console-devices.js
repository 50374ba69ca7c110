"use strict";
// Sets up devices by clicking in Chromium, and runs the commands that the console displays.
// Usage: node console-devices.js SCENARIO REVOQCTL PYTHON. SCREENSHOTS names a directory for screenshots.

const assert = require("node:assert/strict");
const { execFileSync, spawn, spawnSync } = require("node:child_process");
const { X509Certificate } = require("node:crypto");
const { readFileSync, writeFileSync } = require("node:fs");
const { join } = require("node:path");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { faults, launch } = require("./chromium.js");

const TIMEOUT = 60_000;

const [scenario, revoqctlPath, python] = process.argv.slice(2);
const [clients, errors] = [[], []];
let page;

const revoqctl = (...words) => execFileSync(revoqctlPath, words, { encoding: "utf8", stdio: "pipe" }).trim();
// Without a controlling terminal, openssl reads a password from standard input.
const attempt = (line, input) => spawnSync("setsid", ["--wait", "sh", "-c", line], { encoding: "utf8", input, timeout: TIMEOUT });
const text = (selector, tab = page) => tab.locator(selector).first().innerText();
const fill = (label, value) => page.locator("main").getByLabel(label).fill(value);
const open = (path) => page.goto(new URL(path, page.url()).href);
const portOf = (command) => command.match(/ -p (\d+)/)[1];

function shell(line, input) {
  const done = attempt(line, input);
  assert.equal(done.status, 0, `${line}: ${done.stderr}`);
  // mosquitto_pub only warns about a message that the broker rejects.
  assert.doesNotMatch(done.stderr, /Publish \d+ failed/, line);
  return done.stdout.trim();
}

async function click(name, tab = page) {
  await tab.getByRole("link", { name, exact: true }).or(tab.getByRole("button", { name, exact: true })).first().click();
  await tab.waitForLoadState();
}

async function until(condition) {
  for (const end = Date.now() + TIMEOUT; !(await condition()); await sleep(250)) assert(Date.now() < end, `timeout: ${condition}`);
}

async function signIn(...options) {
  await page.goto(revoqctl("console", ...options));
  await page.getByRole("heading", { name: "Overview" }).waitFor();
}

// Checks the accessibility of the current page, and that it fits a phone.
async function inspect(name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
  const size = page.viewportSize();
  await page.setViewportSize({ width: 390, height: 844 });
  assert.deepEqual(await faults(page), [], name);
  await page.setViewportSize(size);
}

async function createDevice(name, labels = "") {
  await click("Devices");
  await click("Create a device");
  await fill("Name", name);
  await fill("Labels", labels);
  await click("Create device");
}

// Next to a token that is shown only once, the previews open in a new tab.
async function acceptTokens() {
  const hasToken = (await page.locator("#token").count()) > 0;
  const [tab] = await Promise.all([hasToken ? page.context().waitForEvent("page") : page, click("Accept tokens and passwords")]);
  await tab.getByRole("heading", { name: "Set client_certificate" }).waitFor();
  await click("Apply", tab);
  await tab.getByText(hasToken ? "Effective everywhere" : "The device sends the token").waitFor();
  if (hasToken) await tab.close();
}

function allowKaaTopics() {
  writeFileSync("kaa.policy", "allow publish kp1/#");
  revoqctl("policy", "apply", "kaa", "kaa.policy", "--all", "--wait");
}

async function copy(selector) {
  await page.locator(selector).getByRole("button").click();
  const shown = await text(`${selector} pre`);
  await until(async () => (await page.evaluate(() => navigator.clipboard.readText())) === shown);
  return shown;
}

// Submits a credential form, saves the files and returns the command.
async function submit(button) {
  await click(button);
  await page.locator("#connect").waitFor();
  for (const file of await page.locator("#issued a[download]").all()) {
    const [download] = await Promise.all([page.waitForEvent("download"), file.click()]);
    await download.saveAs(download.suggestedFilename());
  }
  return copy("#connect");
}

// Enables message access as the console suggests, and waits until a value is charted.
async function expectChart(value, publish) {
  const [chart] = await Promise.all([page.context().waitForEvent("page"), click("Live data")]);
  await click("Enable message access", chart);
  assert.equal(await text("#scope strong", chart), "tenant default only");
  await click("Apply", chart);
  await until(() => {
    publish?.();
    return chart.getByRole("cell", { name: value, exact: true }).count();
  });
  assert.match(await text("main", chart), /temperature/);
  await chart.locator("svg polyline").first().waitFor({ state: "attached" });
  await chart.close();
}

async function expectStatus(device, status) {
  await until(async () => {
    await click("Devices");
    return (await page.getByRole("row", { name: device }).locator("[data-head=Online]").innerText()) === status;
  });
}

async function expectFound(query, expected) {
  await page.getByRole("searchbox").fill(query);
  await click("Find");
  assert.match(await text("main section"), expected, query);
}

// Returns the events that the client has printed, as a list that keeps growing.
function startKaaClient(command, certificate, key, token) {
  const words = [join(__dirname, "tutorial.py"), portOf(command), "ca.pem", certificate, key, "180", token];
  const [client, events] = [spawn(python, words, { stdio: ["ignore", "pipe", "ignore"] }), []];
  createInterface({ input: client.stdout }).on("line", (line) => events.push(JSON.parse(line).event));
  clients.push(client);
  return events;
}

// Trusts a new CA. With `dates`, also imports a CRL of it.
function trustAuthority(name, dates) {
  shell(`openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name} -keyout ca.key -out ca.crt`);
  revoqctl("authority", "trust", name, "--certificate", "ca.crt");
  if (!dates) return;
  writeFileSync("index", "");
  writeFileSync("number", "01\n");
  writeFileSync("ca.cnf", "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n");
  shell(`openssl ca -config ca.cnf -gencrl ${dates} -cert ca.crt -keyfile ca.key -out ca.crl`);
  revoqctl("crl", "import", name, "ca.crl");
}

async function editLabels() {
  await createDevice("pump", "site=north\nsite=south");
  assert.match(await text(".problem"), /Line 2/);
  await inspect("new-device");
  await fill("Labels", "site=north\nspare=yes");
  await click("Create device");
  await click("Edit labels");
  revoqctl("device", "label", "pump", "owner=ann");
  await fill("Labels", " site = Köln <b> \n");
  await inspect("labels");
  await click("Save labels");
  await page.getByText("Effective everywhere").waitFor();
  await click("pump");
  assert.deepEqual(await page.locator("main .label").allInnerTexts(), ["owner=ann", "site=Köln <b>"]);
  await click("site=Köln <b>");
  assert.match(await text("tbody"), /pump/);
}

// Follows every link on the device and credential pages. None may lead to an error.
async function followLinksAs(role, ...scope) {
  revoqctl("administrator", "issue", `the-${role}`, "--role", role, "--out", `${role}.toml`, ...scope);
  await signIn("--context", `./${role}.toml`);
  const links = new Set();
  for (const path of ["/devices", "/devices/default/pump", "/credentials", "/authorities", "/expiring?days=7"]) {
    await open(path);
    for (const link of await page.locator("main a").evaluateAll((all) => all.map((one) => one.href))) links.add(link);
  }
  for (const link of links) {
    const body = await page.evaluate(async (url) => (await fetch(url)).text(), link);
    assert.doesNotMatch(body, /role="alert"|Accept tokens and passwords/, `${role}: ${link}`);
  }
  return [...links].join(" ");
}

const scenarios = {
  async thingsboardToken() {
    await createDevice(`Tom's "Küche" $HOME; <b>`);
    await inspect("device-without-credentials");
    await click("Add an access token");
    await fill("Token", "short");
    await click("Create token");
    await page.getByText("6 to 128 printable").first().waitFor();
    await fill("Token", " -a'b\"$(false)`false`\\!*&<b> ");
    await fill("Valid for", "90d");
    const command = await submit("Create token");
    await inspect("token");
    assert.notEqual(attempt(command).status, 0, "certificates are required by default");
    await acceptTokens();
    await expectChart("21.5", () => shell(command));
    assert.notEqual(attempt(command.replace(/ -u \S+/, "")).status, 0, "anonymous clients are rejected");

    revoqctl("topic-map", "set", "thingsboard", "--wait");
    shell(command.replace(/ -t .* -m /, " -t v1/devices/me/telemetry -m "));
    await page.reload();
    assert.equal(await page.locator("#token, .prerequisite").count(), 0);
    shell(await submit("Create token"));
    await click("Back to the device");
    await expectFound((await text("[data-head=Name]")).slice(0, 8), /Küche.*Token/);
  },

  async thingsboardCertificate() {
    // A name with wildcards has no topics of its own.
    revoqctl("policy", "apply", "allow-all", "--wait");
    await createDevice("boiler #1+");
    await click("Register its own certificate");
    await page.getByText("Create a self-signed certificate").click();
    shell(await copy("#self-sign"));
    await fill("Certificate", readFileSync("client.key", "utf8"));
    await click("Register");
    await page.getByText("contains a private key").waitFor();
    const pem = readFileSync("client.crt", "utf8");
    await fill("Certificate", `\ufeff${pem.replaceAll("\n", " \n  ")}`);
    const command = await submit("Register");
    await inspect("register");
    await expectChart("21.5", () => shell(command));
    await click("Start again");
    await fill("Certificate", pem.replace(/-----.*-----|\n/g, ""));
    await click("Register");
    assert.match(await text("#issued.problem"), /boiler/, "base64 alone is recognized as the same certificate");

    const { serialNumber } = new X509Certificate(pem);
    const printed = ["-serial", "-fingerprint -sha256", "-text | grep -A1 Serial | xargs"];
    const queries = printed.map((option) => shell(`openssl x509 -in client.crt -noout ${option}`));
    const bytes = serialNumber.match(/../g);
    queries.push(`00:${bytes.join(":")}`, `\u200e${bytes.join(" ")}`, BigInt(`0x${serialNumber}`).toString());
    for (const query of queries) await expectFound(query, /boiler #1\+: Certificate/);
    await inspect("search");
  },

  async kaaToken() {
    await createDevice("idle");
    await createDevice("meter");
    await click("Add an access token");
    await acceptTokens();
    shell(await submit("Create token"));
    await page.getByText("Send the token in the topic").click();
    const [command, token] = [await copy("#token-in-topic"), await copy("#token")];
    await inspect("token-in-topic");
    assert.notEqual(attempt(command).status, 0, "tokens in topics are off by default");
    const [setting] = await Promise.all([page.context().waitForEvent("page"), click("accept tokens in topics")]);
    await click("Apply", setting);
    await setting.getByText("Effective everywhere").waitFor();
    await setting.close();
    allowKaaTopics();
    shell(command);
    const events = startKaaClient(command, "", "", token);
    await expectChart("21");
    await expectStatus("meter", "online");
    await expectStatus("idle", "never connected");
    await inspect("devices");

    await createDevice("backend");
    revoqctl("device", "label", "backend", "service=yes");
    await click("Issue a certificate");
    const backend = (await submit("Issue")).replace("mosquitto_pub", "mosquitto_sub").replace(/ -p \d+/, ` -p ${portOf(command)}`);
    assert.equal(shell(backend.replace(/ -t .*/, " -t 'kp1/+/dcx/+/json' -C 1")), '[{"temperature": 21}]');

    await click("Devices");
    await click("meter");
    await click("Suspend this device");
    assert.match(await text("#effect"), /1 session will be cut/);
    const before = events.length;
    await click("Suspend");
    await page.getByText("Effective everywhere").waitFor();
    // The client is cut, and is refused when it reconnects.
    await until(() => events.slice(before).filter((event) => event === "lost").length >= 2);
    await expectStatus("meter", "offline");
  },

  async kaaCertificate() {
    for (const name of ["factory", "field"]) revoqctl("authority", "create", name);
    await createDevice("meter");
    await click("Issue a certificate");
    await fill("Common name", "Zähler 7");
    await fill("Valid for", "10d");
    await page.getByLabel("Authority").selectOption("field");
    const command = await submit("Issue");
    await inspect("issue");
    shell(command);
    const { subject, issuer, validTo } = new X509Certificate(readFileSync("client.crt"));
    assert.match(subject, /CN=Zähler 7/);
    assert.match(issuer, /CN=field/);
    assert.equal(Math.round((Date.parse(validTo) - Date.now()) / 86_400_000), 10);
    allowKaaTopics();
    startKaaClient(command, "client.crt", "client.key", "endpoint");
    await expectChart("21");
    await expectStatus("meter", "online");
    await click("Security");
    await inspect("credentials");
    await expectFound(await text("[data-head=Certificate]"), /meter: Certificate/);
    await click("meter");
    await click("Revoke");
    await click("Revoke");
    await page.getByText("Effective everywhere").waitFor();
    await expectStatus("meter", "offline");
    assert.notEqual(attempt(command).status, 0, "the certificate is revoked");
    await click("Admin");
    await click("Audit");
    const abbreviated = new Set((await text("main")).match(/[0-9a-f]{8}…/g));
    assert(abbreviated.size >= 5);
    for (const id of abbreviated) await expectFound(id, new RegExp(`meter: Certificate|${id}`));
  },

  async fleet() {
    await editLabels();
    writeFileSync("plant.policy", "allow connect\nallow publish plant/+/${device}/#\n");
    revoqctl("policy", "delete", "own-topics");
    revoqctl("policy", "apply", "plant", "plant.policy", "--all", "--wait");
    await click("pump");
    await click("Issue a certificate");
    await fill("Valid for", "2d");
    await page.getByText("Download a PKCS#12 file").click();
    await fill("File password", "pass word");
    shell(await submit("Issue"), "pass word\n");

    revoqctl("certificate", "issue", "lasting", "--out", "lasting");
    await open("/issue?device=overdue");
    await fill("Valid for", "1s");
    await submit("Issue");
    trustAuthority("uncovered");
    trustAuthority("fresh", "-crldays 7");
    trustAuthority("lapsed", "-crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z");
    await click("Security");
    await click("Authorities");
    const statuses = await page.locator("[data-head=CRL]").allInnerTexts();
    assert.deepEqual(statuses, ["issued by this cluster", "current", "stale", "not imported"]);
    await inspect("authorities");
    await click("Expiring certificates");
    assert.deepEqual(await page.locator("[data-head=Device]").allInnerTexts(), ["overdue"]);
    await inspect("expiring");
    await page.getByLabel("Certificates that").selectOption("7");
    await click("Show");
    assert.match(await text("tbody"), /pump/);
    assert.doesNotMatch(await text("tbody"), /lasting/);

    revoqctl("device", "revoke", "lasting", "--yes");
    assert.throws(() => revoqctl("device", "reactivate", "lasting"));
    await open("/audit");
    await page.getByRole("row", { name: "refused" }).locator("[data-head=Revision] a").first().click();
    await page.getByText("This request changed nothing").waitFor();
    assert.match(await text(".lead"), /lasting\s+refused$/);
    assert.equal(await text("h2"), "Earlier changes");
    await inspect("refused-fence");

    assert.doesNotMatch(await followLinksAs("auditor"), /\/(change|issue|token|labels|values|trace|settings)/);
    assert.doesNotMatch(await followLinksAs("operator"), /kind=authority|\/settings/);
    assert.match(await followLinksAs("administrator", "--tenant", "default"), /kind=authority/);
  },
};

(async () => {
  const browser = await launch();
  try {
    const context = await browser.newContext({ permissions: ["clipboard-read", "clipboard-write"] });
    context.setDefaultTimeout(TIMEOUT);
    context.on("weberror", (error) => errors.push(error.error().message));
    context.on("console", (message) => message.text().includes("Content Security Policy") && errors.push(message.text()));
    page = await context.newPage();
    await signIn();
    await scenarios[scenario]();
    assert.deepEqual(errors, []);
  } catch (error) {
    process.exitCode = 1;
    console.error(error, await page?.innerText("body"));
  } finally {
    for (const client of clients) client.kill();
    await browser.close();
  }
})();
