"use strict";
// Steps on the console's message pages, for any test whose Playwright page is signed in. They keep the page's tenant.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");

const TIMEOUT = 60_000;

const control = (within, name) => within.getByRole("link", { name, exact: true }).or(within.getByRole("button", { name, exact: true })).first();
const navigate = (page, target) => Promise.all([page.waitForEvent("load"), target.click()]);

async function until(condition) {
  for (const end = Date.now() + TIMEOUT; !(await condition()); await sleep(100)) assert(Date.now() < end, `timeout: ${condition}`);
}

async function openPage(page, name) {
  for (const link of ["Messages", name]) await navigate(page, control(page.locator("nav"), link));
}

// The row of the tree for one topic level.
const topicRow = (page, name) => page.getByRole("treeitem").filter({ has: page.locator(".name").getByText(name, { exact: true }) }).first();

// Allows `message_access` for the page's tenant, from the page of live messages. This needs a cluster administrator.
async function enableMessageAccess(page) {
  await openPage(page, "Live");
  await navigate(page, control(page, "Enable message access"));
  assert.match(await page.locator("#scope").innerText(), /applies to tenant \S+ only/);
  await navigate(page, control(page, "Apply"));
}

// Returns once every broker node forwards the messages of the filter.
async function followFilter(page, filter) {
  await openPage(page, "Live");
  await page.getByLabel("Topic filter").fill(filter);
  await navigate(page, control(page, "Follow"));
  await page.locator("#tree-state").getByText("Following", { exact: true }).waitFor();
}

// Waits until the row of a topic's last level shows a value.
const seeValue = (page, topic, value) => topicRow(page, topic.split("/").at(-1)).locator(".value").getByText(value).waitFor();

// Submits the form of the current page, and returns the outcome as text. `wait` is a choice such as "10 seconds".
async function submitMessage(page, { topic, payload, retain = false, wait }) {
  const form = page.locator("#publish");
  if (topic !== undefined) await form.locator("[name=topic]").fill(topic);
  await form.locator("[name=payload]").fill(payload);
  await form.getByLabel("Retain").setChecked(retain);
  if (wait) await form.locator("[name=wait_ms]").selectOption({ label: wait });
  await form.getByRole("button").click();
  await until(async () => !/^(Publishing|Waiting for a reply) …$/.test(await page.locator("#outcome").innerText()));
  return page.locator("#outcome").innerText();
}

async function publish(page, message) {
  await openPage(page, "Live");
  return submitMessage(page, message);
}

// Starts on a device's page, and returns the payload of the reply. The topic defaults to the device's subscription.
async function sendCommand(page, { topic, payload }) {
  await navigate(page, control(page, "Send a command"));
  assert.match(await submitMessage(page, { topic, payload, wait: "1 minute" }), /A reply arrived/);
  return page.locator("#outcome .payload").innerText();
}

// Returns once the tree has loaded.
async function browseRetained(page, filter = "#") {
  await openPage(page, "Retained");
  await page.getByLabel("Topic filter").fill(filter);
  await navigate(page, control(page.locator("main form:has([name=filter])"), "Show"));
  await page.getByText("Loading …").waitFor({ state: "hidden" });
}

// Deletes the visible branch `name` of the retained tree, and checks that the dry run and the result have `count` messages.
async function deleteSubtree(page, name, count) {
  const messages = `${count.toLocaleString("en-US")} retained message${count === 1 ? "" : "s"}`;
  await topicRow(page, name).locator(".name").click();
  await navigate(page, control(page, "Delete retained"));
  assert.match(await page.locator("#effect").innerText(), new RegExp(`^Dry run: ${messages} `));
  await navigate(page, control(page, `Delete ${messages}`));
  assert.equal(await page.locator("#deleted").innerText(), `Deleted ${messages}.`);
}

module.exports = {
  ...{ browseRetained, deleteSubtree, enableMessageAccess, followFilter, publish, seeValue, sendCommand },
  ...{ control, navigate, openPage, submitMessage, topicRow, until },
};
