import assert from "node:assert/strict";
import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { StateDifference } from "../../../cluster/multiraft/interfaces/events.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { isNamespace } from "../../../cluster/sharding/namespaces.ts";
import { LogIndex, metaShard, NodeId, type ShardId } from "../../../cluster/types.ts";
import type { Config } from "../../../server/base/config/config.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import type { ChangeEvent } from "../../../storage/commands/commands.ts";
import { withPrevious } from "../../../storage/machine/keys/change-history.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";
import { Prng } from "../../support/prng.ts";
import type { Ending } from "../../workload/history.ts";
import { AcknowledgedLogs } from "../node/acknowledged-logs.ts";
import { bootstrapHashOf } from "../node/administrator.ts";
import { type Asker, Asking } from "../node/asking.ts";
import { withCall } from "../node/calls.ts";
import { Disk } from "../node/disk.ts";
import { checkAccepted, checkOneCluster, FoundingCheck } from "../node/identity-checks.ts";
import { Loads } from "../node/loads.ts";
import { Machine, type MachineEvents } from "../node/machine.ts";
import { Network } from "../node/network.ts";
import { Oracle } from "../node/oracle.ts";
import { configOf, type Scenario } from "../node/scenario.ts";
import type { Trace } from "../node/trace.ts";
import { VirtualTime } from "../node/virtual-time.ts";
import { check, Violation } from "../violation.ts";
import { Chronicle } from "./chronicle.ts";
import { Coverage, type Feature } from "./coverage.ts";
import { Generation } from "./generation.ts";
import { Logs } from "./logs.ts";
import type { AppliedStep, Part, Plan } from "./part.ts";

/** Maximum time for anything that must happen in a healed cluster. */
export const healMs = 30_000;
const operatorMs = 8000;
/** Refusals that come from another feature, and so show that both have met. */
export const meetings = /^(restoring|disk_full)$/;

/** The simulated cluster of one seed, its observers, and the means that all parts share. */
export class Stage {
  readonly plan: Plan;
  readonly scenario: Scenario;
  readonly parts: Part[] = [];
  readonly time = new VirtualTime();
  /** Each part forks its own generator from this one. */
  readonly random: Prng;
  readonly network: Network;
  /** The machines of the cluster. Nodes that join are added, and lost ones are taken out. */
  readonly machines: Machine[] = [];
  /** Additional processes that use the id of an existing node. */
  readonly doubles: Machine[] = [];
  /** Machines that the operator takes for lost. They may still run. */
  readonly outcasts = new Set<Machine>();
  readonly loads = new Loads(this.time, () => this.machines);
  readonly asking: Asking;
  readonly oracle = new Oracle();
  readonly acknowledged = new AcknowledgedLogs();
  readonly logs = new Logs();
  readonly chronicle = new Chronicle();
  readonly coverage = new Coverage();
  /** Numbers of faults and answers, by `group: kind`. */
  readonly counts: Record<string, number> = {};
  readonly generations = [new Generation(1)];
  /** Returns the token of all clients, or null if they need none. */
  token: () => string | null = () => null;
  onGeneration: () => void = () => {};
  /** Returns the target of continuous backup for a process. */
  archive: MachineEvents["archive"];
  /** Whether a part relies on all disks, so that no fault may destroy data. */
  needsAllData = false;
  /** Whether an arc move has begun. */
  hasMoved = false;
  /** The losses that the applied plans of recoveries have named. */
  readonly announcedLosses = new Set<string>();
  /** The term of the latest recovery, and the time of the latest loss of data. */
  recoveryTerm = 0;
  lossMs = -1;
  failure: Violation | null = null;
  readonly #trace: Trace;
  readonly #operators: Asking;
  readonly #founding = new FoundingCheck();
  readonly #strays = new WeakSet<Replica>();
  /** Shards that a revived map does not know. Their replicas are not observed. */
  readonly #forgotten = new Set<ShardId>();
  #ignoresOutcasts = false;
  #settings: Partial<Config> = {};

  constructor(plan: Plan, trace: Trace) {
    const { scenario } = plan;
    const { time, machines, doubles } = this;
    this.plan = plan;
    this.scenario = scenario;
    this.#trace = trace;
    this.random = new Prng(scenario.seed ^ 0x5eed);
    this.network = new Network({
      scenario: scenario.network,
      time,
      random: this.random.fork(),
      arrive: (at, run) => this.#machineAt(at)?.arrive(run),
      onFrame: (from, frame) =>
        this.guard(() => {
          this.oracle.sent(from, frame);
          this.acknowledged.sent(from, frame);
        }),
    });
    const ids = Array.from({ length: scenario.nodes }, (_, at) => NodeId(`n${at + 1}`));
    const initialCluster = new Map(ids.map((id) => [id, `${id}:7080`]));
    ids.forEach((id) => this.addMachine(id, { initialCluster }));
    const asking = (random: Prng, timeoutMs: number): Asking =>
      new Asking({
        ...{ time, random, machines, doubles, timeoutMs, token: () => this.token() },
        onUnexpected: (error) => this.fail(error, "typed-errors"),
      });
    this.asking = asking(this.random.fork(), scenario.clients.timeoutMs);
    this.#operators = asking(new Prng(scenario.seed ^ 0x09e7), operatorMs);
  }

  get nodes(): readonly ClusterNode[] {
    return this.machines.flatMap(({ process }) => process?.node ?? []);
  }

  /** The running node with the newest cluster map. */
  get informed(): ClusterNode | undefined {
    const epochOf = ({ meta }: ClusterNode): number => meta.map?.epoch ?? 0;
    return this.nodes.toSorted((a, b) => epochOf(b) - epochOf(a))[0];
  }

  get map(): ClusterMap | null {
    return this.informed?.meta.map ?? null;
  }

  get generation(): Generation {
    return this.generations.at(-1) as Generation;
  }

  readonly note = (what: string): void => this.#trace.note(this.time.now, what);

  readonly count = (group: string, kind: string, by = 1): void => {
    if (by > 0) {
      this.counts[`${group}: ${kind}`] = (this.counts[`${group}: ${kind}`] ?? 0) + by;
    }
  };

  /** Ends the run with this error, unless it has failed already. */
  readonly fail = (error: unknown, promise = "no-surprise"): void => {
    const detail = error instanceof Error ? (error.stack ?? error.message) : String(error);
    this.failure ??= error instanceof Violation ? error : new Violation(promise, detail);
  };

  /** Runs a check from inside a node, which must not see its exception. */
  guard(run: () => void): void {
    try {
      run();
    } catch (error) {
      this.fail(error);
    }
  }

  /** Gives settings to all machines, also to later ones. Call it before they start. */
  configureAll(settings: Partial<Config>): void {
    this.#settings = settings;
    this.machines.forEach((machine) => machine.configure(settings));
  }

  /** Adds a machine. Does not start it. */
  addMachine(id: NodeId, config: Partial<Config>): Machine {
    const { scenario, time, network, loads, plan } = this;
    const random = this.random.fork();
    const disk = new Disk({
      ...{ nodeId: id, time, random: random.fork(), writeMsMax: scenario.diskMs },
      hasSmallPayloads: true,
      onIdentity: (identity) => {
        this.guard(() => this.#founding.written(identity, this.machines));
        this.parts.forEach((part) => part.onIdentityWritten?.());
      },
    });
    const machine = new Machine({
      ...{ time, network, disk, random, loads, drift: scenario.drift, largeLimits: plan.limits },
      config: configOf(scenario, id, { ...this.#settings, ...config }),
      address: `${id}:7080`,
      bootstrapHash: bootstrapHashOf(scenario),
      events: this.machineEvents(),
    });
    this.machines.push(machine);
    this.outcasts.forEach((outcast) => network.wall(outcast.id, id));
    return machine;
  }

  /** Returns the way to the nodes for the clients of a generation. */
  clientsOf(feature: Feature | (() => Feature), generation = this.generation): Asker {
    const { asking, time } = this;
    return {
      pickMachine: () => asking.pickMachine(),
      ask: async (machine, writes, run) => {
        if (generation.isOver) {
          await time.pause(1);
          return { type: "failed", reason: "recovery" };
        }
        const sinceMs = time.now;
        const ending = await generation.await(writes, asking.ask(machine, writes, run));
        const outcome = this.#record(
          typeof feature === "string" ? feature : feature(),
          sinceMs,
          ending,
        );
        if (this.plan.isCalm === true && !/^(ok|lock_lost|no_ttl_group)$/.test(outcome)) {
          this.fail(new Violation("clients notice nothing", outcome));
        }
        return ending;
      },
    };
  }

  /** Sends the request of a client through a random node. */
  request<T>(
    feature: Feature,
    writes: boolean,
    run: (node: ClusterNode, call: Call) => Promise<T>,
    generation = this.generation,
  ): Promise<Ending<T>> {
    return this.clientsOf(feature, generation).ask(
      this.asking.pickMachine(),
      writes,
      (node, context, gone) => withCall(node, context, gone, (call) => run(node, call)),
    );
  }

  /** Sends the request of an operator, who is more patient than clients. */
  async operate<T>(
    feature: Feature | null,
    run: (node: ClusterNode, call: Call) => Promise<T>,
    machine = this.#operators.pickMachine(),
  ): Promise<Ending<T> & { readonly detail?: string }> {
    const sinceMs = this.time.now;
    const loop = machine.process?.loop;
    let detail = "";
    const asked = this.#operators.ask(machine, true, (node, context, gone) =>
      withCall(node, context, gone, (call) => run(node, call)).catch((error: unknown) => {
        detail = error instanceof Error ? error.message : "";
        throw error;
      }),
    );
    const ending = await new Promise<Ending<T>>((resolve) => {
      let cancel = (): void => {};
      const look = (): void => {
        cancel = this.time.after(100, () =>
          loop?.isDead ? resolve({ type: "unknown", reason: "no answer" }) : look(),
        );
      };
      look();
      void asked.then(resolve).then(() => cancel());
    });
    if (feature !== null) {
      this.#record(feature, sinceMs, ending);
    }
    // A restore and a job that changes the shards refuse each other with a general code.
    if (
      feature !== null &&
      ending.type === "failed" &&
      /chang(es|ing) the shards|a restore has begun/.test(detail)
    ) {
      this.coverage.add(feature, sinceMs, this.time.now);
    }
    return { ...ending, detail };
  }

  #record(feature: Feature, sinceMs: number, ending: Ending<unknown>): string {
    const outcome = ending.type === "done" ? "ok" : ending.reason;
    this.count(feature, outcome);
    this.count("requests", ending.type);
    if (outcome === "ok" || meetings.test(outcome)) {
      this.coverage.add(feature, sinceMs, this.time.now);
    }
    return outcome;
  }

  /** Resolves when `obstacle` returns null. Breaks the promise if that takes too long. */
  async until(
    promise: string,
    obstacle: () => string | null | Promise<string | null>,
    withinMs = healMs,
  ): Promise<void> {
    const endMs = this.time.now + withinMs;
    for (let found; (found = await obstacle()) !== null; await this.time.pause(50)) {
      const what = found;
      check(this.time.now < endMs, promise, () => what);
    }
  }

  /** Repeats the request of an operator until it succeeds. */
  async insist<T>(promise: string, run: (node: ClusterNode, call: Call) => Promise<T>): Promise<T> {
    const values: T[] = [];
    await this.until(promise, async () => {
      const ending = await this.operate(null, run);
      if (ending.type !== "done") {
        return `${ending.reason}: ${ending.detail}`;
      }
      values.push(ending.value);
      return null;
    });
    return values[0] as T;
  }

  /** Compares all replicas. Must also be called before machines are lost. */
  look(): void {
    const machines = [...this.machines, ...this.doubles].filter((it) => !this.#followsOutcasts(it));
    if (this.#forgotten.size > 0) {
      this.#noticeReusedIds();
    }
    for (const { process } of machines) {
      for (const replica of process?.node.multiRaft.replicas() ?? []) {
        if (this.#isObserved(replica) && !replica.raft.isQuarantined) {
          this.logs.reach(replica, this.time.now);
        }
      }
    }
    this.oracle.look(machines, this.#isObserved);
    this.acknowledged.look(machines, this.#isObserved);
    checkOneCluster(machines);
    this.parts.forEach((part) => part.look?.());
  }

  /** A node can join the lost nodes behind their partition, and then has shards of that side. */
  #followsOutcasts({ process }: Machine): boolean {
    const meta = process?.node.multiRaft.replica(metaShard);
    if (!meta || !this.logs.isOutdated(meta)) {
      return false;
    }
    if ([...this.outcasts].some(({ id, isUp }) => isUp && id === meta.raft.leader)) {
      this.#strays.add(meta);
    }
    return this.#strays.has(meta);
  }

  /** Shows a step to all parts. */
  onStep(step: AppliedStep): void {
    const replica = this.#observed(step.leader, step.shard);
    if (replica !== null) {
      this.logs.reach(replica, this.time.now);
      this.hasMoved ||= step.name === "arcs_open";
      this.guard(() => this.parts.forEach((part) => part.onStep?.(step)));
    }
  }

  /** Takes machines out of the cluster. They are observed until a recovery has begun. */
  castOut(lost: readonly Machine[]): void {
    const { machines, outcasts, network } = this;
    this.#ignoresOutcasts = false;
    machines.splice(0, Infinity, ...machines.filter((machine) => !lost.includes(machine)));
    for (const machine of lost) {
      outcasts.add(machine);
      machine.isGone = true;
      machines.forEach(({ id }) => network.wall(machine.id, id));
    }
  }

  /** Records that a recovery has lost data. */
  loseData(): void {
    this.lossMs = this.time.now;
    this.generations.filter(({ isOver }) => isOver).forEach((each) => (each.hasLoss = true));
  }

  release(): void {
    this.asking.release();
    this.#operators.release();
  }

  machineEvents(): MachineEvents {
    return {
      note: this.note,
      archive: (machine, timers) => (this.archive ?? assert.fail("no target"))(machine, timers),
      onStarted: (machine) => this.#onStarted(machine),
      onUncaught: (node, error) => this.fail(error, `no-uncaught-exception at ${node}`),
      onFatal: (node, error) => {
        const machine = this.#machineAt(node);
        this.note(`${node} stops: ${error.message}`);
        if (!machine || !this.parts.some((part) => part.onFatal?.(machine, error))) {
          this.fail(error);
        }
      },
      onChanges: () => {},
      onStatesDiffer: (node, shard, finding) =>
        this.guard(() => this.#differs(node, shard, finding)),
      onSnapshot: (node, shard) => {
        this.count("events", "snapshot");
        this.oracle.renewed(node, shard);
      },
      onPeerAccepted: (node, peer) => this.guard(() => checkAccepted(node, peer)),
    };
  }

  #onStarted(machine: Machine): void {
    const { hub, multiRaft } = machine.process?.node as ClusterNode;
    const wake = multiRaft.wake.bind(multiRaft);
    hub.listen((changes) => this.guard(() => this.#onChanges(machine, changes)));
    // A recovery wakes a replica in the same step in which it forces it.
    multiRaft.wake = (shard) => {
      const replica = multiRaft.replica(shard);
      if (replica !== null && this.logs.isRevived(replica)) {
        this.guard(() => this.#onRevival(machine, replica));
      } else if (replica?.raft.term === this.recoveryTerm && this.recoveryTerm > 0) {
        // A crash has lost the forced write before anybody could see it, and this is another one.
        this.#forget(shard);
      }
      wake(shard);
    };
    this.parts.forEach((part) => part.onStarted?.(machine));
  }

  #onChanges(machine: Machine, changes: ShardChanges): void {
    const replica = this.#observed(machine, changes.shard);
    if (replica?.machine instanceof KvStateMachine && changes.index % 64 === 0) {
      // The collector has had time to delete the files of the older previous values.
      const { history } = replica.machine;
      const from = LogIndex(Math.max(history.goneIndex, changes.index - 256));
      [...(history.since(from) ?? [])].forEach(({ events }) => events.forEach(wholeEvent));
    }
    const place =
      replica &&
      this.oracle.applied(machine.id, changes, () => this.logs.reach(replica, this.time.now));
    if (place !== null) {
      const events = changes.events.map(wholeEvent);
      this.chronicle.add(events, place, this.time.now);
      this.parts.forEach((part) => part.onChanges?.({ ...changes, events }));
    }
  }

  #onRevival(machine: Machine, replica: Replica): void {
    const { shard, raft } = replica;
    // A node that has just started may not have applied the first map yet.
    const known = machine.process?.node.meta.map?.shards.map(({ id }) => id) ?? null;
    const hasLoss = this.logs.revive(replica, this.time.now);
    this.count(
      "revived shards",
      `${shard === metaShard ? "meta" : "data"}${hasLoss ? " with loss" : ""}`,
    );
    this.#ignoresOutcasts = true;
    this.#forget(shard);
    for (const id of shard === metaShard ? this.logs.shards : []) {
      if (known === null ? id > this.scenario.shards : !known.includes(id)) {
        this.#forgotten.add(id);
      }
    }
    if (raft.term > this.recoveryTerm) {
      this.recoveryTerm = raft.term;
      this.generation.end(this.time.now);
      this.generations.push(new Generation(this.generations.length + 1));
      this.onGeneration();
    }
    if (hasLoss && shard !== metaShard && !isNamespace(shard)) {
      this.loseData();
      this.#loseMovedWrites(machine, shard);
    }
    this.parts.forEach((part) => part.onRevival?.(shard));
  }

  /** A survivor that has missed a move to a forgotten shard has also missed the writes there. */
  #loseMovedWrites({ process }: Machine, shard: ShardId): void {
    for (const [key, changes] of this.chronicle.changes) {
      const hasLeft = changes.some(({ place }) => place && this.#forgotten.has(place.shard));
      if (hasLeft && process?.node.router.shardOf(Buffer.from(key)) === shard) {
        this.chronicle.giveUp(key, this.logs.keptUntilMs(shard), this.time.now);
      }
    }
  }

  #noticeReusedIds(): void {
    for (const { id } of this.map?.shards ?? []) {
      if (this.#forgotten.delete(id)) {
        this.logs.forget(id);
        this.oracle.changes.delete(id);
        this.#forget(id);
      }
    }
  }

  #forget(shard: ShardId): void {
    this.oracle.forget(shard);
    this.acknowledged.forget(shard);
  }

  readonly #isObserved = (replica: Replica): boolean =>
    !this.logs.isOutdated(replica) && !this.#forgotten.has(replica.shard);

  #observed(machine: Machine, shard: ShardId): Replica | null {
    const replica = machine.process?.node.multiRaft.replica(shard) ?? null;
    const isIgnored = this.#ignoresOutcasts && this.outcasts.has(machine);
    return replica === null || isIgnored || this.logs.isOutdated(replica) ? null : replica;
  }

  #differs(id: NodeId, shard: ShardId, finding: StateDifference): void {
    this.oracle.differs(id, shard, finding);
    const multiRaft = this.#machineAt(id)?.process?.node.multiRaft;
    if (finding.odd.includes(id) && multiRaft !== undefined) {
      this.oracle.leaves(multiRaft, shard);
    }
  }

  #machineAt(place: NodeId): Machine | undefined {
    const isThere = (machine: Machine): boolean => machine.place === place;
    return this.machines.find(isThere) ?? [...this.doubles, ...this.outcasts].find(isThere);
  }
}

function wholeEvent(event: ChangeEvent): ChangeEvent {
  const whole = withPrevious(event);
  check(whole !== null, "previous values stay", () => `lost at revision ${event.revision}`);
  return whole as ChangeEvent;
}
