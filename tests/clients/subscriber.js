// A persistent subscriber on mqtt.js that leaves reconnecting to the library. Prints each topic and payload.
//
// usage: subscriber.js URL FILTER [the options of client.js]

'use strict';

const mqtt = require('mqtt');
const { values, url, rest, tls } = require('./client.js');

const client = mqtt.connect(url, {
  protocolVersion: Number(values.version),
  clientId: values.id,
  clean: false,
  properties: { sessionExpiryInterval: 3600 },
  ...tls,
  wsOptions: tls,
});
client.on('connect', () => client.subscribe(rest[0], { qos: 1 }));
client.on('message', (topic, payload) => console.log(`${topic} ${payload}`));
