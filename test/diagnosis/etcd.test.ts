import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { Input } from "../../client/cli/base/input.ts";
import { EtcdGateway } from "../../client/cli/transfer/etcd/gateway.ts";
import { startShell } from "../client/input/shell.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { blocksOf } from "../support/pages.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { certificate } from "./certificates.ts";

const skip = spawnSync("etcd", ["--version"]).error !== undefined && "needs `etcd`";

const issuer = await certificate("authority", { isAuthority: true });
const other = await certificate("other", { isAuthority: true });
const certificates = {
  issuer,
  other,
  good: await certificate("good", { issuer }),
  expired: await certificate("expired", { issuer, days: [-2, -1] }),
  early: await certificate("early", { issuer, days: [1, 2] }),
  server: await certificate("server", { issuer, usage: "serverAuth" }),
  stranger: await certificate("stranger", { issuer: other }),
};

const onlyForServers = /certificate of etcd itself.*lacks the usage clientAuth/;

/** Writes all certificates to a folder. Returns a function that connects to an etcd with them. */
async function storeCertificates(folder: string) {
  for (const [name, { cert, key }] of Object.entries(certificates)) {
    await writeFile(join(folder, `${name}.crt`), cert);
    await writeFile(join(folder, `${name}.key`), key);
  }
  return (fromEtcd: string, ca?: string, cert?: string, key = cert) => {
    const file = (name?: string, end = "crt") => name && join(folder, `${name}.${end}`);
    const options = { fromEtcd, etcdCa: file(ca), etcdCert: file(cert), etcdKey: file(key, "key") };
    return new EtcdGateway(new Input([], options), new AbortController().signal);
  };
}

test("import blames etcd's own certificate only if it is the cause", async (context) => {
  const connect = await storeCertificates(await temporaryDirectory(context));
  /** Returns whether the certificate is blamed for the last answer. Null stands for a success. */
  const blames = async (own: "good" | "server", cert: string | undefined, ...said: unknown[]) => {
    const answers = [...said];
    const server = createServer(certificates[own], (_, response) => {
      const message = answers.shift();
      response.statusCode = message === null ? 200 : 503;
      response.end(JSON.stringify(message === null ? { header: {} } : { code: 14, message }));
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    const gateway = connect(`127.0.0.1:${(server.address() as AddressInfo).port}`, "issuer", cert);
    let outcome = "";
    while (answers.length > 0 && outcome === "") {
      outcome = await gateway.call("kv/range", {}).then(() => "", String);
    }
    gateway.close();
    server.close();
    assert.match(outcome, /has answered 503/);
    assert.doesNotMatch(outcome, /--etcd-user/);
    if (own === "good") {
      assert.match(outcome, /may refuse its own gateway/);
    }
    return onlyForServers.test(outcome);
  };
  const broken = "write tcp 127.0.0.1:1->127.0.0.1:2: write: broken pipe";
  const failed = (text: string): string => `connection error: desc = "${text}"`;
  for (const said of [
    failed(`transport: failed to write client preface: ${broken}`),
    failed(`transport: failed to write initial settings frame: ${broken}`),
    failed("transport: authentication handshake failed: remote error: tls: bad certificate"),
    failed("error reading server preface: remote error: tls: bad certificate"),
    failed("transport: authentication handshake failed: client certificate authentication failed"),
    broken,
    "connection closed",
    "transport is closing",
  ]) {
    assert.equal(await blames("server", "good", said), true, said);
    assert.equal(await blames("good", "good", said), false, said);
  }
  assert.equal(await blames("server", undefined, broken), false);
  assert.equal(await blames("server", "good", null, broken), false);
  assert.equal(await blames("server", "good", "etcdserver: no leader"), false);
  const refused = failed("transport: Error while dialing dial tcp: connection refused");
  assert.equal(await blames("server", "good", refused), false);
});

test("import names the cause if a real etcd refuses its own gateway", { skip }, async (context) => {
  const folder = await temporaryDirectory(context);
  const connect = await storeCertificates(folder);
  const port = await freePorts(2);
  const flags = [
    `--listen-client-urls=https://127.0.0.1:${port}`,
    `--advertise-client-urls=https://127.0.0.1:${port}`,
    `--listen-peer-urls=http://127.0.0.1:${port + 1}`,
    ..."--cert-file=server.crt --key-file=server.key --trusted-ca-file=issuer.crt".split(" "),
    "--client-cert-auth",
  ];
  const child = spawn("etcd", flags, { cwd: folder, stdio: "ignore" });
  const gateway = connect(`127.0.0.1:${port}`, "issuer", "good");
  try {
    const answer = await eventually("etcd answers", limits.settleMs, async () => {
      const outcome = await gateway.call("kv/range", { key: btoa("a") }).then(() => "ok", String);
      return outcome.includes("cannot be reached") ? null : outcome;
    });
    assert.match(answer, onlyForServers);
  } finally {
    gateway.close();
    child.kill("SIGKILL");
    await once(child, "exit");
  }
});

test("With a real etcd,", { skip }, async (context) => {
  const [url = ""] = (await startCluster(context, { nodes: 1 })).urls;
  const { folder, run } = await startShell(context, url);
  const connect = await storeCertificates(folder);
  const port = await freePorts(5);
  const [secure, plain, peer] = [0, 1, 2].map((at) => `127.0.0.1:${port + at}`);
  const flags = [
    `--listen-client-urls=https://${secure},http://${plain}`,
    `--advertise-client-urls=http://${plain}`,
    `--listen-peer-urls=http://${peer}`,
    ..."--cert-file=good.crt --key-file=good.key --trusted-ca-file=issuer.crt".split(" "),
    "--client-cert-auth",
  ];
  const child = spawn("etcd", flags, { cwd: folder, stdio: "ignore" });
  context.after(() => child.kill("SIGKILL"));
  const call = async (...settings: Parameters<typeof connect>) => {
    const gateway = connect(...settings);
    await gateway
      .call("kv/put", { key: btoa("a"), value: btoa("1") })
      .finally(() => gateway.close());
  };
  await eventually("etcd serves", limits.settleMs, () => call(`${secure}`, "issuer", "good"));

  await context.test("import names each fault of TLS", async () => {
    const cases: [RegExp, ...Parameters<typeof call>][] = [
      [/expects TLS/, `${secure}`],
      [/not speak TLS|port has no TLS/, `${plain}`, "issuer"],
      [/unknown authority.*--etcd-ca/, `https://${secure}`],
      [/unknown authority.*--etcd-ca/, `${secure}`, "other", "good"],
      [/for another name/, `localhost:${port}`, "issuer", "good"],
      [/requires a client certificate.*--etcd-cert/, `${secure}`, "issuer"],
      [/key does not belong/, `${secure}`, "issuer", "good", "other"],
      [/refused the client certificate.*authority/, `${secure}`, "issuer", "stranger"],
      [/--etcd-cert has expired on/, `${secure}`, "issuer", "expired"],
      [/--etcd-cert is not valid before/, `${secure}`, "issuer", "early"],
      [/--etcd-cert lacks the usage clientAuth/, `${secure}`, "issuer", "server"],
      [/connection was refused/, `127.0.0.1:${port + 3}`],
    ];
    for (const [message, ...settings] of cases) {
      await assert.rejects(call(...settings), { message });
    }
  });

  await context.test("the manual's steps for a snapshot lead to its keys", async () => {
    await run(`etcdctl --endpoints ${plain} snapshot save snapshot.db`);
    const steps = blocksOf("docs/etcd.md", "sh").find((block) => block.includes("snapshot.db"));
    const [restore, start, load] = steps
      .replaceAll("\\\n", "")
      .split("\n")
      .map((line) => line.replaceAll("23790", `${port + 3}`).replace("23800", `${port + 4}`));
    const ready = `for i in $(seq 99); do etcdctl --endpoints 127.0.0.1:${port + 3} get a && break; done`;
    const script = [
      'command -v etcdutl || etcdutl() { etcdctl "$@"; }',
      `${restore} >&2`,
      start,
      "trap 'kill -9 $!' EXIT",
      ready,
      `${load} && flotilla get a -o json`,
    ];
    const ended = await run(script.join("\n"));
    assert.match(ended.stdout, /{"key":"a","value":"1"/, ended.stderr);
  });
});
