"use strict";
// Starts Chromium and checks pages, for the tests of the console.

const { execFileSync } = require("node:child_process");
const { existsSync, mkdtempSync, readFileSync, rmSync } = require("node:fs");
const { tmpdir } = require("node:os");
const { delimiter, join } = require("node:path");
const { chromium } = require("playwright-core");

// Background services would contact hosts that a test machine may not reach.
const QUIET = ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
// The headless shell has the same engine, and needs less CPU time.
const PROGRAMS = ["chromium-headless-shell", "chromium", "chromium-browser"];
const AXE = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");

function launch(...flags) {
  const scratch = mkdtempSync(join(tmpdir(), "revoq-chromium-"));
  process.on("exit", () => rmSync(scratch, { recursive: true }));
  const env = { ...process.env, LD_PRELOAD: join(scratch, "no-netlink.so") };
  execFileSync("cc", ["-shared", "-fPIC", "-o", env.LD_PRELOAD, join(__dirname, "no-netlink.c")]);
  const candidates = PROGRAMS.flatMap((name) => process.env.PATH.split(delimiter).map((directory) => join(directory, name)));
  const executablePath = candidates.find((path) => existsSync(path));
  return chromium.launch({ executablePath, args: [...QUIET, "--disable-gpu", ...flags], env });
}

// Returns the accessibility and layout faults of the current page.
async function faults(page) {
  // The content security policy rejects injected scripts, but does not apply to the debugger.
  const session = await page.context().newCDPSession(page);
  const expression = `${AXE}; axe.run({ resultTypes: ["violations"] })
    .then((found) => found.violations.map((one) => one.id + ": " + one.nodes[0].html))`;
  const found = await session.send("Runtime.evaluate", { expression, awaitPromise: true, returnByValue: true });
  await session.detach();
  const isTooWide = await page.evaluate(() => document.documentElement.scrollWidth > innerWidth);
  return [...found.result.value, ...(isTooWide ? ["wider than the screen"] : [])];
}

module.exports = { faults, launch };
