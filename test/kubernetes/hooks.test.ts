import assert from "node:assert/strict";
import { test } from "node:test";
import type { Answer, Api } from "../../deploy/helm/flotilla/hooks/api.ts";
import { roll } from "../../deploy/helm/flotilla/hooks/roll.ts";
import { shrink } from "../../deploy/helm/flotilla/hooks/shrink.ts";
import type { Pace } from "../../deploy/helm/flotilla/hooks/steps.ts";

const set = { name: "flotilla", count: 3 };

function json(body: object, status = 200): Answer {
  return { status, body: JSON.stringify(body) };
}

/** Returns a pace whose clock advances by one in each pause. */
function paceOf(onPause: () => void = () => {}): Pace {
  let now = 0;
  const pause = async (): Promise<void> => {
    now += 1;
    onPause();
  };
  return { stepMs: 20, now: () => now, pause, log: () => {} };
}

/**
 * Rolls pods of which those in `running` have a process. A replaced pod starts three pauses later,
 * if `newStarts`. A pod is ready only while a majority runs. There is no disruption budget.
 */
function rollOf(running: readonly boolean[], newStarts: boolean) {
  const pods = running.map((runs) => ({ revision: "old", startsIn: runs ? 0 : Infinity }));
  const runningCount = (): number => pods.filter((pod) => pod.startsIn <= 0).length;
  const evictions: { pod: number; othersRunning: number }[] = [];
  let looks = 0;
  const api: Api = async (method, path) => {
    const at = Number(/flotilla-(\d)/.exec(path)?.[1]);
    const pod = pods[at];
    if (pod === undefined) {
      // At first, the controller has not seen the change.
      const seen = ++looks < 3 ? [1, "old"] : [2, "new"];
      const [observedGeneration, updateRevision] = seen;
      const status = { observedGeneration, updateRevision, availableReplicas: 3 };
      return json({ metadata: { generation: 2 }, status });
    }
    if (method === "POST") {
      Object.assign(pod, { revision: "new", startsIn: newStarts ? 3 : Infinity });
      evictions.push({ pod: at, othersRunning: runningCount() });
      return json({}, 201);
    }
    const status = pod.startsIn <= 0 && runningCount() >= 2 ? "True" : "False";
    const metadata = { uid: pod.revision, labels: { "controller-revision-hash": pod.revision } };
    return json({ metadata, status: { conditions: [{ type: "Ready", status }] } });
  };
  const pace = paceOf(() => pods.forEach((pod) => (pod.startsIn -= 1)));
  return { done: roll(api, "test", set, pace), evictions };
}

test("a roll replaces a pod that is down first, and a working pod only while the others work", async () => {
  const { done, evictions } = rollOf([false, true, true], true);
  await done;
  assert.deepEqual(
    evictions,
    [0, 2, 1].map((pod) => ({ pod, othersRunning: 2 })),
  );
});

test("a roll repairs pods that are all down, although none becomes ready alone", async () => {
  const { done, evictions } = rollOf([false, false, false], true);
  await done;
  assert.equal(evictions.length, 3);
});

test("a roll stops after the first pod if that does not start", async () => {
  const { done, evictions } = rollOf([true, true, true], false);
  await assert.rejects(done, /flotilla-2 to become ready/);
  assert.equal(evictions.length, 1);
});

/** Shrinks five nodes to three. `remove` answers the requests for removals. */
function shrinkOf(members: Set<string>, remove: (id: string, isDry: boolean) => Answer) {
  const deleted: string[] = [];
  const kubernetes: Api = async (method, path) => {
    if (method === "DELETE") {
      deleted.push(path.replace(/.*\//, ""));
    }
    return json({ spec: { replicas: 5 } });
  };
  const flotilla: Api = async (method, path) =>
    method === "GET"
      ? json({ nodes: [...members].map((id) => ({ node_id: id })) })
      : remove(/flotilla-\d/.exec(path)?.[0] ?? "", path.includes("dry_run"));
  return { done: shrink({ kubernetes, flotilla }, "test", set, paceOf()), deleted };
}

function nodes(count: number): Set<string> {
  return new Set(Array.from({ length: count }, (_, at) => `flotilla-${at}`));
}

test("shrinking removes the highest nodes and their claims, also after an interruption", async () => {
  for (const members of [nodes(5), nodes(4)]) {
    const { done, deleted } = shrinkOf(members, (id, isDry) =>
      json({ isRemoved: !isDry && members.delete(id) }),
    );
    await done;
    assert.deepEqual([members, deleted], [nodes(3), ["data-flotilla-3", "data-flotilla-4"]]);
  }
});

test("shrinking deletes no claim of a node that is still a member", async () => {
  const cases = [
    [json({ waiting: null }), /Gave up waiting for the removal of flotilla-4/],
    [json({ waiting: "no other node" }), /flotilla-4 cannot be removed now: no other node/],
    [json({}, 403), /--set token\.adminSecret=/],
  ] as const;
  for (const [answer, message] of cases) {
    const { done, deleted } = shrinkOf(nodes(5), () => answer);
    await assert.rejects(done, message);
    assert.deepEqual(deleted, []);
  }
});
