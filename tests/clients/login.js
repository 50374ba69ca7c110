// Connects over WebSocket once with each password, from a local address, and prints the reason code of each CONNACK.
// Each request carries forged forwarding headers and a large cookie.
//
// usage: login.js URL [the options of client.js] LOCAL_ADDRESS USERNAME PASSWORD...

'use strict';

const { rest, connect } = require('./client.js');

const [localAddress, username, ...passwords] = rest;
const headers = { 'X-Forwarded-For': '192.0.2.66', Forwarded: 'for=192.0.2.66', Cookie: `a=${'x'.repeat(8_000)}` };

async function main() {
  for (const password of passwords) {
    const wsOptions = { localAddress, headers, rejectUnauthorized: false };
    const accepted = (client) => client.endAsync().then(() => 0);
    console.log(await connect('login', { username, password, wsOptions }).then(accepted, (error) => error.code ?? error.message));
  }
}

main();
