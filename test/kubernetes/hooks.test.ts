import assert from "node:assert/strict";
import { test } from "node:test";
import type { Answer, Api } from "../../deploy/helm/flotilla/hooks/api.ts";
import { roll } from "../../deploy/helm/flotilla/hooks/roll.ts";
import { drain, retire } from "../../deploy/helm/flotilla/hooks/shrink.ts";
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

/** Five nodes. `answer` replaces the answers to drains and removals, which then have no effect. */
function fiveNodes() {
  const ids = [0, 1, 2, 3, 4].map((at) => `flotilla-${at}`);
  const states = new Map(ids.map((id) => [id, "active"]));
  const claims = new Map<string, object>(ids.map((id) => [id, { metadata: {} }]));
  const idIn = (path: string): string => /flotilla-\d+/.exec(path)?.[0] ?? "";
  const world = {
    states,
    claims,
    hasPods: true,
    movesReplicas: true,
    answer: null as Answer | null,
  };
  const kubernetes: Api = async (method, path, body) => {
    const [id, isClaim] = [idIn(path), path.includes("claims")];
    if (method === "PATCH") {
      claims.set(id, body ?? {});
    } else if (method === "DELETE") {
      claims.delete(id);
    }
    const exists = isClaim ? claims.has(id) : id === "" || world.hasPods;
    return json(claims.get(id) ?? { spec: { replicas: 5 } }, exists ? 200 : 404);
  };
  const flotilla: Api = async (method, path) => {
    if (method === "GET") {
      const voters = ids.filter((id) => states.get(id) === "active" || !world.movesReplicas);
      const nodes = [...states].map(([id, state]) => ({ node_id: id, state }));
      return json({
        nodes,
        shards: [{ voters, learners: ids.filter((id) => !voters.includes(id)) }],
      });
    }
    if (world.answer === null && method === "DELETE") {
      states.delete(idIn(path));
    } else if (world.answer === null && !path.includes("dry_run")) {
      states.set(idIn(path), "draining");
    }
    return world.answer ?? json({ waiting: null });
  };
  return { world, servers: { kubernetes, flotilla, namespace: "test" } };
}

test("nodes are drained first, and removed with their claims only when their pods are gone", async () => {
  const { world, servers } = fiveNodes();
  await drain(servers, set, paceOf());
  await assert.rejects(retire(servers, set, paceOf()), /the end of the pod flotilla-4/);
  assert.equal([...world.states.values()].join(), "active,active,active,draining,draining");
  world.hasPods = false;
  await retire(servers, set, paceOf());
  const kept = ["flotilla-0", "flotilla-1", "flotilla-2"];
  assert.deepEqual([[...world.states.keys()], [...world.claims.keys()]], [kept, kept]);
});

test("a drain that fails ends the upgrade, and its node keeps its claim", async () => {
  const cases = [
    [{ movesReplicas: false }, /Gave up waiting for the replicas of flotilla-4/],
    [{ answer: json({ waiting: "no other node" }) }, /cannot be drained now: no other node/],
    [{ answer: json({}, 403) }, /--set token\.adminSecret=/],
  ] as const;
  for (const [fault, message] of cases) {
    const { world, servers } = fiveNodes();
    Object.assign(world, fault, { hasPods: false });
    await assert.rejects(drain(servers, set, paceOf()), message);
    await retire(servers, set, paceOf());
    assert.deepEqual([world.states.size, world.claims.size], [5, 5]);
  }
});

test("a claim stays as long as its node is a member", async () => {
  const { world, servers } = fiveNodes();
  await drain(servers, set, paceOf());
  Object.assign(world, { hasPods: false, answer: json({}) });
  await assert.rejects(retire(servers, set, paceOf()), /the removal of flotilla-4/);
  assert.equal(world.claims.size, 5);
});
