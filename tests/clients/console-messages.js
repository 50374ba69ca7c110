"use strict";
// Follows, publishes and browses messages through the console in Chromium, with MQTT.js and paho-mqtt as the devices.
// Usage: node console-messages.js SCENARIO REVOQCTL PYTHON TLS_PORT. SCREENSHOTS names a directory for screenshots.

const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const { readFileSync, writeFileSync } = require("node:fs");
const { join } = require("node:path");
const { createInterface } = require("node:readline");
const mqtt = require("mqtt");
const { faults, launch } = require("./chromium.js");
const steps = require("./console-message-steps.js");

const { until } = steps;
const MARKUP = "<img src=x>&\"'";
const TOPICS = 100_000;
// The page's limits on topics, payloads and history add up to less than this.
const HEAP_BYTES_MAX = 150e6;

const [scenario, revoqctlPath, python, port] = process.argv.slice(2);
const cleanups = [];
const errors = [];
let page;

const revoqctl = (line) => execFileSync(revoqctlPath, line.split(" "), { encoding: "utf8", stdio: "pipe" }).trim();
const open = (path) => page.goto(new URL(path, page.url()).href);
const text = (selector = "main") => page.locator(selector).first().innerText();
const shows = (selector, pattern) => until(async () => pattern.test(await text(selector)));
const control = (name) => steps.control(page, name);
const follow = (name) => steps.navigate(page, control(name));
const row = (name) => steps.topicRow(page, name);
const select = (name) => row(name).locator(".name").click();
const names = () => page.locator("#topics .name").allInnerTexts();
const focused = () => page.evaluate(() => document.activeElement.firstChild.textContent);
const search = (words) => page.getByLabel("Search topics and values").fill(words);
const retainedTopics = (options = "") => JSON.parse(revoqctl(`retained list # --output json${options}`)).items.map((one) => one.topic);

async function signIn(command = "console") {
  await page.goto(revoqctl(command).replace("127.0.0.1", "localhost"));
  await page.getByRole("heading", { name: "Overview" }).waitFor();
}

async function signInAs(name, options) {
  revoqctl(`administrator issue ${name} ${options} --out ${name}.toml`);
  await signIn(`console --context ${name}.toml`);
}

// Returns a function that publishes as the device, with QoS 1 by default.
async function connect(device, clientId = device) {
  revoqctl(`certificate issue ${device} --out ${device}`);
  const credentials = { ca: revoqctl("cluster root"), cert: readFileSync(`${device}/chain.pem`), key: readFileSync(`${device}/key.pem`) };
  const client = await mqtt.connectAsync(`mqtts://localhost:${port}`, { ...credentials, clientId, reconnectPeriod: 0, keepalive: 0 }, false);
  cleanups.push(() => client.end(true));
  return Object.assign((topic, payload, options) => client.publishAsync(topic, payload, { qos: 1, ...options }), { client });
}

// Starts a paho-mqtt device that answers commands. Returns a function that reads the next command that it received.
async function startResponder(device, version) {
  revoqctl(`certificate issue ${device} --out ${device}`);
  writeFileSync(`${device}/root.pem`, revoqctl("cluster root"));
  const child = spawn(python, [join(__dirname, "responder.py"), port, device, version, `devices/${device}/command`, "1"], { stdio: ["ignore", "pipe", "inherit"] });
  cleanups.push(() => child.kill());
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  assert.equal((await lines.next()).value, "subscribed");
  return async () => JSON.parse((await lines.next()).value);
}

async function followAsPump(filter) {
  const send = await connect("pump");
  revoqctl("setting set message_access allow");
  await steps.followFilter(page, filter);
  return send;
}

async function publishMany(send, options) {
  for (let start = 0; start < TOPICS; start += 500) {
    await Promise.all(Array.from({ length: 500 }, (_, n) => send(`meters/${start + n}`, `${start + n} W`, options)));
  }
}

// Checks the page on a desktop, and in dark mode on a phone.
async function inspect(name) {
  assert.equal(await page.locator("main img").count(), 0, `${name} does not escape markup`);
  assert.doesNotMatch(await text(), /revoqctl|[\u202e\u200f]/, name);
  const desktop = page.viewportSize();
  for (const [suffix, viewport, colorScheme] of [["-phone", { width: 390, height: 844 }, "dark"], ["", desktop, "light"]]) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}${suffix}.png`), fullPage: true });
    assert.deepEqual(await faults(page), [], name + suffix);
  }
}

async function checkBounds() {
  const session = await page.context().newCDPSession(page);
  await session.send("HeapProfiler.collectGarbage");
  const { usedSize } = await session.send("Runtime.getHeapUsage");
  assert(usedSize < HEAP_BYTES_MAX, `the page uses ${usedSize} bytes`);
  assert((await page.getByRole("treeitem").count()) < 1_100);
}

// Delivers messages to the page's stream directly, because the rate limit would need 17 minutes for 100,000.
const inject = (prefix, count, payloadBytes) =>
  page.evaluate(
    ([prefix, count, size]) => {
      const payload = { text: "x".repeat(size), is_binary: false, bytes: size, is_truncated: false };
      const message = { time_ms: Date.now(), device: "", client_id: "", qos: 0, retain: false, size, preview: "x", payload, numbers: {} };
      for (let n = 0; n < count; n++) {
        window.source.dispatchEvent(new MessageEvent("published", { data: JSON.stringify({ ...message, topic: `${prefix}/${n % 50}/${n}` }) }));
      }
    },
    [prefix, count, payloadBytes],
  );

const scenarios = {
  async follow() {
    const send = await connect("pump");
    await send("site/north/status", "online", { retain: true });
    await steps.enableMessageAccess(page);
    assert.match(revoqctl("setting get"), /message_access +refuse/, "other tenants are not affected");
    await steps.followFilter(page, "site/#");
    await steps.seeValue(page, "site/north/status", "online");
    await send("elsewhere", "1");
    for (const n of [3, 9, 5]) {
      await send("site/north/pump", `{"motor": {"bar": ${n}.50, "on": true}, "serial": 18446744073709551617}`);
      await send("site/south/level", `${n}0`);
    }
    await steps.seeValue(page, "site/south/level", "50");
    assert.deepEqual(await names(), ["site", "north", "pump", "status", "south", "level"]);
    assert.match(await row("level").locator(".rate").innerText(), /^[\d.]+\/(s|min)$/);

    await select("level");
    await control("Chart value").click();
    await select("pump");
    assert.match(await text("#payload code"), /^\{\n {2}"motor": \{\n {4}"bar": 5\.50,.*18446744073709551617\n\}$/s);
    assert.match(await text("#facts"), /Device\s+pump.*Messages\s+3/s);
    const [shown, hover, exact] = await page.locator("#facts time").evaluate((time) => [time.textContent, time.title, time.dateTime]);
    assert(shown.endsWith(new Date(exact).toLocaleTimeString("en-GB", { timeZone: "Asia/Kolkata" })), shown);
    assert.equal(hover, exact.replace("T", " ").replace("Z", " UTC"));
    await control("Chart motor.bar").click();
    await send("site/north/pump", '{"motor": {"bar": 1e0}}');
    await shows("#topic-charts", /Latest 50, minimum 30, maximum 90, of 3 values.*Latest 1e0, minimum 1e0, maximum 9.50, of 4 values/s);
    assert.equal((await page.locator("polyline").last().getAttribute("points")).split(" ").length, 4);
    await inspect("live");
    await control("Remove the chart of value").click();
    assert.equal(await page.locator("#topic-charts figure").count(), 1);

    for (const [words, expected] of [["SOUTH/", ["site", "south", "level"]], ["online", ["site", "north", "status"]], ["(", []]]) {
      await search(words);
      assert.deepEqual(await names(), expected);
    }
    await search("");
    await control("Pause").click();
    await send("site/south/level", "paused");
    await shows("#tree-totals", /1 message not shown because of a pause/);
    assert.match(await row("level").innerText(), /50/);
    await control("Resume").click();
    await send("site/south/level", "resumed");
    await steps.seeValue(page, "site/south/level", "resumed");
    await (await connect("valve", "0123456789abcdef".repeat(8)))("site/south/level", "long client ID");
    await steps.seeValue(page, "site/south/level", "long client ID");
    await select("level");
    assert((await page.locator("#facts dd", { hasText: "0123456789abcdef" }).boundingBox()).height < 100);
    await inspect("live-long-client");
    await select("south");
    await follow("Only this branch");
    assert.equal(await page.getByLabel("Topic filter").inputValue(), "site/south/#");
    await open("/messages?filter=a/%23/b");
    await shows("#omissions", /not valid/);
    await shows("#tree-state", /^Not following$/);
    // The request for the retained messages fails too.
    await until(() => errors.length > 0);
    assert.match(errors.pop(), /status of 400/);
  },

  async updates() {
    const send = await followAsPump("#");
    let count = 0;
    // Changes a value, inserts a row above all others, and waits until the page shows both.
    const update = async () => {
      await send("m/level", `reading ${++count}`);
      await send(`a${99 - count}`, "new");
      await row(`a${99 - count}`).waitFor();
    };
    await send("z/closed/leaf", "1");
    await update();
    await page.getByLabel("Search topics and values").focus();
    for (const key of ["Tab", "Tab", "Tab"]) await page.keyboard.press(key);
    const walk = { End: "leaf", ArrowLeft: "closed", Home: "a98", ArrowDown: "m", ArrowRight: "level", Enter: "level" };
    for (const [key, expected] of Object.entries(walk)) {
      await page.keyboard.press(key);
      assert.equal(await focused(), expected, key);
      if (key === "ArrowLeft") await page.keyboard.press(key);
    }
    await update();
    assert.equal(await focused(), "level");
    assert.deepEqual(await names(), ["a97", "a98", "m", "level", "z", "closed"]);
    assert.equal(await text("#payload code"), "reading 2");

    for (const selector of ["#payload code", "[aria-selected=true] .value"]) {
      await page.locator(selector).selectText();
      const before = await page.evaluate(() => getSelection().toString());
      await update();
      assert.match(before, /^reading/);
      assert.equal(await page.evaluate(() => getSelection().toString()), before);
    }
    await control("Publish here").click();
    await page.keyboard.type("half");
    await update();
    await page.keyboard.type(" typed");
    assert.deepEqual(await page.$eval("#publish", ({ elements }) => [elements.topic.value, elements.payload.value]), ["m/level", "half typed"]);

    // The button stays pressed while a new row arrives and the page's timer fires.
    await row("closed").locator(".name").hover();
    await page.mouse.down();
    await page.evaluate(() => void (window.arrival = new Promise((resolve) => window.source.addEventListener("published", resolve))));
    await send("a0", "new");
    await page.evaluate(() => window.arrival.then(() => new Promise((resolve) => setTimeout(resolve, 1_000))));
    await page.mouse.up();
    assert.equal(await text("#selected-topic"), "z/closed");
    await row("leaf").waitFor();
    await row("z").click({ position: { x: 14, y: 14 } });
    assert.deepEqual([await row("closed").count(), await text("#selected-topic")], [0, "z/closed"]);
  },

  async text() {
    const send = await followAsPump("#");
    const cases = [
      [MARKUP, MARKUP, MARKUP, MARKUP],
      ["rtl\u202etxt", "a\u200fb\u202ec", "rtl\\u{202e}txt", "a\\u{200f}b\\u{202e}c"],
      ["__proto__", '{"__proto__":1}', "__proto__", '{\n  "__proto__": 1\n}'],
      ["controls\x01\n", "\x1b[31m\0", "controls\\u{1}\\u{a}", "1b 5b 33 31 6d 00"],
      ["binary", Buffer.from([0, 255]), "binary", "00 ff"],
      ["/gap//end", "lines\n\ttabs", "end", "lines\n\ttabs"],
      [`${"d/".repeat(17)}deep`, "deep", "d/d/deep", "deep"],
    ];
    for (const [topic, payload] of cases) await send(topic, payload, { retain: true });
    const check = async (name) => {
      for (const [, , level, payload] of cases) {
        await select(level);
        assert.equal(await page.locator("#payload code").textContent(), payload);
      }
      assert.deepEqual((await names()).slice(0, 4), ["(empty)", "gap", "(empty)", "end"]);
      await select("large");
      await shows("#payload-note", name === "live" ? /first 16,384 bytes/ : /first 65,536 bytes/);
      assert.match(await text("#payload code"), /^€+$/);
      await select(MARKUP);
      await inspect(`text-${name}`);
    };
    await send("large", "€".repeat(80_000), { retain: true });
    await check("live");
    await select(cases[3][2]);
    assert(await control("Publish here").isDisabled());
    await steps.browseRetained(page);
    await check("retained");
    await follow("Delete all that match the filter");
    await inspect("text-dry-run");
    await follow(MARKUP);
    assert.equal(await text(".payload"), MARKUP);
    await inspect("text-message");
    await steps.browseRetained(page);
    for (const level of ["(empty)", MARKUP, cases[3][2]]) await steps.deleteSubtree(page, level, 1);
    assert.equal(retainedTopics().length, cases.length - 2);
  },

  async commands() {
    revoqctl("setting set message_access allow");
    const nextCommand = await startResponder("valve", "5");
    await startResponder("meter", "3");
    await open("/devices/default/meter");
    assert.equal(await steps.sendCommand(page, { payload: "read" }), "done read");
    await open("/devices/default/valve");
    assert.equal(await steps.sendCommand(page, { payload: `open\n${MARKUP}` }), `done open\n${MARKUP}`);
    assert.equal((await nextCommand()).payload, `open\n${MARKUP}`);
    assert.match(await text("#outcome"), /command\/reply.*text\/plain.*status=200/s);
    await inspect("command");

    await page.getByText("Response topic, expiry").click();
    const properties = { response_topic: "answers", expiry_s: "600", content_type: "text/x", user_properties: "a=b=c" };
    for (const [name, value] of Object.entries(properties)) await page.locator(`[name=${name}]`).fill(value);
    assert.match(await steps.submitMessage(page, { payload: "large" }), /ff ff.*hexadecimal.*first 65,536 bytes.*answers/s);
    const { ResponseTopic, ContentType, UserProperty, MessageExpiryInterval } = await nextCommand();
    assert.deepEqual([ResponseTopic, ContentType, UserProperty, MessageExpiryInterval <= 600], ["answers", "text/x", [["a", "b=c"]], true]);
    assert.match(await steps.submitMessage(page, { payload: "ignore", wait: "2 seconds" }), /no reply arrived in time/);

    await open("/devices/default/meter");
    await follow("Follow messages");
    await shows("#tree-state", /Following/);
    await steps.submitMessage(page, { payload: "again", wait: "1 minute" });
    await steps.seeValue(page, "devices/meter/command/reply", "done again");
    await inspect("device-messages");

    assert.match(await steps.publish(page, { topic: "config", payload: "1", retain: true }), /no subscribers.*is retained/);
    await until(() => retainedTopics().includes("config"));
    const { client } = await connect("backend");
    const received = [];
    await client.on("message", (_, payload) => received.push(payload.toString("hex"))).subscribeAsync("raw", { qos: 1 });
    await page.getByLabel("Format").selectOption("hex");
    assert.match(await steps.submitMessage(page, { topic: "raw", payload: "0g" }), /Nothing was published/);
    assert.match(errors.pop(), /status of 400/);
    await page.locator("[name=payload]").fill("00 ff");
    await page.locator("[name=topic]").focus();
    for (let n = 0; n < 3; n++) {
      await page.keyboard.down("Enter");
      await shows("#outcome", /A subscriber is connected/);
    }
    await page.keyboard.up("Enter");
    await steps.submitMessage(page, { payload: "01" });
    await until(() => received.includes("01"));
    assert.deepEqual(received, ["00ff", "01"]);

    await client.subscribeAsync(Array.from({ length: 10 }, (_, n) => `orders/${n}`));
    await open("/publish?device=backend");
    assert.match(await text("#subscriptions"), /Only the first 10 of its topic filters/);
    assert.equal(await page.locator("#suggested option").count(), 10);
  },

  async retained() {
    const send = await connect("pump");
    const topics = ["site", "site/north/level", "site/north/status", "site/northern", "site/south/level"];
    for (const topic of topics) await send(topic, `secret of ${topic}`, { retain: true });
    revoqctl("tenant create acme");
    revoqctl("setting set message_access allow --tenant acme");
    await open("/messages?tenant=acme");
    await steps.submitMessage(page, { topic: "site/north/level", payload: "other", retain: true });
    await until(() => retainedTopics(" --tenant acme").length === 1);
    await open("/");
    await steps.browseRetained(page, "a/#/b");
    assert.match(await text(".problem"), /not valid/);
    revoqctl("setting set message_access allow");
    await steps.browseRetained(page);
    await steps.seeValue(page, "site/north/status", "secret of site/north/status");
    await select("status");
    await inspect("retained");

    await select("north");
    await control("Delete retained").focus();
    await Promise.all([page.waitForEvent("load"), page.keyboard.down("Enter")]);
    for (let n = 0; n < 5; n++) await page.keyboard.down("Enter");
    await page.keyboard.up("Enter");
    assert.equal(await text("h1"), "Delete retained messages of tenant default?");
    assert.deepEqual(await page.locator("[data-head=Topic]").allInnerTexts(), topics.slice(1, 3));
    await inspect("dry-run");
    assert.deepEqual(retainedTopics(), topics);
    await follow("Cancel");
    await steps.deleteSubtree(page, "north", 2);
    assert.deepEqual(retainedTopics(), ["site", "site/northern", "site/south/level"]);
    assert.deepEqual(retainedTopics(" --tenant acme"), ["site/north/level"]);

    const plain = await page.context().browser().newPage({ storageState: await page.context().storageState(), javaScriptEnabled: false });
    await plain.goto(page.url());
    for (const name of ["site", "Delete", "Delete 1 retained message"]) await steps.navigate(plain, steps.control(plain, name));
    assert.deepEqual(retainedTopics(), ["site/northern", "site/south/level"]);

    revoqctl("setting set message_access refuse");
    for (const address of ["/retained/topics?tenant=default", "/retained/delete?tenant=default&filter=%23", "/retained/message?tenant=default&topic=site/northern", "/retained"]) {
      const body = await (await open(address)).text();
      assert(body.includes("site/northern") && !body.includes("secret"), address);
    }
    assert.match(await text(".warning"), /Payloads are hidden/);
    await steps.seeValue(page, "site/northern", "(withheld)");
  },

  async access() {
    const send = await followAsPump("#");
    await send("state", "1", { retain: true });
    revoqctl("setting set message_access refuse --tenant default");
    await shows("#omissions", /disabled by this tenant's own value/);
    assert.match(await steps.submitMessage(page, { topic: "a", payload: "1" }), /disabled by this tenant's own value/);
    assert.match(errors.pop(), /status of 4/);
    await inspect("withdrawn");
    await page.reload();
    assert.match(await text(".warning"), /disabled by this tenant's own value/);
    revoqctl("setting set message_access allow --tenant default");

    await signInAs("mia", "--role messenger --tenant default");
    await steps.followFilter(page, "#");
    await select("state");
    assert.equal(await control("Delete retained").count(), 0);
    assert.match(await steps.submitMessage(page, { topic: "a", payload: "1" }), /^Published to a/);
    await signInAs("audrey", "--role auditor");
    for (const address of ["/publish?device=pump", "/messages"]) {
      await open(address);
      assert.match(await text(".warning"), /requires the role messenger/);
    }
    await inspect("auditor");
    const post = (address, form) => page.request.post(new URL(address, page.url()).href, { form, headers: { origin: new URL(page.url()).origin } });
    assert.equal((await post("/publish", { tenant: "default", topic: "a" })).status(), 403);
    assert.equal((await post("/retained/delete?tenant=default&filter=%23")).status(), 403);
    assert.match(await (await open("/live/messages?tenant=default")).text(), /^event: last\ndata: .*messenger/);
  },

  async flood() {
    const send = await followAsPump("#");
    await publishMany(send, { qos: 0 });
    await shows("#omissions", /Skipped [\d,]+ messages over the rate limit/);
    await until(async () => (await send("alarm", "after the flood"), (await row("alarm").count()) > 0));
    await inspect("flood");

    await control("Clear").click();
    await inject("large", 10_000, 16_384);
    await inject("small", TOPICS, 8);
    await shows("#omissions", /tree is full, and omits 60,\d{3} messages.*start of some payloads/s);
    await checkBounds();
    await search("/");
    await shows("#topics", /more not shown. Search, or close a branch/);
    await checkBounds();
    await search("large/49/8999");
    await select("8999");
    assert.match(await text("#payload-note"), /Only the start/);
    await inspect("flood-full");
  },

  async largeTree() {
    const send = await connect("pump");
    await publishMany(send, { retain: true });
    await send("other", "1", { retain: true });
    revoqctl("setting set message_access allow");
    await steps.followFilter(page, "#");
    await shows("#omissions", /There are more retained messages/);
    await steps.browseRetained(page);
    assert.match(await text("#explorer"), /49,999 topics.*There are more retained messages.*49,899 more not shown/s);
    await checkBounds();
    await inspect("large-tree");
    await page.getByText("Show more").click();
    assert.match(await text("#topics"), /49,799 more not shown/);
    await search("meters/12345");
    await steps.seeValue(page, "meters/12345", "12345 W");
    for (const _ of [2, 3]) {
      await follow("Show the next retained messages");
      await page.getByText("Loading …").waitFor({ state: "hidden" });
    }
    assert.match(await text("#omissions"), /^This part omits the earlier[^\n]*$/);
    await row("other").waitFor();
    await steps.deleteSubtree(page, "meters", TOPICS);
    assert.deepEqual(retainedTopics(), ["other"]);
  },
};

(async () => {
  const browser = await launch();
  try {
    const context = await browser.newContext({ timezoneId: "Asia/Kolkata" });
    context.setDefaultTimeout(120_000);
    await context.addInitScript(() => {
      window.EventSource = new Proxy(EventSource, { construct: (Source, given) => (window.source = new Source(...given)) });
    });
    page = await context.newPage();
    // These include violations of the content security policy.
    page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
    page.on("pageerror", (error) => errors.push(error.message));
    await signIn();
    await scenarios[scenario]();
    assert.deepEqual(errors, []);
  } catch (error) {
    console.error(error, errors, page.url(), (await text("body")).slice(0, 1_500));
    process.exitCode = 1;
  } finally {
    cleanups.forEach((cleanup) => cleanup());
    await browser.close();
  }
})();
