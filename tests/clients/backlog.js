// Subscribes with a keep-alive of 15 s, and prints `subscribed`. Prints `received N` once it has COUNT messages or its
// connection ends.
//
// usage: backlog.js URL [the options of client.js] TOPIC COUNT QOS

'use strict';

const { rest, connect } = require('./client.js');

const [topic, count, qos] = rest;

async function main() {
  const client = await connect('backlog', { keepalive: 15 });
  const finish = () => {
    console.log(`received ${client.inbox.length}`);
    process.exit(0);
  };
  client.on('message', () => client.inbox.length === Number(count) && finish());
  client.on('error', (error) => console.error(error.message));
  client.on('close', finish);
  await client.subscribeAsync(topic, { qos: Number(qos) });
  console.log('subscribed');
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
