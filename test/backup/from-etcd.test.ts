import assert from "node:assert/strict";
import { execFile, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import { openTarget } from "../../storage/backup/open-target.ts";
import { freePorts, startCluster, type TestCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { recordsOf } from "./sample.ts";

const launcher = fileURLToPath(new URL("../../client/cli/flotilla.mjs", import.meta.url));
const base64 = (bytes: string | Uint8Array) => Buffer.from(bytes).toString("base64");
const skip = spawnSync("etcd", ["--version"]).error !== undefined && "needs `etcd`";
const leaseId = "9007199254740993";

/** Starts a real etcd with 43 keys. One has a lease, and another lease has no key. */
async function startEtcd(context: TestContext) {
  const port = await freePorts(2);
  const [url, peer] = [`http://127.0.0.1:${port}`, `http://127.0.0.1:${port + 1}`];
  const flags = [
    `--data-dir=${await temporaryDirectory(context)}/etcd`,
    `--listen-client-urls=${url}`,
    `--advertise-client-urls=${url}`,
    `--listen-peer-urls=${peer}`,
    `--initial-advertise-peer-urls=${peer}`,
    `--initial-cluster=default=${peer}`,
    "--bcrypt-cost=4",
  ];
  const child = spawn("etcd", flags, { stdio: "ignore" });
  context.after(() => child.kill("SIGKILL"));
  const call = async (method: string, body: object) => {
    const answer = await fetch(`${url}/v3/${method}`, {
      method: "POST",
      body: JSON.stringify(body),
    });
    assert.ok(answer.ok, await answer.clone().text());
    return (await answer.json()) as { header: { revision: string }; kvs: Record<string, string>[] };
  };
  const put = (key: string | Uint8Array, value: string, lease = "0") =>
    call("kv/put", { key: base64(key), value: base64(value), lease });
  await eventually("etcd serves", 120_000, () => put("twice", "first"));
  await Promise.all(Array.from({ length: 40 }, (_, at) => put(`key/${at}`, `value ${at}`)));
  await Promise.all([leaseId, "7"].map((ID) => call("lease/grant", { ID, TTL: 3600 })));
  await Promise.all([put("twice", "second"), put(Buffer.of(0), ""), put("held", "x", leaseId)]);
  return { url, call, put };
}

/** Passes requests on to etcd. Runs `action` once, before the second page. */
async function interfering(context: TestContext, url: string, action: () => Promise<unknown>) {
  let pages = 0;
  const pass = async (request: IncomingMessage, response: ServerResponse) => {
    const body = await text(request);
    if (body.includes('"limit"') && ++pages === 2) {
      await action();
    }
    const answer = await fetch(url + request.url, { method: "POST", body });
    response.writeHead(answer.status).end(await answer.text());
  };
  const server = createServer((request, response) => void pass(request, response));
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close().closeAllConnections());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

function commandFor({ urls, directory }: TestCluster) {
  const env = { ...process.env, FLOTILLA_CONTEXTS: join(directory, "contexts.json") };
  return (code: number, ...words: string[]) =>
    new Promise<string>((resolve, reject) => {
      const all = [launcher, ...words, "--endpoints", urls.join(), "--timeout", "60s"];
      execFile(process.execPath, all, { env }, (error, stdout, stderr) =>
        (error?.code ?? 0) === code ? resolve(stdout + stderr) : reject(new Error(stdout + stderr)),
      );
    });
}

/** Returns the namespaces of a backup, with their keys in the form of etcd's gateway. */
async function namespacesIn(folder: string) {
  const found: { name: string; revision: number; leases: string[]; kvs: object[] }[] = [];
  for (const record of await recordsOf(await openTarget(folder))) {
    if (record.type === "namespace") {
      found.push({ name: record.name, revision: record.revision, leases: [], kvs: [] });
    } else if (record.type === "lease") {
      found.at(-1)?.leases.push(`${record.id} ${record.ttlSeconds}`);
      found.at(-1)?.leases.sort();
    } else if (record.type === "namespace_key") {
      found.at(-1)?.kvs.push({
        key: base64(record.key),
        create_revision: String(record.createRevision),
        mod_revision: String(record.modRevision),
        version: String(record.version),
        ...(record.value.length > 0 && { value: base64(record.value) }),
        ...(record.lease !== 0n && { lease: String(record.lease) }),
      });
    }
  }
  return found;
}

test("a running etcd moves into Flotilla, and on through a backup", { skip }, async (context) => {
  const small = { nodes: 1, shards: 1, replicationFactor: 1 };
  const [first, second] = [await startCluster(context, small), await startCluster(context, small)];
  const etcd = await startEtcd(context);
  const flotilla = commandFor(first);
  const from = (address: string, code: number, ...words: string[]) =>
    flotilla(code, "import", "--from-etcd", address, ...words);
  const { header, kvs } = await etcd.call("kv/range", { key: "AA==", range_end: "AA==" });
  // A namespace opens above the revisions of its keys.
  const copy = {
    revision: Number(header.revision) + 1,
    leases: ["7 3600", `${leaseId} 3600`],
    kvs,
  };

  await context.test("a namespace gets one revision of etcd, and only once", async () => {
    const busy = await interfering(context, etcd.url, () => etcd.put("twice", "too late"));
    const said = await from(busy, 0, "--namespace", "shop");
    assert.match(said, /the copy lacks the changes after revision 45\n43 keys and 2 leases stored/);
    assert.match(
      await from(etcd.url, 1, "--namespace", "shop"),
      /written to.*\nNothing was stored/,
    );
  });

  await context.test("a compaction ends the import, and says how to go on", async () => {
    const compacting = await interfering(context, etcd.url, async () =>
      etcd.call("kv/compaction", (await etcd.put("twice", "third")).header),
    );
    const said = await from(compacting, 1, "--namespace", "half");
    assert.match(said, /has compacted the revision.*\n.*flotilla namespace delete half/);
  });

  await context.test("native keys get the time of their lease, with a password", async () => {
    await etcd.call("auth/user/add", { name: "root", password: "secret" });
    await etcd.call("auth/role/add", { name: "root" });
    await etcd.call("auth/user/grant", { user: "root", role: "root" });
    await etcd.call("auth/enable", {});
    assert.match(await from(etcd.url, 1), /--etcd-user/);
    const account = ["--etcd-user", "root", "--etcd-password", "secret"];
    assert.match(await from(etcd.url, 0, "--prefix", "e/", ...account), /^43 keys stored/);
    assert.equal(await (await fetch(`${first.urls[0]}/v1/kv/e/twice`)).text(), "third");
  });

  await context.test("a backup restores all namespaces, or one under another name", async () => {
    const [one, two] = [join(first.directory, "one"), join(first.directory, "two")];
    assert.match(await flotilla(0, "backup", one), /43 keys, .* 1 namespace with 43 keys/);
    assert.deepEqual(await namespacesIn(one), [{ name: "shop", ...copy }]);
    const expiring = (await recordsOf(await openTarget(one))).flatMap((record) =>
      record.type === "key" && record.ttlMs !== null ? Buffer.from(record.key).toString() : [],
    );
    assert.deepEqual(expiring, ["e/held"]);
    const other = commandFor(second);
    await other(0, "restore", one);
    await other(0, "restore", one, "--namespace", "shop", "--as", "again");
    await other(0, "backup", two);
    const restored = { ...copy, revision: copy.revision + 1_000_000_000 };
    assert.deepEqual(
      await namespacesIn(two),
      ["shop", "again"].map((name) => ({ name, ...restored })),
    );
  });
});
