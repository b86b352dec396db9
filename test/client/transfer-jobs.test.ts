import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { startShell } from "./input/shell.ts";

test("export and import keep the state of jobs", async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, shards: 2, replicationFactor: 1 });
  const url = urls[0] ?? "";
  await using client = new Flotilla({ endpoints: url });
  const { run, folder } = await startShell(context, url);
  const large = new Uint8Array(3_000_000);
  const states = async (prefix: string) =>
    (await Array.fromAsync(client.jobs(prefix))).map(({ attempts, lastError, delayMs }) => [
      attempts,
      lastError ?? null,
      Math.round((delayMs ?? 0) / 3_600_000),
    ]);
  const error = `"é" & ${"ü".repeat(490)}`;
  // The second job expires before its backoff ends.
  await client.put("q/1", large);
  await client.put("q/2", "job", { ttl: "30m" });
  await client.put("q/3", "job");
  for (const backoff of ["1h", "1h", "0s"] as const) {
    await (await client.take("q/", { backoff })).fail(error);
  }
  await client.put("q/4", large, { delay: "2h" });
  await client.put("q/5", "job", { delay: "366d" });
  await client.put("q/6", "job");
  const failed = [1, 1, 0].map((hours) => [1, error, hours]);
  const expected = [...failed, ...[2, 366 * 24, 0].map((hours) => [0, null, hours])];
  assert.deepEqual(await states("q/"), expected);

  for (const [name, option] of Object.entries({ list: "", backup: "--snapshot" })) {
    await context.test(`from a ${name}`, async () => {
      const { code, stderr } = await run(
        `flotilla export q/ ${option} > file && flotilla import file --prefix ${name}/`,
      );
      assert.equal(code, 0, stderr);
      assert.deepEqual(await states(`${name}/q/`), expected);
      assert.equal((await run("grep -c job_state file")).stdout, "5\n");
    });
  }

  await context.test("with a time of day, also through cas, ls and requeue", async () => {
    const at = new Date(Date.now() + 7_200_000);
    const { code, stderr } = await run(
      [
        `key=$(flotilla enqueue at/ job --at ${at.toISOString()})`,
        `flotilla cas $key $(flotilla ls at/ -o json | grep -oP '"revision":"\\K\\d+') new`,
        "flotilla export at/ --snapshot | flotilla import - --prefix a/",
        "flotilla ls a/ -o json | flotilla import - --prefix b/",
        "flotilla requeue b/a/at/ c/",
      ].join(" && "),
    );
    assert.equal(code, 0, stderr);
    assert.deepEqual(
      (await Array.fromAsync(client.jobs("c/"))).map((job) => job.at),
      [at],
    );
  });

  await context.test("of a large job that is written during the export", async () => {
    const words = [join(folder, "flotilla"), "export", "q/", "--endpoints", url];
    const env = { ...process.env, FLOTILLA_CONTEXTS: join(folder, "contexts.json") };
    const { stdout } = spawn(process.execPath, words, { env });
    // The first value does not fit into the pipe, so the export waits.
    await once(stdout, "readable");
    await client.put("q/4", large, { delay: "5h" });
    const line = (await text(stdout)).split("\n").find((each) => each.includes('"q/4"'));
    assert.equal(Math.round(JSON.parse(line ?? "").job_state.delay_ms / 3_600_000), 5);
  });
});

test("a backup does not count the states of jobs as kept answers", async (context) => {
  const url = async () =>
    (await startCluster(context, { nodes: 1, shards: 1, replicationFactor: 1 })).urls[0] ?? "";
  const source = await url();
  const empty = await url();
  const { run } = await startShell(context, source);
  for (const headers of [{}, {}, { "idempotency-key": "one" }]) {
    const init = { method: "PUT", body: "job", headers };
    assert.ok((await fetch(`${source}/v1/kv/q/${crypto.randomUUID()}?delay=1h`, init)).ok);
  }
  assert.match((await run("flotilla backup saved")).stdout, /3 keys, 0 TTL groups, 1 kept answer,/);
  const json = async (words: string) => JSON.parse((await run(`flotilla ${words} -o json`)).stdout);
  assert.equal((await json("verify saved")).counts.answers, 1);
  assert.equal((await json(`restore saved --dry-run --endpoints ${empty}`)).answers, 1);
});
