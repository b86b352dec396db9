// Requests of several steps. Their error says "not applied" only if no step has left anything.
import assert from "node:assert/strict";
import { test } from "node:test";
import { suspended } from "../../server/base/access/revocation-bound.ts";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { type ErrorCode, ServiceError } from "../../server/base/api/errors.ts";
import { Gatekeeper } from "../../server/data/keyspace/gatekeeper.ts";
import { LockRequests } from "../../server/data/locks/lock-requests.ts";
import { Contenders } from "../../server/data/namespaces/contenders.ts";
import { OpenNamespace } from "../../server/data/namespaces/open-namespace.ts";
import { anyone } from "../../server/base/api/principal.ts";

const unknown = { code: "outcome_unknown" };
const never = new AbortController().signal;
const context = { deadlineMs: 5000, principal: anyone } as never;
const name = Buffer.from("name");

/** Returns a function that gives these answers in turn. A text is the code of an error. */
function inTurn(...answers: readonly (object | ErrorCode)[]) {
  const left = [...answers];
  const next = (): Promise<object> => {
    const answer = left.shift() ?? assert.fail("one step too many");
    return typeof answer === "string"
      ? Promise.reject(new ServiceError(answer, "for a test"))
      : Promise.resolve(answer);
  };
  return Object.assign(next, { left });
}

function acquire(more: object, ...answers: Parameters<typeof inTurn>) {
  let nowMs = 0;
  const router = { featureLevel: newestFeatureLevel, execute: inTurn(...answers) };
  const locks = new LockRequests({
    node: { router, watches: { wakeups: { wait: () => (nowMs += 60) } } },
    identity: {},
    clock: () => nowMs,
    timers: { after: (_ms: number, run: () => void) => run() },
  } as never);
  const request = { lock: name, owner: "a", waitMs: 100, gone: never, closing: never };
  return locks.acquire({ ...request, beforeWait: () => {}, ...more } as never, context);
}

test("a wait for a lock whose claim has no answer does not say that another holds it", async () => {
  const queued = { value: { result: { type: "lock_queued" } } };
  await assert.rejects(acquire({ stays: true }, queued, "outcome_unknown"), unknown);
  assert.equal(await acquire({ stays: true }, queued, "no_leader"), queued);
});

test("a lock that cannot be given back is not reported as refused", async () => {
  const held = { value: { result: { type: "lock_held", token: 7 } } };
  await assert.rejects(acquire({ gone: AbortSignal.abort() }, held, "no_leader"), unknown);
});

test("a wait that has succeeded is not reported as refused if the users have lapsed", async () => {
  const lost = AbortSignal.abort(suspended());
  const gatekeeper = new Gatekeeper({
    router: { hasTable: true },
    access: { renewed: () => anyone },
    restore: () => null,
    audit: {},
    rightsMonitor: { begin: () => ({ lost, end: () => {} }) },
  } as never);
  const rule = { name: "take", targets: () => [], check: () => null };
  const take = gatekeeper.checker.runWaiting(
    rule,
    context,
    { waitMs: 1, gone: never },
    async () => "a job",
  );
  await assert.rejects(take, unknown);
});

test("the loss of a right does not hide an unknown outcome of a wait", async () => {
  const lost = AbortSignal.abort(new ServiceError("forbidden", "for a test"));
  const gatekeeper = new Gatekeeper({
    router: { hasTable: true },
    access: { renewed: () => anyone },
    restore: () => null,
    audit: {},
    rightsMonitor: { begin: () => ({ lost, end: () => {} }) },
  } as never);
  const rule = { name: "take", targets: () => [], check: () => null };
  const run = inTurn("outcome_unknown", "no_leader");
  const take = () => gatekeeper.checker.runWaiting(rule, context, { waitMs: 1, gone: never }, run);
  await assert.rejects(take(), unknown);
  await assert.rejects(take(), { code: "forbidden" });
});

test("a contender is refused only after its key and its own lease are gone", async () => {
  const joined = (createRevision: number) => {
    const answers = [0, 1].map(() => ({
      type: "range",
      kvs: [{ key: name, createRevision, modRevision: 5 }],
    }));
    return { type: "txn", revision: 5, answers };
  };
  const win = (lease: bigint, steps: () => Promise<object>) => {
    const namespace = { run: steps, grant: steps, revoke: steps };
    const contest = { namespace, call: { beginPhase: () => {} } };
    return new Contenders(contest as never, name).win(lease, name);
  };
  await assert.rejects(win(1n, inTurn(joined(5), "no_leader", {})), { code: "no_leader" });
  await assert.rejects(win(1n, inTurn(joined(5), "no_leader", "no_leader")), unknown);
  // An earlier call has created the key, and this one has replaced its value.
  await assert.rejects(win(1n, inTurn(joined(4), "no_leader")), unknown);
  const steps = inTurn({ id: 1n }, "forbidden", {});
  await assert.rejects(win(0n, steps), { code: "forbidden" });
  assert.deepEqual(steps.left, []);
});

test("a compaction whose wait for the sweep fails is not reported as refused", async () => {
  const checker = { run: inTurn({ revision: 5 }, "no_leader") };
  const record = () => ({ name: "n" }) as never;
  const options = { checker, clock: () => 0 } as never;
  const namespace = new OpenNamespace(1 as never, record, options, () => {});
  await assert.rejects(namespace.compact(3, true, { context: () => context } as never), unknown);
});
