"use strict";
// Uses the web console as people do, in Chromium. `node console.js WHAT LINK ARGUMENT…` prints what it saw as JSON.

const { execFile } = require("node:child_process");
const { faults, launch } = require("./chromium.js");

const TIMEOUT = 60_000;

const [what, link, ...given] = process.argv.slice(2);
const complaints = [];

async function signedIn(browser) {
  const context = await browser.newContext({ acceptDownloads: true });
  context.setDefaultTimeout(TIMEOUT);
  const page = await context.newPage();
  // Violations of the Content-Security-Policy are among them.
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(error.message));
  await page.goto(link);
  await page.waitForFunction(() => location.pathname === "/" || document.querySelector("main .problem"));
  return page;
}

const text = (page, selector) => page.locator(selector).innerText();

// Presses Tab until a link or button of this text has the focus.
async function tabTo(page, name) {
  for (let presses = 0; presses < 60; presses++) {
    await page.keyboard.press("Tab");
    if ((await page.evaluate(() => document.activeElement?.innerText)) === name) return;
  }
  throw new Error(`the keyboard does not reach “${name}”`);
}

// Withholds the live updates, as a buffering proxy does, and returns the warning once the page has recovered.
async function staleWarning(page) {
  await page.clock.install();
  let requests = 0;
  await page.route("**/live/**", (route) => requests++ > 0 && route.continue());
  await Promise.all([page.waitForRequest("**/live/**"), page.reload()]);
  await page.clock.fastForward(15_000);
  const warning = page.locator("#interrupted");
  await warning.waitFor();
  const shown = await warning.innerText();
  await page.clock.fastForward(45_000);
  await warning.waitFor({ state: "hidden" });
  return shown;
}

const scenarios = {
  // A link works once.
  async link(browser) {
    const first = await signedIn(browser);
    const second = await signedIn(browser);
    if (complaints.length === 1 && complaints[0].includes("401")) complaints.pop();
    return { first: await text(first, "h1"), second: await text(second, ".problem") };
  },

  // Stops a device by keyboard alone, then lets a client of it try again.
  async stop(browser, [device, ...client]) {
    const page = await signedIn(browser);
    await page.keyboard.press("/");
    await page.keyboard.type(device);
    await page.keyboard.press("Enter");
    await page.waitForURL("**/devices/**");
    const before = await text(page, ".why.on");
    await tabTo(page, "Suspend this device");
    await page.keyboard.press("Enter");
    const effect = await text(page, "#effect");
    await tabTo(page, "Suspend");
    await page.keyboard.press("Enter");
    await page.waitForURL("**/fences/**");
    await page.getByText("Effective everywhere").waitFor();
    const fence = { address: page.url(), sentence: await text(page, "#fence"), rows: await page.locator("tbody tr").allInnerTexts() };
    await page.goBack();
    await page.goto(new URL(`/devices/default/${device}`, link).href);
    const stopped = await text(page, ".why:has-text('Not connected')");
    await new Promise((done) => execFile(client[0], client.slice(1), done));
    await page.getByRole("cell", { name: "refused", exact: true }).first().waitFor();
    return { before, effect, fence, stopped, cause: await text(page, ".why"), stale: await staleWarning(page) };
  },

  // Issues a certificate, and keeps what a browser would save.
  async issue(browser, [device, folder, password]) {
    const page = await signedIn(browser);
    await page.goto(new URL(`/issue?device=${encodeURIComponent(device)}`, link).href);
    if (password) {
      await page.getByText("Download a PKCS#12 file").click();
      await page.getByLabel("File password").fill(password);
    }
    await page.getByRole("button", { name: "Issue" }).click();
    const files = page.locator("#issued a[download]");
    await files.first().waitFor();
    const names = [];
    for (const file of await files.all()) {
      const [download] = await Promise.all([page.waitForEvent("download"), file.click()]);
      names.push(download.suggestedFilename());
      await download.saveAs(`${folder}/${download.suggestedFilename()}`);
    }
    await page.reload();
    return { names, afterReload: await page.locator("a[download]").count() };
  },

  // Sets `client_certificate`, and says who was to be cut.
  async require(browser, [value]) {
    const page = await signedIn(browser);
    await page.goto(new URL("/credentials", link).href);
    await page.getByRole("link", { name: value, exact: true }).click();
    const effect = await text(page, "#effect");
    const clients = await page.locator("tbody tr td:first-child").allInnerTexts();
    await page.getByRole("button", { name: "Apply" }).click();
    await page.getByText("Effective everywhere").waitFor();
    return { effect, clients };
  },

  // Waits for a value that a client of the device sends now.
  async values(browser, [device, value, ...client]) {
    const page = await signedIn(browser);
    await page.goto(new URL(`/devices/default/${device}`, link).href);
    await page.getByRole("link", { name: "Live data" }).click();
    await page.getByText("Waiting for the next message").waitFor();
    // The page does not show when the broker nodes start to copy messages, so publish until one appears.
    let isWaiting = true;
    const shown = page.getByRole("cell", { name: value }).first().waitFor().finally(() => (isWaiting = false));
    const publish = async () => {
      while (isWaiting) {
        await new Promise((done) => execFile(client[0], client.slice(1), done));
        await new Promise((done) => setTimeout(done, 250));
      }
    };
    await Promise.all([shown, publish()]);
    return { row: await text(page, "tbody tr") };
  },

  // Takes a program's token from it, after thinking again once.
  async remove(browser, [program]) {
    const page = await signedIn(browser);
    await page.goto(new URL("/access", link).href);
    const open = page.getByRole("button", { name: `Remove ${program}` });
    await open.click();
    await page.getByRole("button", { name: "Cancel" }).click();
    const stays = await open.count();
    await open.click();
    await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
    await page.getByText("No API tokens yet").waitFor();
    return { stays };
  },

  async read(browser, paths) {
    const page = await signedIn(browser);
    const texts = [];
    for (const path of paths) {
      await page.goto(new URL(path, link).href);
      texts.push(await text(page, "main"));
    }
    return { texts };
  },

  // Checks pages in each of the views, which are given as `SCHEME:WIDTH,…`.
  async look(browser, [views, ...paths]) {
    const page = await signedIn(browser);
    const seen = [];
    for (const [colorScheme, width] of views.split(",").map((view) => view.split(":"))) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width: Number(width), height: 844 });
      for (const path of paths) {
        const answer = await page.goto(new URL(path, link).href);
        seen.push({ path, colorScheme, width, status: answer.status(), faults: await faults(page) });
      }
    }
    return { seen };
  },
};

(async () => {
  const browser = await launch();
  try {
    console.log(JSON.stringify({ ...(await scenarios[what](browser, given)), complaints }));
  } finally {
    await browser.close();
  }
})().catch((error) => {
  console.error(error.message, complaints);
  process.exitCode = 1;
});
