// Connects from a page in Chromium with mqtt.js, and prints `connected`, or `failed` and the reason.
//
// usage: browser.js URL USERNAME PASSWORD

'use strict';

const { join } = require('node:path');
const { launch } = require('./chromium.js');

const [url, username, password] = process.argv.slice(2);

async function main() {
  const browser = await launch('--ignore-certificate-errors');
  try {
    const page = await browser.newPage();
    page.on('console', (message) => console.error(message.text()));
    await page.addScriptTag({ path: join(process.env.NODE_PATH, 'mqtt/dist/mqtt.min.js') });
    const connect = ([url, username, password]) =>
      new Promise((resolve) => {
        const client = window.mqtt.connect(url, { username, password, reconnectPeriod: 0 });
        client.on('connect', () => resolve('connected'));
        client.on('error', (error) => resolve(`failed: ${error.message}`));
        client.on('close', () => resolve('failed: closed'));
      });
    console.log(await page.evaluate(connect, [url, username, password]));
  } finally {
    await browser.close();
  }
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
