import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { Flotilla } from "../../client/index.ts";
import { unpackPreviousRelease } from "../e2e/previous-release.ts";
import { run } from "../ops/support/run.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";

const keys = Array.from({ length: 24 }, (_, at) => `count/${at}`);

/** Waits until a condition holds. */
function until(what: string, holds: () => boolean | Promise<boolean>): Promise<true> {
  return eventually(what, 60_000, async () => (await holds()) || null);
}

test("the client and the command of the previous release work while the ring changes", async (context) => {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-release-"));
  context.after(() => rm(folder, { recursive: true, force: true }));
  if ((await unpackPreviousRelease(folder)) === null) {
    context.skip("this copy lacks the commit of the previous release");
    return;
  }
  const { urls } = await startCluster(context, { nodes: 3, shards: 2 });
  const entry = pathToFileURL(join(folder, "client/index.ts")).href;
  const release = (await import(entry)) as { Flotilla: typeof Flotilla };
  const options = { endpoints: urls, timeout: "60s" } as const;
  await using old = new release.Flotilla(options);
  await using current = new Flotilla(options);

  await old.put("count/start", "0");
  const seen = new Map<string, string[]>();
  const stop = new AbortController();
  const watching = (async () => {
    for await (const event of old.watch({ prefix: "count/", initial: true, signal: stop.signal })) {
      if (event.type === "put") {
        seen.set(event.entry.key, [...(seen.get(event.entry.key) ?? []), event.entry.text()]);
      }
    }
  })();
  await until("the watch has begun", () => seen.size > 0);

  let rounds = 0;
  let isChanging = true;
  const working = (async () => {
    do {
      const client = rounds % 3 === 2 ? current : old;
      await Promise.all(keys.map((key) => client.increment(key)));
      rounds += 1;
      const read = await Promise.all(
        keys.map((key) => client.get(key, { consistency: "session" })),
      );
      assert.deepEqual(new Set(read.map((each) => each?.text())), new Set([String(rounds)]));
      const listed = [];
      for await (const { key } of old.list({ prefix: "count/" })) {
        listed.push(key);
      }
      assert.deepEqual(listed, [...keys, "count/start"].sort());
    } while (isChanging);
  })();
  const changing = (async () => {
    const { cluster } = current;
    for (const start of [() => cluster.addShards(2), () => cluster.removeShard(1)]) {
      const job = await cluster.waitForJob((await start()).id);
      assert.deepEqual([job.state, job.progress], ["done", 1]);
      assert.ok(job.movedKeyCount > 0);
    }
  })();
  await Promise.all([working, changing.finally(() => (isChanging = false))]);

  const all = Array.from({ length: rounds }, (_, at) => String(at + 1));
  await until("the watch has the last round", () =>
    keys.every((key) => seen.get(key)?.at(-1) === String(rounds)),
  );
  keys.forEach((key) => assert.deepEqual(seen.get(key), all, key));
  stop.abort();
  await watching.catch((error: unknown) => assert.equal(error, stop.signal.reason));

  const main = join(folder, "client/cli/main.ts");
  for (const [line, expected] of [
    ["jobs", /add_shards\s+done.*remove_shard\s+done/s],
    ["shards", /^0\s.*^2\s.*^3\s.*^4\s/ms],
    ["get count/0", new RegExp(`^${rounds}$`, "m")],
  ] as const) {
    const args = [main, ...line.split(" "), "--endpoints", urls.join()];
    const { code, stdout } = await run(process.execPath, args, { timeoutMs: 60_000 });
    assert.equal(code, 0, line);
    assert.match(stdout, expected);
  }
});
