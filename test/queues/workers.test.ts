// Retries, delays and dead letters in the TypeScript client and in the command.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startShell } from "../client/input/shell.ts";
import { startCluster } from "../support/cluster.ts";

test("Workers", async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1, shards: 2 });
  await using client = new Flotilla({ endpoints: urls });
  const shell = await startShell(context, urls[0] ?? "");
  const jobsOf = async (prefix: string) =>
    (await Array.fromAsync(client.jobs(prefix))).map((job) => [job.attempts, job.lastError]);
  const lines = (...all: string[]) => shell.run(all.join(" &&\n"));

  await context.test("of a view retry a job, and leave a dead letter in the view", async () => {
    const view = client.within("app/");
    const key = await view.enqueue("q/", "bad");
    await view.enqueue("q/", "later", { delay: "1h" });
    await view.batch([{ op: "put", key: "q/own", value: "later", delay: "1h" }]);
    assert.deepEqual(await view.queue("q/"), { waiting: 1, delayed: 2, taken: 0 });
    const policy = { attempts: 2, backoff: 10, failed: "dead/" };
    const stop = new AbortController();
    const seen: unknown[] = [];
    const working = view.work("q/", { ...policy, signal: stop.signal }, async (job) => {
      seen.push([job.attempt, job.lastError?.split("\n")[0]]);
      await Promise.reject(job.attempt === 1 ? new RangeError("no\ud800") : { status: 500 });
    });
    const deadKey = key.replace("q/", "dead/");
    assert.equal((await view.get(deadKey, { wait: "30s" }))?.text(), "bad");
    stop.abort();
    await working;
    assert.deepEqual(seen, [
      [1, undefined],
      [2, "RangeError: no\ufffd"],
    ]);
    const [letter] = await Array.fromAsync(view.jobs("dead/"));
    assert.deepEqual([letter?.key, letter?.lastError], [deadKey, '{"status":500}']);
    await assert.rejects(view.requeue("dead/", "q/", { key: undefined } as never), TypeError);
    assert.equal(await view.requeue("dead/", "q/", { key: `${deadKey}0` }), 0);
    assert.equal(await view.requeue("dead/", "q/", { key: deadKey }), 1);
    await using job = await view.take("q/", policy);
    assert.deepEqual([job.name, job.attempt], [key, 1]);
    assert.equal((await job.fail("again")).state, "delayed");
  });

  await context.test("run jobs together, and give them back at no cost when stopped", async () => {
    await Promise.all([1, 2, 3, 4].map((each) => client.enqueue("stop/", each)));
    const stop = new AbortController();
    const { promise: isFull, resolve } = Promise.withResolvers<void>();
    const options = { attempts: 1, failed: "stop-dead/", concurrency: 3, signal: stop.signal };
    let running = 0;
    await client.work("stop/", options, async (job) => {
      if (++running === 3) {
        stop.abort();
        resolve();
      }
      await isFull;
      job.signal.throwIfAborted();
    });
    assert.deepEqual(await jobsOf("stop/"), Array(4).fill([0, undefined]));
  });

  await context.test("without retries end together at the first error", async () => {
    await client.enqueue("plain/", "bad");
    const working = client.work("plain/", { concurrency: 3 }, () => Promise.reject(new Error("x")));
    await assert.rejects(working, { message: "x" });
    assert.deepEqual(await client.queue("plain/"), { waiting: 1, delayed: 0, taken: 0 });
    await assert.rejects(
      client.work("plain", { concurrency: 2 }, async () => {}),
      /separator/,
    );
    await assert.rejects(
      client.work("plain/", { concurrency: 0 }, async () => {}),
      /at least 1/,
    );
  });

  await context.test("of the command report the exit code and the end of stderr", async () => {
    const script = `read -r job; [ $job = good ] || { seq 2000 >&2; echo try $FLOTILLA_ATTEMPT >&2; exit 7; }`;
    const { code, stdout, stderr } = await lines(
      "flotilla enqueue c/ bad >&2 && flotilla enqueue c/ good >&2",
      "flotilla enqueue c/ later --delay 2h >&2",
      `flotilla work c/ --attempts 2 --backoff 10ms --failed c-dead/ --count 2 -- sh -c '${script}'`,
      "flotilla queue c-dead/ --jobs -o json",
      "{ flotilla requeue c-dead/ c/ --job c-dead/none; [ $? = 3 ]; }",
      "flotilla requeue c-dead/ c/ -o json",
      "flotilla queue c/ -o json",
    );
    assert.equal(code, 0, stderr);
    assert.match(stderr, /^1\n2\n3\n[^]*1 job done, 1 failed/m);
    const [letter, ...rest] = stdout
      .trim()
      .split("\n")
      .map((line) => JSON.parse(line));
    assert.match(letter.last_error, /^the command ended with 7: [\d\n]*2000\ntry 2$/);
    assert.deepEqual(rest, [{ moved: 1 }, { waiting: 1, delayed: 1, taken: 0 }]);
  });

  await context.test("of the command run together, and do not end each other", async () => {
    await Promise.all([0, 2, 2, 9].map((each) => client.enqueue("{m}/", `${each}\n`)));
    // The first command ends when all have begun. The others outlast the search for its children.
    const script = `read -r s; echo >> begun; until [ $(wc -l < begun) = 3 ]; do sleep 0.05; done; sleep $s`;
    const { stderr } = await lines(
      `flotilla work {m}/ --concurrency 8 --count 3 -- sh -c '${script}'`,
    );
    assert.equal(stderr, "3 jobs done\n");
    assert.deepEqual(await client.queue("{m}/"), { waiting: 1, delayed: 0, taken: 0 });
  });

  await context.test("of the command give a job back at no cost after a signal", async () => {
    await client.enqueue("term/", "a");
    await lines(
      `flotilla work term/ --attempts 1 --failed term-dead/ -- sh -c 'kill $PPID; sleep 0.5; exit 1'`,
    );
    assert.deepEqual(await jobsOf("term/"), [[0, undefined]]);
  });

  await context.test("of the command refuse a queue without a separator", async () => {
    await client.put("mailbox/ada", "letter");
    for (const words of ["work mail -- cat", "enqueue mail x", "queue mail", "requeue a/ mail"]) {
      const { code, stderr } = await lines(`flotilla ${words}`);
      assert.deepEqual([code, /separator, as in "mail\/"/.test(stderr)], [2, true], words);
    }
    await client.put("mail001790000000000-000000-5f0c2a9e", "old job");
    const { stdout } = await lines(
      "flotilla requeue mail mail/ >&2",
      "flotilla work mail/ --until-empty -- cat",
    );
    assert.equal(stdout, "old job");
    assert.equal((await client.get("mailbox/ada"))?.text(), "letter");
  });
});
