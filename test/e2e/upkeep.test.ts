import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { open, readdir, readFile, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla, NotDoneError } from "../../client/index.ts";
import { sizeOfFiles } from "../../server/telemetry/directory-size.ts";
import { buildDiskShim } from "../storage/disk-shim.ts";
import { startCluster } from "../support/cluster.ts";
import { launcher } from "../support/command.ts";
import { damage, largestTable } from "../support/damaged-table.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const MB = 1_000_000;
const scrubQuickly = ["--scrub-interval", "1s", "--scrub-bytes-per-second", "64MiB"];

/** Writes values that are small enough to stay in LevelDB. */
async function fill(client: Flotilla, prefix: string, count: number): Promise<void> {
  for (let first = 0; first < count; first += 100) {
    const keys = Array.from({ length: 100 }, (_, at) => `${prefix}${first + at}`);
    await client.batch(keys.map((key) => ({ op: "put", key, value: randomBytes(2000) })));
  }
}

function metric(url: string, name: string): Promise<number> {
  return eventually(`${name} above 0`, limits.settleMs, async () => {
    const text = await (await fetch(`${url}/metrics`)).text();
    return Number(new RegExp(`^flotilla_${name} (.*)$`, "m").exec(text)?.[1]) || null;
  });
}

test("a compaction frees the space of keys whose deletion is only in the log", async (context) => {
  // With long ticks, the state is written long after the log.
  const options = { nodes: 1, shards: 4, replicationFactor: 1, flags: ["--tick-ms", "500"] };
  const { urls, directory } = await startCluster(context, options);
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const compactedBytes = async () => {
    assert.equal((await client.compact())[0]?.ok, true);
    return sizeOfFiles(join(directory, "n1", "store"));
  };
  await fill(client, "gone/", 1000);
  assert.ok((await compactedBytes()) > MB);
  await client.deletePrefix("gone/");
  assert.ok((await compactedBytes()) < MB / 5);
});

test("a single node", async (context) => {
  const options = { nodes: 1, shards: 2, replicationFactor: 1, flags: scrubQuickly };
  const { cluster, urls, directory, lines } = await startCluster(context, options);
  const [url = ""] = urls;
  const data = join(directory, "n1");
  const client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  context.after(() => client.close());
  await fill(client, "kept/", 500);

  await context.test("frees the space of deleted keys on request", async () => {
    await fill(client, "gone/", 5000);
    await client.deletePrefix("gone/");
    const [result] = await client.compact();
    assert.equal(result?.ok, true);
    assert.ok((await sizeOfFiles(join(data, "store"))) < 3 * MB);
    await assert.rejects(client.compact({ nodes: ["n9"] }), { code: "no_such_node" });
  });

  await context.test("answers probes and refuses requests during its check", async () => {
    await cluster.stop("n1");
    // A pipe in the place of a table holds up the check.
    const table = await largestTable(data);
    await rename(table, join(directory, "table"));
    execFileSync("mkfifo", [table]);
    await cluster.restart("n1");
    try {
      await eventually("progress", limits.settleMs, async () => {
        const answer = await fetch(`${url}/readyz`);
        const isChecking = /checking its data directory: \d+ %/.test(await answer.text());
        return answer.status === 503 && isChecking ? true : null;
      });
      assert.equal((await fetch(`${url}/livez`, { method: "HEAD" })).status, 200);
      const put = await fetch(`${url}/v1/kv/a`, { method: "PUT", body: randomBytes(500_000) });
      assert.equal(put.headers.get("retry-after"), "1");
      assert.partialDeepStrictEqual(await put.json(), { code: "starting", applied: "no" });
      // The node asks for a pause of a second, so the client makes one attempt.
      const refusal = { name: NotDoneError.name, code: "starting" };
      await assert.rejects(client.put("a", "b", { timeout: "1s" }), refusal);
    } finally {
      await using pipe = await open(table, "w");
      await rename(join(directory, "table"), table);
      await writeFile(pipe, await readFile(table));
    }
    await cluster.ready(limits.settleMs);
    assert.equal((await client.get("kept/7"))?.value.length, 2000);
  });

  await context.test("reports damage, and refuses compactions and writes", async () => {
    await metric(url, "storage_scrubbed_bytes_total");
    await damage(await largestTable(data));
    assert.equal(await metric(url, "storage_damaged_files"), 1);
    await eventually("the advice", limits.settleMs, () =>
      Promise.resolve(lines.find((line) => line.includes("save the intact keys")) ?? null),
    );
    const [result] = await client.compact();
    assert.match(result?.ok === false ? result.error.message : "", /is damaged/);
    await assert.rejects(client.put("a", "b"), { code: "damaged" });
  });
});

test("a lone node starts with a damaged table, and saves its intact keys", async (context) => {
  const options = { nodes: 1, shards: 1, replicationFactor: 1 };
  const { cluster, urls, directory } = await startCluster(context, options);
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  await fill(client, "key/", 200);
  assert.equal((await client.compact())[0]?.ok, true);
  await cluster.stop("n1");
  await damage(await largestTable(join(directory, "n1")));
  await cluster.restart("n1");
  await cluster.ready(limits.settleMs);
  const run = (...words: readonly string[]) =>
    spawnSync(process.execPath, [launcher, "--endpoints", urls.join(), ...words], {
      encoding: "utf8",
    });
  const { status, stdout, stderr } = run("export", "--stale");
  const saved = stdout.trim().split("\n").length;
  assert.ok(saved >= 190 && saved < 200, `${saved} keys: ${stderr}`);
  assert.match(stderr, /shard 1 from "key\/.* up to "key\/.* are damaged/);
  assert.ok(status !== 0 && !stdout.includes("export_count"), "the export is not complete");

  const folder = join(directory, "rescued");
  const backup = run("backup", folder);
  assert.match(backup.stderr, new RegExp(`the keys from "key/.*other ${saved} keys`, "s"));
  assert.ok(backup.status !== 0 && run("verify", folder).status !== 0, "it does not count");
  await rename(join(folder, "manifest.partial.json"), join(folder, "manifest.json"));
  assert.equal(run("verify", folder).status, 0);
});

test("a read finds a damaged value, and a lone node saves the other keys", async (context) => {
  const options = { nodes: 1, shards: 1, replicationFactor: 1 };
  const { cluster, urls, directory } = await startCluster(context, options);
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const value = randomBytes(200_000);
  await client.put("a", value);
  await fill(client, "key/", 100);
  await client.compact();
  // After a restart, the value is in no cache.
  await cluster.restart("n1");
  await cluster.ready(limits.settleMs);
  const folder = join(directory, "n1", "payloads");
  for (const path of (await readdir(folder)).map((name) => join(folder, name))) {
    await using file = await open(path, "r+");
    const at = (await file.readFile()).indexOf(value.subarray(1000, 1100));
    await (at === -1 || file.write("damage", at));
  }
  await assert.rejects(client.get("a"));
  await metric(urls[0], "storage_damaged_files");
  await assert.rejects(client.get("a"), { code: "damaged" });
  const words = [launcher, "--endpoints", urls[0], "backup", join(directory, "rescued")];
  assert.match(spawnSync(process.execPath, words, { encoding: "utf8" }).stderr, /other 100 keys/);
});

test("the last of two voters keeps its damaged replica, also at its next start", async (context) => {
  const options = { nodes: 2, shards: 1, replicationFactor: 2 };
  const { cluster, urls, directory, lines } = await startCluster(context, options);
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  await fill(client, "key/", 200);
  await client.get("key/0", { consistency: "linearizable" });
  assert.ok((await client.compact()).every(({ ok }) => ok));
  await cluster.stop("n1");
  // n2 meets its damage only when it sends the snapshot that would restore n1.
  await damage(await largestTable(join(directory, "n1")));
  await damage(await largestTable(join(directory, "n2")));
  await cluster.restart("n1");
  await eventually("the refusal to repair", limits.settleMs, () =>
    Promise.resolve(lines.find((line) => line.includes("cannot restore the damaged")) ?? null),
  );
  await cluster.restart("n2");
  await eventually("the intact keys", limits.settleMs, async () => {
    const answer = await fetch(`${urls[1]}/v1/kv/key/0?consistency=stale`).catch(() => null);
    return answer?.ok === true || null;
  });
});

test("a node that starts with damage keeps its replica while the others are away", async (context) => {
  const { cluster, urls, directory, lines } = await startCluster(context, { shards: 1 });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  await fill(client, "key/", 200);
  const run = (...words: readonly string[]) =>
    spawnSync(process.execPath, [launcher, "--endpoints", urls[0] ?? "", ...words], {
      encoding: "utf8",
    });
  const startAloneWith = async (harm: (table: string) => Promise<void>): Promise<void> => {
    await eventually("all keys on n1", limits.settleMs, async () => {
      const url = `${urls[0]}/v1/kv?prefix=key/&limit=1000&consistency=stale`;
      const text = await fetch(url).then((it) => it.text(), String);
      return text.includes('"key/199"') || null;
    });
    assert.equal((await client.compact({ nodes: ["n1"] }))[0]?.ok, true);
    await Promise.all(["n1", "n2", "n3"].map((id) => cluster.stop(id)));
    await harm(await largestTable(join(directory, "n1")));
    await cluster.restart("n1");
  };
  const logged = async (text: string): Promise<void> => {
    const from = lines.length;
    await eventually(text, limits.settleMs, () =>
      Promise.resolve(lines.slice(from).find((line) => line.includes(text)) ?? null),
    );
  };
  const othersReturn = async (): Promise<void> => {
    const repaired = logged("all replicas are complete again");
    await Promise.all([cluster.restart("n2"), cluster.restart("n3"), repaired]);
    await cluster.ready(limits.settleMs);
  };
  const refusal = "cannot restore the damaged";

  await context.test("and repairs it when they return", async () => {
    await Promise.all([logged(refusal), startAloneWith(damage)]);
    await othersReturn();
  });

  await context.test("unless it cannot start with the damage", async () => {
    const harm = (table: string) => writeFile(table, "damage", { flag: "r+" });
    await Promise.all([logged("the store was damaged on the disk"), startAloneWith(harm)]);
    await othersReturn();
  });

  await context.test("and saves its intact keys after a recovery", async () => {
    await Promise.all([logged(refusal), startAloneWith(damage)]);
    const plan = run("recover", "plan");
    const id = /recover apply (\w+)$/m.exec(plan.stdout)?.[1];
    assert.ok(id !== undefined, plan.stdout + plan.stderr);
    const applied = run("recover", "apply", id);
    assert.equal(applied.status, 0, applied.stderr);
    assert.match(run("backup", join(directory, "rescued")).stderr, /other 19\d keys/);
  });
});

test("a running node repairs damage that scrubbing finds", async (context) => {
  const options = { shards: 2, flags: scrubQuickly };
  const { cluster, urls, directory, lines } = await startCluster(context, options);
  const client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  context.after(() => client.close());
  await fill(client, "key/", 500);
  const url = urls[1] ?? "";
  const readAll = async () => {
    const answer = await fetch(`${url}/v1/kv?prefix=key/&limit=1000&consistency=stale`);
    const { items } = (await answer.json()) as { items: { value: string }[] };
    return items.length === 500 ? items.map(({ value }) => value) : null;
  };
  const values = await eventually("all keys on n2", limits.settleMs, readAll);
  assert.equal((await client.compact({ nodes: ["n2"] }))[0]?.ok, true);

  await damage(await largestTable(join(directory, "n2")));
  await metric(url, "storage_damaged_replicas_total");
  await eventually("the repair", limits.settleMs, () =>
    Promise.resolve(lines.find((line) => line.includes("complete again")) ?? null),
  );
  await cluster.ready(limits.settleMs);
  assert.deepEqual(await eventually("all keys on n2", limits.settleMs, readAll), values);
  assert.ok(!lines.some((line) => line.startsWith("n2 ended")), "the process keeps running");
});

test("a read that the disk fails starts the repair, without waiting for a scrub", async (context) => {
  const shim = buildDiskShim(context, await temporaryDirectory(context));
  if (shim === null) {
    return context.skip("no disk shim");
  }
  const env = { LD_PRELOAD: shim, SHIM_BAD: ".bad" };
  const { cluster, urls, directory, lines } = await startCluster(context, { shards: 1, env });
  const client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  context.after(() => client.close());
  const value = randomBytes(100_000);
  await client.put("large", value);
  const read = () => fetch(`${urls[1]}/v1/kv/large?consistency=stale`);
  const checkValue = async (): Promise<void> => {
    const bytes = await eventually("the value on n2", limits.settleMs, async () => {
      const answer = await read();
      return answer.ok ? answer.bytes() : null;
    });
    assert.ok(value.equals(bytes));
  };
  await checkValue();
  // After a restart, the value is in no cache.
  await cluster.stop("n2");
  await cluster.restart("n2");
  await cluster.ready(limits.settleMs);
  lines.length = 0;

  const folder = join(directory, "n2", "payloads");
  for (const name of await readdir(folder)) {
    await writeFile(join(folder, `${name}.bad`), "");
  }
  assert.equal((await read()).status, 500);
  await eventually("the repair", limits.settleMs, () =>
    Promise.resolve(lines.find((line) => line.includes("complete again")) ?? null),
  );
  assert.ok(lines.some((line) => line.includes("the disk cannot read it (EIO)")));
  await cluster.ready(limits.settleMs);
  await checkValue();
  assert.ok(!lines.some((line) => line.startsWith("n2 ended")), "the process keeps running");
});
