import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import type { Answer } from "../../deploy/helm/flotilla/guard/api.ts";
import { Guard } from "../../deploy/helm/flotilla/guard/guard.ts";
import { afterStart } from "../../deploy/helm/flotilla/guard/repair.ts";
import type { World } from "../../deploy/helm/flotilla/guard/world.ts";

interface ModelPod {
  uid: string;
  revision: string;
  /** The second from which its node runs. */
  startsAt: number;
  /** The second at which its container was last started. */
  restartedAt: number;
  /** The second until which its node checks its data. */
  checksUntil: number;
  /** The second at which its node has stopped, or will have. */
  stopsAt: number;
  /** The second at which its grace period ends. */
  endsAt: number | null;
}

const graceSeconds = 600;
/** A node goes on answering for this long after its guard has ended. */
const stopSeconds = 4;
const idOf = (at: number): string => `f-${at}`;
const json = (body: object, status = 200): Answer => ({ status, body: JSON.stringify(body) });

/** Kubernetes with a StatefulSet, and a cluster with one shard. Time passes in whole seconds. */
class Model {
  second = 0;
  replicas: number;
  revision = "old";
  /** The revisions with which a node does not start. */
  broken = new Set<string>();
  /** The revisions whose pods wait for a machine if they do not run. */
  unplaced = new Set<string>();
  voters: string[];
  readonly members: Set<string>;
  readonly draining = new Set<string>();
  readonly pods = new Map<string, ModelPod>();
  readonly lines: string[] = [];
  readonly events: string[] = [];
  /** The pods whose guard has ended, in that order. */
  readonly stopped: string[] = [];
  /** The number of seconds in which the shard had no majority. */
  outage = 0;
  deleted: "set" | "namespace" | "everything" | null = null;
  isKubernetesDown = false;
  /** "unconfirmed" is the refusal of a node that cannot reach shard 0. */
  refusesToken: boolean | "unconfirmed" = false;
  movesReplicas = true;
  hasMap = true;
  failsUndrain = false;
  /** Counts the hooks that were killed: a hook of an earlier count never wakes again. */
  kills = 0;
  #turns = { metadata: { resourceVersion: "1" }, data: {} };
  #sleepers: (() => void)[] = [];

  constructor(count = 3, voters = [count - 3, count - 2, count - 1]) {
    const ids = Array.from({ length: count }, (_, at) => idOf(at));
    this.replicas = count;
    this.voters = voters.map(idOf);
    this.members = new Set(ids);
    ids.forEach((id) => this.create(id, 0));
  }

  create(id: string, startsAt: number): void {
    const { revision, second } = this;
    const pod = { uid: `${id}@${second}`, revision, stopsAt: Infinity, endsAt: null };
    const times = { restartedAt: second, checksUntil: 0 };
    this.pods.set(id, {
      ...pod,
      ...times,
      startsAt: this.broken.has(revision) ? Infinity : startsAt,
    });
  }

  /** Starts the container of a pod again. Its node first checks its data for a while. */
  restart(id: string, seconds: number): void {
    const { second } = this;
    const times = { restartedAt: second, checksUntil: second + seconds };
    Object.assign(this.#pod(id), times, { startsAt: second, stopsAt: Infinity });
  }

  /** Lets the nodes of pods fail until the pods are replaced. */
  crash(...ids: string[]): void {
    ids.forEach((id) => (this.#pod(id).startsAt = Infinity));
  }

  /** Deletes pods. As in Kubernetes, only a container that runs has its hook called. */
  delete(...ids: string[]): void {
    for (const id of ids.filter((each) => this.#pod(each).endsAt === null)) {
      this.#pod(id).endsAt = this.second + graceSeconds;
      if (this.#runs(id) || this.#checks(id)) {
        this.endContainer(id);
      } else {
        this.#pod(id).stopsAt = this.second;
      }
    }
  }

  endContainer(id: string): void {
    void new Guard(this.worldOf(id)).beforeStop().then(() => {
      this.stopped.push(id);
      this.#pod(id).stopsAt = this.second + stopSeconds;
    });
  }

  async pass(seconds: number): Promise<void> {
    for (let left = seconds; left > 0; left -= 1) {
      await turn();
      this.second += 1;
      this.#control();
      this.outage += Number(!this.#hasMajority([]));
      this.#sleepers.splice(0).forEach((wake) => wake());
    }
    await turn();
  }

  get revisions(): string {
    return [...this.pods].map(([id, pod]) => (this.#isReady(id) ? pod.revision : "down")).join();
  }

  worldOf(pod: string): World {
    const { kills } = this;
    return {
      graceMs: graceSeconds * 1000,
      identity: { namespace: "n", voters: "f", pod },
      kubernetes: async (method, path, body) => this.#kubernetes(method, path, body),
      node: async (method, path) => this.#node(pod, `${method} ${path}`),
      isNameGone: async () => this.deleted === "everything",
      now: () => this.second * 1000,
      pause: () => new Promise((wake) => this.#sleepers.push(() => kills === this.kills && wake())),
      log: (line) => this.lines.push(`${pod}: ${line}`),
    };
  }

  /** Does the work of the controller with the policy `Parallel`, and that of drains. */
  #control(): void {
    const wanted = Array.from({ length: this.replicas }, (_, at) => idOf(at));
    for (const [id, pod] of this.pods) {
      if (pod.stopsAt < this.second && wanted.includes(id) && this.deleted === null) {
        this.create(id, this.second + 8);
      } else if (pod.stopsAt < this.second) {
        this.pods.delete(id);
      } else if (!id.includes("reader") && !wanted.includes(id)) {
        this.delete(id);
      }
    }
    const next = wanted.findLast((id) => {
      const pod = this.pods.get(id);
      return pod?.revision !== this.revision || pod.endsAt !== null || !this.#isReady(id);
    });
    if (next !== undefined && this.deleted === null && this.#pod(next).revision !== this.revision) {
      this.delete(next);
    }
    const leaving = this.voters.find((id) => this.draining.has(id));
    if (leaving !== undefined && this.movesReplicas && this.second % 10 === 0) {
      this.voters = this.voters.map((id) => (id === leaving ? (this.#spare ?? id) : id));
    }
  }

  get #spare(): string | undefined {
    return [...this.members].find((id) => !this.voters.includes(id) && !this.draining.has(id));
  }

  #pod(id: string): ModelPod {
    return this.pods.get(id) ?? assert.fail(`there is no pod ${id}`);
  }

  #runs(id: string): boolean {
    const pod = this.pods.get(id);
    return (
      pod !== undefined &&
      pod.startsAt <= this.second &&
      this.second < pod.stopsAt &&
      !this.#checks(id)
    );
  }

  #checks(id: string): boolean {
    return this.second < (this.pods.get(id)?.checksUntil ?? 0);
  }

  #isReady(id: string): boolean {
    return this.#runs(id) && this.#hasMajority([]);
  }

  #hasMajority(without: readonly string[]): boolean {
    const working = this.voters.filter((id) => this.#runs(id) && !without.includes(id));
    return working.length * 2 > this.voters.length;
  }

  #kubernetes(method: string, path: string, body: object | undefined): Answer {
    if (this.isKubernetesDown || this.deleted === "everything") {
      return json({}, this.isKubernetesDown ? 503 : 401);
    }
    const [kind = "namespace", name = "", action] =
      path.split("/namespaces/n/")[1]?.split("/") ?? [];
    const deletion = (is: boolean) => (is ? { deletionTimestamp: "2030-01-01T00:00:00Z" } : {});
    const pod = this.pods.get(name);
    if (kind === "namespace") {
      return json({ metadata: deletion(this.deleted === "namespace") });
    } else if (kind === "statefulsets") {
      const spec = { replicas: name === "f" ? this.replicas : 1 };
      const status = { observedGeneration: 1, updateRevision: this.revision };
      return json(
        { metadata: { generation: 1 }, spec, status },
        this.deleted === "set" ? 404 : 200,
      );
    } else if (kind === "configmaps") {
      return method === "GET" ? json(this.#turns) : this.#patchTurns(Object(body));
    } else if (kind === "events") {
      this.events.push(Object(body).message);
      return json({}, 201);
    } else if (pod === undefined) {
      return json({}, 404);
    } else if (action === "eviction") {
      this.delete(name);
      return json({}, 201);
    }
    return json(this.#describe(name, pod));
  }

  /** Readiness last changed at second 0, as it does for a pod whose machine was off for long. */
  #describe(name: string, pod: ModelPod): object {
    const labels = { "controller-revision-hash": pod.revision };
    const end = pod.endsAt === null ? {} : { deletionTimestamp: new Date(pod.endsAt * 1000) };
    const status = this.#isReady(name) ? "True" : "False";
    const conditions = [{ type: "Ready", status, lastTransitionTime: new Date(0) }];
    const state =
      pod.startsAt === Infinity
        ? { waiting: { reason: "CrashLoopBackOff" } }
        : { running: { startedAt: new Date(pod.restartedAt * 1000) } };
    const containerStatuses = [{ name: "flotilla", containerID: `c${pod.restartedAt}`, state }];
    const metadata = { uid: pod.uid, labels, creationTimestamp: new Date(0), ...end };
    if (pod.startsAt === Infinity && this.unplaced.has(pod.revision)) {
      return { metadata, status: { conditions: [{ type: "PodScheduled", status: "False" }] } };
    }
    return { metadata, status: { conditions, containerStatuses } };
  }

  #patchTurns({
    metadata,
    data,
  }: {
    metadata: { resourceVersion?: string };
    data: object;
  }): Answer {
    const version = this.#turns.metadata.resourceVersion;
    if ((metadata.resourceVersion ?? version) !== version) {
      return json({}, 409);
    }
    const entries = Object.entries({ ...this.#turns.data, ...data });
    this.#turns = {
      metadata: { resourceVersion: `${version}1` },
      data: Object.fromEntries(entries.filter(([, value]) => value !== null)),
    };
    return json(this.#turns);
  }

  #node(id: string, request: string): Answer {
    if (this.#checks(id)) {
      return json({ checks: [{ name: "directory", ok: false, required: true }] }, 503);
    }
    if (this.failsUndrain && request.endsWith("undrain")) {
      return json({}, 503);
    }
    if (!this.#runs(id)) {
      throw new Error("connection refused");
    }
    if (request.startsWith("GET /readyz")) {
      const checks = Object.entries({ map: this.hasMap, shards: this.#hasMajority([]) });
      return json({ checks: checks.map(([name, ok]) => ({ name, ok, required: true })) });
    }
    if (this.refusesToken === "unconfirmed") {
      return json({ code: "no_leader", unconfirmed: "unauthenticated" }, 503);
    }
    if (this.refusesToken) {
      return json({}, 401);
    }
    const ids = new URLSearchParams(request.split("?")[1]).getAll("id");
    const state = this.voters.includes(id) ? "running" : "done";
    const answers: Readonly<Record<string, () => object>> = {
      "GET /v1/cluster": () => ({
        nodes: [...this.members].map((each) => ({ node_id: each })),
        shards: [{ shard: 1, voters: this.voters, leader: this.voters[0] }],
      }),
      [`GET /v1/nodes/can-stop?${ids.map((each) => `id=${each}`).join("&")}`]: () => ({
        objections: this.#hasMajority(ids) ? [] : [{ shard: 1, detail: "too few are left" }],
      }),
      [`POST /v1/nodes/${id}/drain?dry_run=1`]: () => ({
        waiting: this.#spare === undefined && state === "running" ? "no other node" : null,
      }),
      [`POST /v1/nodes/${id}/drain`]: () => ({ job_id: this.draining.add(id).size }),
      [`POST /v1/nodes/${id}/undrain`]: () => ({ was: this.draining.delete(id) }),
      [`DELETE /v1/nodes/${id}`]: () => ({ was: this.members.delete(id) }),
    };
    const job = request.startsWith("GET /v1/jobs/") ? { job_id: 1, state } : undefined;
    return json(job ?? answers[request]?.() ?? assert.fail(request));
  }
}

test("a roll replaces all pods without an outage", async () => {
  const model = new Model();
  model.revision = "new";
  await model.pass(70);
  assert.deepEqual([model.revisions, model.outage], ["new,new,new", 0]);
});

test("pods that are deleted together stop one after another", async () => {
  const refusals = [{ refusesToken: true }, { refusesToken: "unconfirmed" }];
  for (const fault of [{}, { isKubernetesDown: true }, ...refusals]) {
    for (const apart of [0, 1, 3, 6]) {
      const model: Model = Object.assign(new Model(), fault);
      for (const id of ["f-1", "f-0", "f-2"]) {
        model.delete(id);
        await model.pass(apart);
      }
      await model.pass(200);
      assert.deepEqual([model.stopped.length, model.outage], [3, 0], JSON.stringify(fault));
    }
  }
});

test("a pod waits for one that is down, and says so once", async () => {
  const model = new Model();
  model.create("f-0", 100);
  model.delete("f-2");
  await model.pass(99);
  const line = "Waiting for f-0: shard 1: too few are left";
  assert.deepEqual([model.stopped, model.events, model.lines], [[], [line], [`f-2: ${line}`]]);
  await model.pass(20);
  assert.deepEqual([model.stopped, model.outage], [["f-2"], 0]);
});

test("a pod stops in time for an orderly end of its grace period", async () => {
  const model = new Model();
  model.crash("f-0");
  model.delete("f-2");
  await model.pass(graceSeconds - 31);
  assert.deepEqual(model.stopped, []);
  await model.pass(1);
  assert.match(model.lines.at(-1) ?? "", /f-2: Stopping, because the grace period ends/);
});

test("new values reach a low pod that is broken, also after a wrong attempt", async () => {
  const model = new Model();
  model.crash("f-0");
  model.broken.add("wrong");
  model.revision = "wrong";
  await model.pass(100);
  assert.equal(model.revisions, "down,old,old");
  model.revision = "right";
  await model.pass(100);
  assert.deepEqual([model.revisions, model.outage], ["right,right,right", 0]);
});

test("a new pod soon replaces those that find no machine", async () => {
  const model = new Model();
  model.crash("f-0", "f-1", "f-2");
  model.unplaced.add("old");
  model.revision = "new";
  await model.pass(60);
  void afterStart(model.worldOf("f-2"));
  await model.pass(60);
  assert.equal(model.revisions, "new,new,new");
});

test("a new pod replaces the others only if none is ready", async () => {
  const model = new Model();
  model.crash("f-0", "f-1", "f-2");
  model.revision = "new";
  await model.pass(60);
  assert.equal(model.revisions, "down,down,down");
  model.isKubernetesDown = true;
  const started = afterStart(model.worldOf("f-2"));
  await model.pass(20);
  assert.equal(model.lines.filter((line) => /f-2: .*failed.*503/.test(line)).length, 1);
  model.isKubernetesDown = false;
  await model.pass(30);
  await started;
  assert.equal(model.revisions, "new,new,new");

  const working = new Model();
  working.crash("f-0");
  working.revision = "new";
  working.create("f-2", 0);
  await afterStart(working.worldOf("f-2"));
  assert.equal(working.pods.get("f-0")?.endsAt, null);
});

test("no pod waits if all are meant to stop, and no node is removed", async () => {
  const causes = ["set", "namespace", "everything"].map((deleted) => ({ deleted }));
  for (const cause of [...causes, { replicas: 0 }]) {
    const model: Model = Object.assign(new Model(5), cause);
    model.delete(...model.pods.keys());
    await model.pass(4);
    const counts = [model.stopped.length, model.members.size, model.draining.size];
    assert.deepEqual(counts, [5, 5, 0], JSON.stringify(cause));
  }
});

test("a pod does not wait if there is nothing to protect", async () => {
  const cases: Readonly<Record<string, (model: Model) => void>> = {
    "does not serve": (model) => {
      model.crash("f-0", "f-1");
      model.delete("f-2");
    },
    "failed probe": (model) => {
      model.crash("f-0");
      model.endContainer("f-2");
    },
    "no vote": (model) => {
      model.crash("f-0");
      model.create("f-reader-0", 0);
      model.delete("f-reader-0");
    },
    // No wait would make the stop of a shard's only replica safe.
    "keeps its majority": (model) => {
      model.voters = ["f-2"];
      model.delete("f-2");
    },
  };
  for (const [reason, act] of Object.entries(cases)) {
    const model = new Model();
    act(model);
    await model.pass(13);
    assert.match(model.lines.at(-1) ?? "", new RegExp(`Stopping, because .*${reason}`));
  }
});

test("surplus pods stop when their nodes have left, also during a roll", async () => {
  const model: Model = Object.assign(new Model(5), { replicas: 3, revision: "new" });
  await model.pass(100);
  const kept = ["f-0", "f-1", "f-2"];
  assert.deepEqual([[...model.members], model.voters.toSorted()], [kept, kept]);
  assert.deepEqual([model.revisions, model.outage], ["new,new,new", 0]);
});

test("a surplus pod waits while its node cannot leave, and stays if it is wanted again", async () => {
  const cases = [
    [5, { replicas: 3, movesReplicas: false }, /replicas to move \(job/],
    [5, { replicas: 3, refusesToken: true }, /flotilla remove f-/],
    [4, { replicas: 3, voters: [0, 1, 2, 3].map(idOf) }, /no other node/],
    [3, { replicas: 1 }, /at least 3 replicas/],
  ] as const;
  for (const [count, fault, message] of cases) {
    const model: Model = Object.assign(new Model(count), fault);
    await model.pass(200);
    assert.deepEqual(model.stopped, []);
    assert.match(model.events.at(-1) ?? "", message);
    model.replicas = count;
    await model.pass(100);
    const counts = [model.stopped.length, model.members.size, model.draining.size, model.outage];
    assert.deepEqual(counts, [count - fault.replicas, count, 0, 0]);
  }
});

test("no node is removed while Kubernetes does not answer", async () => {
  const model: Model = Object.assign(new Model(4), { replicas: 3, movesReplicas: false });
  await model.pass(10);
  model.isKubernetesDown = true;
  model.movesReplicas = true;
  await model.pass(100);
  assert.deepEqual([model.stopped, model.members.size], [[], 4]);
  model.isKubernetesDown = false;
  await model.pass(20);
  assert.deepEqual([model.stopped, model.members.size], [["f-3"], 3]);
});

test("a surplus pod whose node never joined stops", async () => {
  const model: Model = Object.assign(new Model(4, [0, 1, 2]), { replicas: 3 });
  Object.assign(model, { hasMap: false, refusesToken: true });
  await model.pass(15);
  assert.deepEqual(model.stopped, ["f-3"]);
});

test("the end of the grace period also counts without Kubernetes", async () => {
  for (const seenSeconds of [0, 10]) {
    const model = new Model();
    model.crash("f-0");
    model.delete("f-2");
    await model.pass(seenSeconds);
    model.isKubernetesDown = true;
    await model.pass(graceSeconds - 30 - seenSeconds);
    assert.match(model.lines.at(-1) ?? "", /f-2: Stopping, because the grace period ends/);
  }
});

test("a new pod replaces one that runs only after minutes, and that one ends its check", async () => {
  const model = new Model();
  await model.pass(1000);
  model.revision = "new";
  model.create("f-2", 0);
  ["f-0", "f-1"].forEach((id) => model.restart(id, 400));
  void afterStart(model.worldOf("f-2"));
  await model.pass(290);
  assert.deepEqual(model.lines, []);
  await model.pass(100);
  assert.match(model.lines.join(), /Replacing f-0.*f-0: Waiting .*"directory"/);
  assert.deepEqual(model.stopped, []);
});

test("a waiting pod replaces none that is unready briefly, or after a failed update", async () => {
  const brief = new Model();
  brief.revision = "new";
  brief.restart("f-0", 20);
  await brief.pass(100);
  assert.equal(brief.revisions, "new,new,new");

  const halted = new Model(5, [0, 1, 2, 3, 4]);
  halted.broken.add("wrong");
  halted.revision = "wrong";
  await halted.pass(30);
  halted.crash("f-1");
  halted.delete("f-0");
  await halted.pass(400);
  assert.match(halted.lines.join(), /f-0: Waiting for f-1, f-4/);
  assert.doesNotMatch([...brief.lines, ...halted.lines].join(), /Replacing/);
});

test("a later pod takes back a drain that a guard began, and no other", async () => {
  const model: Model = Object.assign(new Model(4), { replicas: 3, movesReplicas: false });
  await model.pass(10);
  Object.assign(model, { kills: 1, replicas: 4 });
  model.create("f-3", 20);
  const started = afterStart(model.worldOf("f-3"));
  assert.deepEqual([...model.draining], ["f-3"]);
  await model.pass(20);
  await started;
  assert.deepEqual([...model.draining], []);
  model.draining.add("f-3");
  await afterStart(model.worldOf("f-3"));
  assert.deepEqual([...model.draining], ["f-3"]);
});

test("an undrain that fails holds no pod, and is left to the next one", async () => {
  const model: Model = Object.assign(new Model(4), { replicas: 3, movesReplicas: false });
  await model.pass(10);
  Object.assign(model, { failsUndrain: true, replicas: 4 });
  await model.pass(20);
  assert.deepEqual([model.stopped, model.draining.size], [["f-3"], 1]);
  model.failsUndrain = false;
  await afterStart(model.worldOf("f-3"));
  assert.equal(model.draining.size, 0);
});

test("a pod waits for one whose grace period is short", async () => {
  const model = new Model();
  model.delete("f-1", "f-0");
  Object.assign(model.pods.get("f-0") ?? {}, { endsAt: 30 });
  await model.pass(40);
  assert.deepEqual([model.stopped, model.outage], [["f-0", "f-1"], 0]);
});

test("a pod waits for a container that the kubelet ends, until that runs again", async () => {
  const model = new Model();
  model.endContainer("f-0");
  await model.pass(1);
  model.delete("f-1");
  await model.pass(5);
  assert.deepEqual(model.stopped, ["f-0"]);
  model.restart("f-0", 0);
  await model.pass(2);
  assert.deepEqual(model.stopped, ["f-0", "f-1"]);
});
