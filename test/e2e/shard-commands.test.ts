import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { commandSource, environmentIn } from "../support/command.ts";
import { until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { launch } from "../support/run.ts";

/** Waits until a condition holds. */
test("the commands for shards and replicas", async (context) => {
  // A node measures its shards every 200 ticks. The election timeout keeps its usual second.
  const flags = ["--shard-bytes-warning=1MiB", "--tick-ms=10", "--election-ticks=100"];
  const { urls, directory } = await startCluster(context, {
    nodes: 1,
    shards: 1,
    replicationFactor: 1,
    flags,
  });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const env = { ...process.env, ...environmentIn(directory) };
  const start = (line: string) => {
    const args = [commandSource, ...line.split(" "), "-e", urls.join()];
    return launch(context, process.execPath, args, { cwd: directory, env, timeout: limits.jobMs });
  };
  const expect = async (line: string, code: number, pattern: RegExp): Promise<void> => {
    const command = start(line);
    assert.deepEqual(await command.ended, [code, null], `${line}\n${command.said}`);
    assert.match(command.said, pattern, `${line}\n${command.said}`);
  };

  await context.test("a plan, a wrong request and a misplaced dryRun start no job", async () => {
    await expect("shards add 1 --dry-run", 0, /50 % of the ring.*shard 1 -> shard 2: 50 %/s);
    await expect("shards add 1.5", 2, /whole number/);
    await expect("shards remove 1", 1, /last shard/);
    await expect("replicas set 3", 1, /needs as many nodes/);
    await expect("replicas -o json", 0, /^\{"replication_factor":1\}$/m);
    await assert.rejects(client.delete("a", { dryRun: true } as object), TypeError);
    assert.deepEqual(await client.cluster.jobs(), []);
  });

  await context.test("a TTL group blocks a move, and its job outlives the command", async () => {
    const held = await client.announceAll("group", "10m", async (ttl) => {
      await Promise.all([..."abcdefghijklmnop"].map((key) => client.put(key, "x", { ttl })));
    });
    const command = start("shards add 1");
    await until("the job waits", () => /job 1 waits: .*TTL group/.test(command.said));
    command.child.kill("SIGINT");
    assert.deepEqual(await command.ended, [null, "SIGINT"]);
    assert.match(command.said, /Job 1 continues without this command/);
    await expect("jobs", 0, /^1\s+add_shards\s+running\s+0 of 1\s.*add 1 shard$/m);
    await expect("cancel 1", 0, /job 1 is cancelled: 0 of 1 arc moves/);
    await held[Symbol.asyncDispose]();
  });

  await context.test("large shards bring advice, whose command moves keys", async () => {
    for (let at = 0; at < 24; at += 1) {
      await client.put(`random/${at}`, randomBytes(50_000));
    }
    await client.compact();
    const metrics = async () => (await fetch(`${urls[0]}/metrics`)).text();
    // Callers share a verdict for a moment, so the finding can come later than the number.
    await until("the advice", async () =>
      /^flotilla_health_findings\{code="shards_recommended".* 1$/m.test(await metrics()),
    );
    assert.match(await metrics(), /^flotilla_recommended_new_shards 1$/m);
    await expect("status", 0, /A typical shard holds .*\n.*`flotilla shards add 1`/);
    await expect("doctor", 0, /Risk: A typical shard.*\n.*`flotilla shards add 1`/);
    await expect("shards add 1", 0, /job 2 is done: 1 of 1 arc moves, [1-9]\d* keys/);
    assert.match(await metrics(), /^flotilla_arc_moved_keys_total [1-9]/m);
    assert.match(await metrics(), /^flotilla_arc_move_pause_seconds_count 1$/m);
    assert.match(await metrics(), /^flotilla_recommended_new_shards 0$/m);
  });

  await context.test("several shards are removed, or none", async () => {
    await client.cluster.waitForJob((await client.cluster.addShards(1)).id);
    await expect("shards remove 1 99", 1, /no shard 99/);
    await expect("shards remove 1 3 4", 1, /all shards/);
    await expect("shards remove 1 4 -o json", 0, /"done".*"shards":\[1\].*"done".*"shards":\[4\]/s);
    await expect("shards", 0, /^0\s.*\n3\s.*\n$/m);
    await expect("ls random/", 0, /^(random\/\d+\n){24}$/);
    await expect("ls random/ --count", 0, /^24\n$/);
    await expect(
      "ls --start random/3 --end random/6 --reverse",
      0,
      /^random\/5\nrandom\/4\nrandom\/3\n$/,
    );
  });
});
