import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { on } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { Etcd3 } from "etcd3";
import { readPassword } from "../../client/cli/connect/credentials.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { freePorts, startCluster, type TestCluster } from "../support/cluster.ts";
import { contextsIn, runFlotilla } from "../support/command.ts";
import { until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { listen } from "../support/sockets.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { recordsOf } from "./sample.ts";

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
  await until("etcd serves", async () => (await fetch(`${url}/health`)).ok);
  await put("twice", "first");
  await Promise.all(Array.from({ length: 40 }, (_, at) => put(`key/${at}`, `value ${at}`)));
  await Promise.all([leaseId, "7"].map((ID) => call("lease/grant", { ID, TTL: 3600 })));
  await Promise.all([put("twice", "second"), put(Buffer.of(0), ""), put("held", "x", leaseId)]);
  return { url, call, put };
}

/** Passes requests on to etcd. Runs `action` once, before the second page of the second pass. */
async function interfering(context: TestContext, url: string, action: () => Promise<unknown>) {
  let pages = 0;
  const pass = async (request: IncomingMessage, response: ServerResponse) => {
    const body = await text(request);
    if (body.includes('"limit"') && ++pages === 4) {
      await action();
    }
    const answer = await fetch(url + request.url, { method: "POST", body });
    response.writeHead(answer.status).end(await answer.text());
  };
  const server = createServer((request, response) => void pass(request, response));
  return listen(context, server);
}

function commandFor({ urls, directory }: TestCluster) {
  const env = { ...process.env, ...contextsIn(directory) };
  const flags = ["--endpoints", urls.join(), "--timeout", `${limits.settleMs}ms`];
  return async (expected: number, ...words: string[]) => {
    const { code, stdout, stderr } = await runFlotilla([...words, ...flags], { env });
    assert.equal(code, expected, stdout + stderr);
    return stdout + stderr;
  };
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
  const small = {
    nodes: 1,
    shards: 1,
    replicationFactor: 1,
    flags: ["--request-timeout-ms=60000"],
  };
  const start = async () =>
    startCluster(context, { ...small, etcdBasePorts: { shop: await freePorts(1) } });
  const [first, second] = [await start(), await start()];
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

  const namespace = async (method: string, name: string, body?: object) => {
    const url = `${first.urls[0]}/v1/namespaces/${name}`;
    return (await fetch(url, { method, body: JSON.stringify(body) })).json();
  };

  await context.test("keys above the quota are refused before any is stored", async () => {
    await namespace("PUT", "shop", { quota_bytes: 3000 });
    assert.match(
      await from(etcd.url, 1, "--namespace", "shop"),
      /need 3.2 KiB.*\n.*namespace create shop --quota 1MiB.*\nNothing was stored/,
    );
    const raised = await namespace("PUT", "shop", { quota_bytes: 2 ** 20 });
    assert.partialDeepStrictEqual(raised, { state: "open", revision: "1", used_bytes: 0 });
  });

  await context.test("a namespace gets one revision of etcd, and only once", async () => {
    const busy = await interfering(context, etcd.url, () => etcd.put("twice", "too late"));
    const said = await from(busy, 0, "--namespace", "shop", "--partial");
    assert.match(said, /^43 keys and 2 leases stored .* as of revision 45/);
    assert.match(
      await from(etcd.url, 1, "--namespace", "shop"),
      /written to.*\nNothing was stored/,
    );
  });

  await context.test("an etcd that changes meanwhile fails the import", async () => {
    const busy = () => interfering(context, etcd.url, () => etcd.put("twice", "later"));
    const refusal = /would lack the changes after revision \d+: stop its writers, or add --partial/;
    assert.match(await from(await busy(), 1, "--namespace", "half"), refusal);
    assert.partialDeepStrictEqual(await namespace("GET", "half"), { state: "loading" });
    const said = await from(await busy(), 1, "--prefix", "busy/");
    assert.match(said, refusal);
    assert.match(said, /end of a lease.*Delete these keys with `flotilla del --prefix busy\/`/s);
    for (const words of [["--prefix", "busy/"], ["--dry-run"]]) {
      assert.match(await from(etcd.url, 4, ...words), /no exact copy.*Nothing was stored/s);
    }
    await from(etcd.url, 0, "--prefix", "busy/", "--on-conflict", "overwrite");
    await flotilla(0, "del", "--prefix", "busy/", "--yes");
  });

  await context.test("a compaction ends the import, and says how to go on", async () => {
    const compacting = await interfering(context, etcd.url, async () =>
      etcd.call("kv/compaction", (await etcd.put("twice", "third")).header),
    );
    const said = await from(compacting, 1, "--namespace", "half");
    assert.match(
      said,
      /has compacted the revision.*\n.*half is incomplete.*run the same command again/,
    );
    assert.partialDeepStrictEqual(await namespace("GET", "half"), { state: "loading" });
    assert.match(await flotilla(1, "status"), /^Problem: The namespace half refuses clients/m);
  });

  await context.test("native keys get the time of their lease, with a password", async () => {
    await etcd.call("auth/user/add", { name: "root", password: "secret" });
    await etcd.call("auth/role/add", { name: "root" });
    await etcd.call("auth/user/grant", { user: "root", role: "root" });
    await etcd.call("auth/enable", {});
    assert.match(await from(etcd.url, 1), /--etcd-user/);
    const file = join(first.directory, "password.txt");
    await writeFile(file, "\n");
    assert.throws(() => readPassword(file), /line 1: the file has no password/);
    await writeFile(file, "root\nsecret\n");
    assert.throws(() => readPassword(file), /line 2: the file must contain one password/);
    await writeFile(file, "secret \r\n\r\n");
    const account = ["--etcd-user", "root", "--etcd-password", `@${file}`];
    assert.match(await from(etcd.url, 0, "--prefix", "e/", ...account), /^43 keys stored/);
    assert.equal(await (await fetch(`${first.urls[0]}/v1/kv/e/twice`)).text(), "third");
  });

  await context.test(
    "a whole export is refused, because it would lack the namespaces",
    async () => {
      assert.match(
        await flotilla(1, "export"),
        /lacks the keys of namespaces: shop.*--native-only/,
      );
      assert.match(await flotilla(0, "export", "--native-only"), /"export_count"/);
      assert.match(await flotilla(0, "export", "e/"), /no users, roles or namespaces/);
    },
  );

  await context.test("a backup restores all namespaces, or one under another name", async () => {
    const [one, two] = [join(first.directory, "one"), join(first.directory, "two")];
    const taken = await flotilla(0, "backup", one);
    assert.match(taken, /43 keys, .* 1 namespace with 43 keys/);
    assert.match(taken, /lacks the namespace half: a restore or an import/);
    assert.doesNotMatch(taken, /lacks the namespace shop/);
    assert.deepEqual(await namespacesIn(one), [{ name: "shop", ...copy }]);
    const expiring = (await recordsOf(await openTarget(one))).flatMap((record) =>
      record.type === "key" && record.ttlMs !== null ? Buffer.from(record.key).toString() : [],
    );
    assert.deepEqual(expiring, ["e/held"]);
    const other = commandFor(second);
    const beforeMs = Date.now();
    const create = (name: string) =>
      fetch(`${second.urls[0]}/v1/namespaces/${name}`, {
        method: "PUT",
        body: JSON.stringify({ quota_bytes: 2048 }),
      });
    await create("shop");
    assert.match(await other(0, "restore", one), /shop .*quota 1.0 MiB.* instead of quota 2.0 KiB/);
    await create("again");
    assert.match(
      await other(0, "restore", one, "--namespace", "shop", "--as", "again"),
      /keeps its settings: quota 2.0 KiB.*The backup has quota 1.0 MiB.*\n.*again is full/,
    );
    await other(0, "backup", two);
    const restored = await namespacesIn(two);
    assert.deepEqual(
      restored.map((each) => ({ ...each, revision: copy.revision })),
      ["shop", "again"].map((name) => ({ name, ...copy })),
    );
    const [earlier = 0, later = 0] = restored.map(({ revision }) => revision);
    assert.ok(1000 * beforeMs < earlier && earlier < later && later < 1000 * Date.now());
    const client = new Etcd3({ hosts: second.cluster.nodes[0]?.etcd["shop"] ?? "" });
    context.after(() => client.close());
    const { revision } = (await client.put("a").value("b")).header;
    assert.equal(revision, String(earlier + 1));
    assert.ok((await client.if("a", "Mod", "==", revision).commit()).succeeded);
  });

  await context.test("clients of etcd continue on the imported namespace", async (own) => {
    const url = first.cluster.nodes[0]?.etcd["shop"] ?? "";
    const client = new Etcd3({ hosts: url });
    own.after(() => client.close());
    const body = JSON.stringify({ key: "AA==", range_end: "AA==" });
    const range = await (await fetch(`${url}/v3/kv/range`, { method: "POST", body })).json();
    assert.deepEqual((range as { kvs: unknown }).kvs, kvs);
    assert.partialDeepStrictEqual(range, { header: { revision: String(copy.revision) } });
    const { leases } = await client.leaseClient.leaseLeases();
    assert.deepEqual(leases.map(({ ID }) => ID).sort(), ["7", leaseId]);
    const held = await client.leaseClient.leaseTimeToLive({ ID: leaseId, keys: true });
    assert.deepEqual([held.grantedTTL, held.keys.map(String)], ["3600", ["held"]]);

    await client.put("twice").value("here");
    await client.leaseClient.leaseRevoke({ ID: leaseId });
    // A client that has seen the last revision of etcd resumes at the next one.
    const start = String(Number(header.revision) + 1);
    const watcher = client.watch().prefix("").startRevision(start).withPreviousKV().watcher();
    const seen: string[] = [];
    for await (const [{ events }] of on(watcher, "data")) {
      for (const { type, kv, prev_kv: before } of events) {
        seen.push(`${type} ${kv.key} ${kv.mod_revision} ${kv.version} ${before?.value}`);
      }
      if (seen.length >= 2) {
        break;
      }
    }
    assert.deepEqual(seen, ["Put twice 47 3 second", "Delete held 48 0 x"]);
    await watcher.cancel();
  });
});
