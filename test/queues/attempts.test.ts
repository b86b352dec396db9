// Tests the fate of a job after each way in which its function or its command can end.
import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import {
  Flotilla,
  NotDoneError,
  OutcomeUnknownError,
  type Job,
  type WorkOptions,
} from "../../client/index.ts";
import { errorText } from "../../client/recipes/queues/error-text.ts";
import { errorDefinitions } from "../../server/base/api/errors.ts";
import { startShell } from "../client/input/shell.ts";
import { startCluster } from "../support/cluster.ts";

const never = (): Promise<never> => new Promise(() => {});

function revoked(): object {
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  return proxy;
}

const circle = new Error("circle");
circle.cause = circle;
const throwables: readonly unknown[] = [
  ...[undefined, null, 0, "", "text", 1n, Symbol("s"), [], Object.create(null), { big: 1n }],
  ...[circle, revoked(), new DOMException("own", "AbortError"), new Error("é".repeat(5000))],
  ...[...Object.keys(errorDefinitions), "closed", "no_token"].map(
    (code) => new NotDoneError({ code, message: code }),
  ),
];

describe("The text of an error", () => {
  function sendInvoice(message: string): Error {
    const refused = new AggregateError([new Error("connect ECONNREFUSED"), "mirror is full"]);
    return new TypeError(message, { cause: refused });
  }

  test("has its causes, and then its stack", () => {
    const lines = errorText(sendInvoice("fetch failed")).split("\n");
    assert.deepEqual(lines.slice(0, 4), [
      "TypeError: fetch failed",
      "caused by: AggregateError",
      "caused by: Error: connect ECONNREFUSED",
      "caused by: mirror is full",
    ]);
    assert.match(lines[4] ?? "", /^at sendInvoice /);
  });

  test("keeps them within 1,000 bytes after a long message", () => {
    const text = errorText(sendInvoice("€".repeat(2000)));
    assert.ok(Buffer.byteLength(text) <= 1000);
    assert.match(text, /^TypeError: €{100,}\n[^]*ECONNREFUSED[^]*sendInvoice/);
  });
});

test("A job", { concurrency: true }, async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1, shards: 2 });
  await using client = new Flotilla({ endpoints: urls });
  const shell = await startShell(context, urls[0] ?? "");
  const jobsOf = async (prefix: string) =>
    (await Array.fromAsync(client.jobs(prefix))).map((job) => `${job.state} ${job.attempts}`);
  let queues = 0;

  /** Works on a new queue with one job. Returns the jobs that are left, and what was reported. */
  async function workOn(options: WorkOptions, run: (job: Job, stop: () => void) => unknown) {
    const prefix = `q${++queues}/`;
    await client.enqueue(prefix, "job");
    const stop = new AbortController();
    const reported: unknown[] = [];
    const onError = (error: unknown) => reported.push((error as NotDoneError).code ?? error);
    const all = { untilEmpty: true, signal: stop.signal, onError, ...options };
    const ended = await client
      .work(prefix, all, (job) => run(job, () => stop.abort()) as Promise<void>)
      .catch((error: NotDoneError) => error.code ?? error.name);
    return { left: await jobsOf(prefix), reported, ended };
  }
  const done = { left: [], reported: [], ended: undefined };

  const cases: Readonly<Record<string, () => Promise<void>>> = {
    async "stays if its function returns after seeing its signal"() {
      const result = await workOn({}, ({ signal }, stop) => {
        stop();
        return signal.aborted;
      });
      assert.deepEqual(result, { ...done, left: ["waiting 0"], reported: ["aborted"] });
    },
    async "reports an unknown outcome as such, also after a stop or the loss of its claim"() {
      const unknown = new OutcomeUnknownError({ code: "timeout", message: "no answer" }, "key");
      const reported: unknown[] = [];
      const onError = (error: unknown) => reported.push(error);
      await workOn({ onError }, (_job, stop) => {
        stop();
        throw unknown;
      });
      await workOn({ onError, ttl: "1s" }, async ({ name, owner, token, signal }, stop) => {
        const lost = once(signal, "abort");
        const path = `/v1/locks/${name}?owner=${owner}&token=${token}`;
        await fetch(`${urls[0]}${path}`, { method: "DELETE" });
        await lost;
        stop();
        throw unknown;
      });
      assert.deepEqual(reported, [unknown, unknown]);
    },
    async "is done during a stop if its function ignores the signal, or finishes it"() {
      assert.deepEqual(await workOn({}, (_job, stop) => stop()), done);
      const finishing = (job: Job, stop: () => void) => {
        stop();
        return job.signal && job.finish();
      };
      assert.deepEqual(await workOn({}, finishing), done);
    },
    async "is not disturbed by a loop whose wait is over"() {
      const result = await workOn({ concurrency: 2, wait: 50 }, async ({ signal }) => {
        await sleep(500, null, { signal });
      });
      assert.deepEqual(result, { ...done, ended: "queue_empty" });
    },
    async "stays if its function is a generator"() {
      for (const run of [function* () {}, async function* () {}]) {
        const result = await workOn({ attempts: 1, failed: "dead/" }, run);
        assert.deepEqual(result, { ...done, left: ["waiting 0"], ended: "TypeError" });
      }
    },
    async "stays if its function has left a failing finish behind"() {
      const writes = [{ op: "put", key: "", value: "result" }] as const;
      const result = await workOn({}, (job) => void job.finish(writes).catch(() => {}));
      assert.deepEqual(result.left, ["waiting 0"]);
    },
    async "is reported if it runs again after the loss of its claim"() {
      let runs = 0;
      const result = await workOn({}, async ({ name, owner, token }) => {
        const path = `/v1/locks/${name}?owner=${owner}&token=${token}`;
        await (++runs === 1 ? fetch(`${urls[0]}${path}`, { method: "DELETE" }) : null);
      });
      assert.deepEqual([result, runs], [{ ...done, reported: ["lock_lost"] }, 2]);
    },
    async "costs an attempt and is reported, whatever it throws"() {
      await client.batch(throwables.map((_, at) => ({ op: "put", key: `any/${at}`, value: at })));
      const reported = new Set<unknown>();
      const policy = { attempts: 1, failed: "any-dead/", concurrency: 16, untilEmpty: true };
      const onError = (error: unknown) => void reported.add(error);
      await client.work("any/", { ...policy, onError }, ({ entry }) =>
        Promise.reject(throwables[entry.json<number>()]),
      );
      assert.deepEqual(await jobsOf("any-dead/"), Array(throwables.length).fill("waiting 1"));
      assert.equal(throwables.filter((each) => reported.has(each)).length, throwables.length);
    },
    async "that hangs costs an attempt"() {
      const aborts: Promise<unknown>[] = [];
      const policy = { jobTimeout: 50, attempts: 2, backoff: 10, failed: "hung/" };
      const result = await workOn(policy, ({ signal }) => {
        aborts.push(once(signal, "abort"));
        return never();
      });
      await Promise.all(aborts);
      assert.deepEqual(result, { ...done, reported: ["job_timeout", "job_timeout"] });
      assert.deepEqual(await jobsOf("hung/"), ["waiting 2"]);
      const { left, ended } = await workOn({ jobTimeout: 50 }, never);
      assert.deepEqual([left.length, ended], [1, "job_timeout"]);
    },
    async "that hangs costs an attempt, even if its function then gives it back"() {
      const result = await workOn({ jobTimeout: 50, backoff: "1h" }, async (job) => {
        job.signal.addEventListener("abort", () => void job.release());
        await (job.attempt === 1 ? never() : null);
      });
      assert.deepEqual(result, { ...done, left: ["delayed 1"], reported: ["job_timeout"] });
    },
    async "of another worker keeps the queue from being empty, and a delayed one does not"() {
      await client.enqueue("shared/", "now");
      await client.enqueue("shared/", "later", { delay: "1h" });
      const other = await client.take("shared/");
      const seen: string[] = [];
      const working = client.work("shared/", { untilEmpty: true }, async ({ entry }) => {
        seen.push(entry.text());
      });
      await sleep(300);
      await other.release();
      await working;
      assert.deepEqual(seen, ["now"]);
    },
    async "can fail for good, or name its next attempt"() {
      const policy = { attempts: 5, backoff: 10, failed: "final/" };
      const final = await workOn(policy, (job) => job.fail("bad", { final: true }));
      assert.deepEqual(final, { ...done, reported: ["bad"] });
      assert.deepEqual(await jobsOf("final/"), ["waiting 1"]);
      for (const next of [{ delay: "1h" }, { at: new Date(Date.now() + 3_600_000) }] as const) {
        const result = await workOn(policy, (job) => job.fail("busy", next));
        assert.deepEqual(result, { ...done, left: ["delayed 1"], reported: ["busy"] });
      }
    },
    async "of the command can do so in its retry file, whatever its exit code is"() {
      const at = new Date(Date.now() + 3_600_000).toISOString();
      const texts = [Buffer.from("\ufeffNever\r\n", "utf16le"), "1h", at, "soon"];
      await Promise.all(texts.map((each) => client.enqueue("file/", each)));
      const options = "--attempts 2 --backoff 10ms --failed file-dead/ --until-empty";
      const script = `mkdir -p elsewhere; cd elsewhere; cat > "$FLOTILLA_RETRY_FILE"`;
      const { code, stderr } = await shell.run(
        `TMPDIR=. flotilla work file/ ${options} -- sh -c '${script}'`,
      );
      assert.match(stderr, /FLOTILLA_RETRY_FILE must have[^]*0 jobs done, 2 failed\n$/);
      assert.deepEqual([code, await jobsOf("file/")], [0, ["delayed 1", "delayed 1"]]);
      assert.deepEqual((await jobsOf("file-dead/")).sort(), ["waiting 1", "waiting 2"]);
    },
    async "is not deleted after a mistake in the options of fail"() {
      const { left } = await workOn({ backoff: "1h" }, (job) =>
        job.fail("busy", { at: "tomorrow" }).catch(() => {}),
      );
      assert.deepEqual(left, ["delayed 1"]);
    },
    async "with a large value reaches its function whole"() {
      await client.enqueue("large/", new Uint8Array(1_100_000));
      const sizes: number[] = [];
      await client.work("large/", { untilEmpty: true }, async ({ entry }) => {
        sizes.push(entry.value.length);
      });
      assert.deepEqual(sizes, [1_100_000]);
    },
    async "of a leader begins again if a fenced write shows that the leadership is lost"() {
      const reported: unknown[] = [];
      const onError = (error: unknown) => reported.push((error as NotDoneError).code);
      await client.elect("leader", { ttl: "1h", onError }, async (fence) => {
        const path = `/v1/locks/leader?owner=${fence.owner}`;
        await (reported.length === 0 ? fetch(`${urls[0]}${path}`, { method: "DELETE" }) : null);
        await client.put("led", "1", { fence });
      });
      assert.deepEqual(reported, ["lock_lost"]);
    },
    async "of the command costs an attempt if it hangs, even if it then ends with 0"() {
      await client.enqueue("slow/", "job");
      const options = "--job-timeout 300ms --attempts 1 --failed slow-dead/ --until-empty";
      const script = `trap "exit 0" TERM; sleep 600 & wait`;
      const { code, stderr } = await shell.run(
        `flotilla work slow/ ${options} -- sh -c '${script}'`,
      );
      assert.match(stderr, /not ended within 300 ms .* dead letter\n0 jobs done, 1 failed\n$/);
      assert.deepEqual([code, await jobsOf("slow-dead/")], [0, ["waiting 1"]]);
    },
    async "of the command stays if a stop has reached it too, unless it ignores that"() {
      await client.batch(
        ["ignores", "quits"].map((value) => ({ op: "put", key: `all/${value}`, value })),
      );
      // Like systemd, the second command signals the worker, and then each of its processes.
      const script = [
        `if [ $(cat) = ignores ]; then trap "" TERM; touch ready; wanted=sent`,
        `else trap "touch sent; exit 0" TERM; wanted=ready; fi`,
        "until [ -e $wanted ]; do sleep 0.05; done",
        '[ $wanted = sent ] || kill $PPID $(ps -A -o pid= -o ppid= | sed -n "s/ $PPID\\$//p")',
      ].join("\n");
      const { code, stderr } = await shell.run(
        `flotilla work all/ --concurrency 2 --until-empty -- sh -c '${script}'; exit $?`,
      );
      assert.match(stderr, /all\/quits does not count as done/);
      assert.deepEqual([code, await jobsOf("all/")], [143, ["waiting 0"]]);
    },
  };
  await Promise.all(Object.entries(cases).map(([name, run]) => context.test(name, run)));
});
