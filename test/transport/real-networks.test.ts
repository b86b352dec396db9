import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { promisify } from "node:util";
import { Flotilla } from "../../client/index.ts";
import { NodeTransport } from "../../client/connection/transport/node-transport.ts";
import { writeCertificates } from "../../scripts/lib/certificate-folders.ts";
import type { LocalClusterOptions } from "../../scripts/lib/local-cluster.ts";
import { freePorts, startCluster, type TestCluster } from "../support/cluster.ts";
import { launcher } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import "./resolver.ts";

const resolver = `--import=${import.meta.resolve("./resolver.ts")}`;
const root = join(import.meta.dirname, "../..");
const run = promisify(execFile);

/** Starts three nodes with TLS that call each other by `name`. */
async function start(t: TestContext, name: string, listening: Partial<LocalClusterOptions>) {
  const out = await temporaryDirectory(t);
  const nodes = ["n1", "n2", "n3", "n4"];
  await writeCertificates({ out, nodes, names: ["dual.test", "slow.test"], cluster: "t", days: 1 });
  const peerBasePort = await freePorts(4);
  const started = await startCluster(t, {
    ...listening,
    shards: 1,
    certificates: out,
    peerBasePort,
    peerAddressOf: (id) => `${name}:${peerBasePort + nodes.indexOf(id)}`,
    flags: ["--http-allowed-hosts=.test"],
    nodeFlagsOf: () => [resolver],
  });
  const endpoints = started.urls.map((url) => `https://${name}:${new URL(url).port}`);
  const caFile = join(out, "ca.crt");
  const tls = { ca: await readFile(caFile, "utf8") };
  const client = new Flotilla({ endpoints, tls, timeout: limits.settleMs });
  t.after(() => client.close());
  const command = (...words: string[]) =>
    run(process.execPath, [
      resolver,
      launcher,
      ...words,
      `--endpoints=${endpoints.join()}`,
      `--ca=${caFile}`,
      `--timeout=${limits.settleMs}ms`,
    ]);
  return { ...started, client, command, tls };
}

/** Kills the leader of the data, writes through the others, and starts the node again. */
async function failOver(t: TestContext, started: TestCluster & { tls: { ca: string } }) {
  const { cluster, tls } = started;
  const transport = new NodeTransport(tls);
  t.after(() => transport.close());
  const send = async (method: "GET" | "PUT", url: string) => {
    const body = method === "PUT" ? Buffer.from("v") : null;
    const answer = await transport.send({ method, url, headers: {}, body }, t.signal);
    const text = Buffer.from(await answer.bytes()).toString();
    if (answer.status === 503 || answer.status === 504) {
      throw new Error(`not available yet: ${text}`);
    }
    assert.ok(answer.status < 300, text);
    return { text, servedBy: answer.header("flotilla-served-by") };
  };
  const write = (url: string) =>
    eventually("a write", limits.settleMs, () => send("PUT", `${url}/v1/kv/f`));
  for (const { url } of cluster.nodes) {
    await eventually("connections to both peers", limits.settleMs, async () => {
      const { text } = await send("GET", `${url}/metrics`);
      return text.match(/^flotilla_peer_up\{.*\} 1$/gm)?.length === 2 || null;
    });
  }
  const { servedBy: leader } = await write(started.urls[0] ?? "");
  assert.ok(leader !== null);
  const survivor = cluster.nodes.find(({ id }) => id !== leader) ?? assert.fail();
  const killedMs = performance.now();
  await cluster.kill(leader);
  assert.notEqual((await write(survivor.url)).servedBy, leader);
  t.diagnostic(`writes continued after ${(performance.now() - killedMs).toFixed(0)} ms`);
  await cluster.restart(leader);
  await cluster.ready(limits.settleMs);
}

for (const name of ["dual.test", "slow.test"]) {
  test(`a TLS cluster on IPv4 founds and fails over with the dual-stack name ${name}`, async (t) => {
    const started = await start(t, name, { env: { FLOTILLA_PEER_HOST: "ipv4.test" } });
    await started.client.put("k", "kept");
    await failOver(t, started);
    assert.match((await started.command("get", "k")).stdout, /^kept/);
  });
}

test("a TLS cluster on IPv6 alone founds, fails over, and adds a node", async (t) => {
  const started = await start(t, "[::1]", { host: "::1" });
  await started.client.put("k", "kept");
  await failOver(t, started);
  const added = await started.cluster.add();
  await started.cluster.ready(limits.settleMs);
  assert.match((await started.command("get", "k")).stdout, /^kept/);
  const env = { FLOTILLA_HTTP_PORT: new URL(added.url).port };
  await run(process.execPath, [join(root, "server/healthcheck.ts")], { env });
});
