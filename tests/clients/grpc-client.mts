// Uses the gRPC API through generated TypeScript, without naming a tenant.
//   grpc-client.mts import AUTHORITY REVOKED ACTIVE…   imports certificates, the first of them as revoked
//   grpc-client.mts command                            lists the sessions one by one, and publishes to each device
import { readFileSync } from "node:fs";

import { createClient } from "@connectrpc/connect";
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node";
import { parse } from "smol-toml";

import { Authorities, Sessions, Settings } from "./revoq/v1/admin_pb.js";
import { Bulk } from "./revoq/v1/bulk_pb.js";
import { Publishing } from "./revoq/v1/publishing_pb.js";
import { State } from "./revoq/v1/types_pb.js";

type Bundle = { endpoints: string[]; authority: string; certificate: string; key: string };

const bundle = parse(readFileSync(process.env.REVOQ_CONTEXT!, "utf8")) as Bundle;
const baseUrl = `https://${bundle.endpoints[0]}`;
const tls = { ca: bundle.authority, cert: bundle.certificate, key: bundle.key, servername: "control-plane.revoq" };
const sessionManager = new Http2SessionManager(baseUrl, {}, tls);
const transport = createGrpcTransport({ baseUrl, sessionManager });
const [step, authority, revoked, ...active] = process.argv.slice(2);

if (step === "import") {
  await createClient(Authorities, transport).trust({ name: "plant", certificate: readFileSync(authority) });
  await createClient(Settings, transport).set({ key: "message_access", value: "allow" });
  const entries = [
    { certificate: readFileSync(revoked), state: State.REVOKED },
    ...active.map((file) => ({ certificate: readFileSync(file) })),
  ];
  console.log("imported", (await createClient(Bulk, transport).import({ entries })).imported.length);
} else {
  let pageToken = "";
  do {
    const page = await createClient(Sessions, transport).list({ limit: 1, pageToken });
    for (const { device } of page.sessions) {
      const payload = new TextEncoder().encode("open");
      await createClient(Publishing, transport).publish({ topic: `devices/${device}/command`, payload, qos: 1 });
    }
    console.log(`${page.sessions.length} of ${page.total}`);
    pageToken = page.nextPageToken;
  } while (pageToken);
}
sessionManager.abort();
