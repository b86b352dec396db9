import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { readFile, rename, writeFile } from "node:fs/promises";
import { connect } from "node:http2";
import { request } from "node:https";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { Etcd3 } from "etcd3";
import { openAuthority, writeCertificates } from "../../scripts/lib/certificate-folders.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { callOnce, endOf, frameOf, openCall } from "./raw-calls.ts";

const put = frameOf("PutRequest", { key: Buffer.from("a") });

test("a connection to an etcd port does not outlive what was checked for it", async (context) => {
  const out = await temporaryDirectory(context);
  await writeCertificates({ names: [], cluster: "test", days: 1, out, nodes: ["n1"] });
  const first = "first-token-".repeat(4);
  await writeFile(join(out, "token"), first);
  const { cluster, urls } = await startCluster(context, {
    nodes: 1,
    shards: 1,
    certificates: out,
    etcdBasePorts: { default: await freePorts(1) },
    flags: [
      `--bootstrap-token-file=${out}/token`,
      "--memory-budget=512MiB",
      // This also limits a handshake, and 800 of them can take this process half a minute.
      "--body-timeout-ms=90000",
      "--request-timeout-ms=60000",
    ],
  });
  const url = (cluster.nodes[0]?.etcd["default"] ?? "").replace("127.0.0.1", "localhost");
  const ca = await readFile(join(out, "ca.crt"));
  const grant = async (...keys: string[]) => {
    const permissions = ["read", "write", "watch"];
    const grants = keys.map((key) => ({ prefix: `namespaces/default/${key}`, permissions }));
    await manage("roles/app", { grants });
  };
  const manage = async (path: string, body: object) => {
    const headers = { authorization: `Bearer ${first}`, "content-type": "application/json" };
    const sent = request(`${urls[0]}/v1/${path}`, { method: "PUT", headers, ca, agent: false });
    await json((await once(sent.end(JSON.stringify(body)), "response"))[0]);
  };
  await grant("a", "b");
  await manage("users/app", { roles: ["app"] });
  const issue = async (seconds: number, folder = out) => {
    const subject = { names: [], nodes: [], user: "app", days: seconds / 86_400 };
    const { certificate, key } = await (await openAuthority(folder, "test")).issue(subject);
    return { cert: certificate, key };
  };
  const open = (identity: object) => {
    const session = connect(url, { ca, ...identity }).on("error", () => {});
    context.after(() => session.destroy());
    return session;
  };
  const watch = async (session: ReturnType<typeof open>, key: string) => {
    const stream = openCall(session, "Watch/Watch");
    stream.write(frameOf("WatchRequest", { create_request: { key: Buffer.from(key) } }));
    const end = endOf(stream);
    assert.equal(await Promise.race([once(stream, "data").then(() => "begun"), end]), "begun");
    return { end };
  };
  /** Begins a watch with a brief certificate, or with a longer one if that expires too early. */
  const watchBriefly = async () => {
    for (let seconds = 3; ; seconds *= 2) {
      const brief = await issue(seconds);
      const session = open(brief);
      const sentAway = new Promise((resolve) => session.once("goaway", resolve));
      try {
        return { brief, sentAway, ...(await watch(session, "a")) };
      } catch (error) {
        if (Date.now() < Date.parse(new X509Certificate(brief.cert).validTo)) {
          throw error;
        }
      }
    }
  };
  const lasting = await issue(3600);
  assert.equal(await callOnce(open(lasting), "KV/Put", put), "0 OK");
  const step = (name: string, run: () => Promise<void>) =>
    context.test(name, { timeout: limits.jobMs }, run);

  await step("800 clients connect at once, although only 672 fit, and are all served", async () => {
    const credentials = {
      rootCertificate: ca,
      certChain: Buffer.from(lasting.cert),
      privateKey: Buffer.from(lasting.key),
    };
    const grpcOptions = { "grpc.use_local_subchannel_pool": 1 };
    const noRetries = { execute: (run: () => unknown) => run() } as never;
    const clients = Array.from(
      { length: 800 },
      () =>
        new Etcd3({ hosts: url, credentials, grpcOptions, faultHandling: { global: noRetries } }),
    );
    try {
      await Promise.all(clients.map((client) => client.get("a").string()));
    } finally {
      clients.forEach((client) => client.close());
    }
  });

  await step("a client is sent away when its certificate expires, until it renews it", async () => {
    const { brief, sentAway, end } = await watchBriefly();
    assert.match(await end, /^14 .*certificate has expired/);
    assert.equal(await sentAway, 0);

    const stale = open(brief);
    const sentAwayAgain = once(stale, "goaway");
    assert.equal(await callOnce(stale, "KV/Put", put), "3 etcdserver: user name is empty");
    await sentAwayAgain;
    assert.equal(await callOnce(open(lasting), "KV/Put", put), "0 OK");
  });

  await step("a stream that loses a right ends so that its other watches resume", async () => {
    const { end } = await watch(open(lasting), "b");
    await grant("a");
    assert.match(await end, /^14 .*permission denied/);
  });

  await step("a client is checked again when ca.crt is replaced", async () => {
    const other = join(out, "other");
    await writeCertificates({ names: [], cluster: "test", days: 1, out: other, nodes: [] });
    const { end } = await watch(open(lasting), "a");
    // In one step, so that the node cannot read an empty file.
    await writeFile(join(out, "next.crt"), await readFile(join(other, "ca.crt")));
    await rename(join(out, "next.crt"), join(out, "n1", "ca.crt"));
    assert.match(await end, /^14 .*authorities/);
    assert.match(await callOnce(open(lasting), "KV/Put", put), /user name is empty/);
    assert.equal(await callOnce(open(await issue(3600, other)), "KV/Put", put), "0 OK");
  });
});
