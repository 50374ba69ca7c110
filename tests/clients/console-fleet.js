"use strict";
// Starts a broker node and connects devices to it, until the parent process disconnects.
// Usage: fork with REVOQ_BROKER REPLICA NUMBER DEVICES, in a directory with the files join.token and fleet.secret.
//
// The devices cost as little CPU as possible: they use plain TCP and no keep-alive, and their JWTs create them.

const { spawn } = require("node:child_process");
const { createHmac } = require("node:crypto");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { connect, createServer } = require("node:net");
const { setTimeout: sleep } = require("node:timers/promises");
const { generate } = require("mqtt-packet");

const IN_FLIGHT = 128;
const PUBLISH_INTERVAL_MS = 200;
// The devices have their own address and these ports, so they leave the ephemeral ports to other tests.
const [FIRST_PORT, PORTS] = [10_000, 22_000];

const [program, replica] = process.argv.slice(2);
const [number, count] = process.argv.slice(4).map(Number);
const [host, secret, online] = [`127.0.60.${number + 1}`, readFileSync("fleet.secret"), []];
let attempts = 0;

function jwt(sub) {
  const parts = [{ alg: "HS256" }, { iss: "factory", aud: "mqtt", sub, exp: Math.floor(Date.now() / 1000) + 7200 }];
  const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${signed}.${createHmac("sha256", secret).update(signed).digest("base64url")}`;
}

function publish({ socket, name }, retain) {
  socket.write(generate({ cmd: "publish", topic: `meters/${name}`, payload: `{"watts": ${Date.now() % 900}}`, retain }));
}

// Retries until the device is accepted.
async function join(port, name) {
  for (; ; await sleep(1000)) {
    const socket = connect({ host, port, localAddress: host, localPort: FIRST_PORT + (attempts++ % PORTS) }).on("error", () => {});
    socket.write(generate({ cmd: "connect", clientId: name, keepalive: 0, username: "jwt", password: jwt(name) }));
    const connack = await new Promise((resolve) => socket.once("data", resolve).once("close", resolve));
    if (connack[3] === 0) return { socket, name };
    socket.destroy();
  }
}

async function startBroker() {
  const probe = createServer().listen(0, host);
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  const flags = `--name fleet-${number} --control-plane ${replica} --join-token-file join.token --worker-threads 1 --tls-names localhost`;
  const listeners = `--tcp-listen ${host}:${port} --tls-listen 127.0.0.1:0 --http-listen 127.0.0.1:0 --mesh-listen 127.0.0.1:0`;
  const broker = spawn(program, `${flags} ${listeners}`.split(" "), { stdio: ["ignore", "ignore", "inherit"] });
  broker.on("exit", () => process.exit(1));
  process.on("exit", () => broker.kill("SIGKILL")).on("disconnect", () => process.exit());
  return port;
}

(async () => {
  const port = await startBroker();
  const names = Array.from({ length: count }, (_, n) => `meter-${String(number * count + n).padStart(6, "0")}`).values();
  const joinAll = async () => {
    for (const name of names) {
      const device = await join(port, name);
      device.socket.write(generate({ cmd: "subscribe", messageId: 1, subscriptions: [{ topic: "commands/all", qos: 0 }] }));
      if (online.push(device) % 100 === 0) publish(device, true);
    }
  };
  await Promise.all(Array.from({ length: IN_FLIGHT }, joinAll));
  setInterval(() => publish(online[Math.floor(Math.random() * count)], false), PUBLISH_INTERVAL_MS);
  process.send("connected");
})();
