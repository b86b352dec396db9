import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import type { Finding } from "../../../cluster/multiraft/state-comparison.ts";
import { type NodeId, NodeId as makeNodeId, type ShardId } from "../../../cluster/types.ts";
import { Refusal } from "../../../server/member/refusal.ts";
import { StoreFailure } from "../../../storage/disk/failure.ts";
import { Prng } from "../../support/prng.ts";
import { Client } from "../../workload/client.ts";
import { History } from "../../workload/history.ts";
import { Administrator, bootstrapHashOf } from "./administrator.ts";
import { AcknowledgedLogs } from "./acknowledged-logs.ts";
import { checkDigests, disagreementOf } from "./agreement.ts";
import { Asking } from "./asking.ts";
import { BackupTaker } from "./backup-taker.ts";
import { Disk } from "./disk.ts";
import { Violation } from "../violation.ts";
import { Fillers } from "./fillers.ts";
import { checkHistory } from "./history-check.ts";
import { HeldReads } from "./held-reads.ts";
import { readThroughLaggard } from "./laggard.ts";
import { checkAccepted, checkOneCluster, FoundingCheck } from "./identity-checks.ts";
import { IdentityFaults } from "./identity-faults.ts";
import { JobFaults } from "./job-faults.ts";
import { Loads } from "./loads.ts";
import { Machine, type MachineEvents } from "./machine.ts";
import { Nemesis } from "./nemesis.ts";
import { Network } from "./network.ts";
import { Oracle } from "./oracle.ts";
import type { Report } from "./report.ts";
import { configOf, type Scenario } from "./scenario.ts";
import { SimulatedDoors } from "./simulated-door.ts";
import { Trace } from "./trace.ts";
import { VirtualTime } from "./virtual-time.ts";
import { watchedPrefixes, Watcher } from "./watcher.ts";

/** Maximum time after the end of all faults until every shard accepts a write. */
const livenessMs = 10_000;
const lookEveryMs = 25;
const tailEvents = 60;

/** Runs one simulated cluster with its clients, from its founding to the last check. */
export class Simulation {
  readonly #scenario: Scenario;
  readonly #time = new VirtualTime();
  readonly #trace: Trace;
  readonly #oracle = new Oracle();
  readonly #acknowledged = new AcknowledgedLogs();
  readonly #founding = new FoundingCheck();
  readonly #history = new History();
  readonly #machines: readonly Machine[];
  readonly #loads = new Loads(this.#time, () => this.#machines);
  /** Additional processes that use the id of an existing node. */
  readonly #doubles: Machine[] = [];
  readonly #identityFaults: IdentityFaults;
  readonly #network: Network;
  readonly #asking: Asking;
  readonly #administrator: Administrator;
  readonly #nemesis: Nemesis;
  readonly #clients: readonly Client[];
  readonly #watchers: readonly Watcher[];
  /** Additional reads by lease, or null in runs without them. */
  readonly #heldReads: HeldReads | null;
  /** Additional writes, or null in runs without them. */
  readonly #fillers: Fillers | null;
  readonly #backups: BackupTaker;
  #failure: Violation | null = null;
  #undecided = 0;

  /**
   * Creates the cluster.
   *
   * @param onLine receives the description of each event when it happens
   */
  constructor(scenario: Scenario, onLine: (line: string) => void = () => {}) {
    this.#scenario = scenario;
    this.#trace = new Trace(tailEvents, onLine);
    const random = new Prng(scenario.seed ^ 0x5eed);
    const time = this.#time;
    this.#network = new Network({
      scenario: scenario.network,
      time,
      random: random.fork(),
      arrive: (at, run) => this.#machine(at)?.arrive(run),
      onFrame: (from, frame) =>
        this.#ask(() => {
          this.#oracle.sent(from, frame);
          this.#acknowledged.sent(from, frame);
        }),
    });
    const ids = Array.from({ length: scenario.nodes }, (_, at) => makeNodeId(`n${at + 1}`));
    const addresses = new Map(ids.map((id) => [id, `${id}:7080`]));
    this.#machines = ids.map((id) => this.#makeMachine(id, addresses, random.fork()));
    this.#backups = this.#makeBackupTaker();
    this.#asking = this.#makeAsking(random.fork());
    this.#administrator = new Administrator({
      scenario,
      time,
      machines: this.#machines,
      asking: this.#asking,
      onViolation: (violation) => this.#fail("revoked", violation),
    });
    this.#identityFaults = this.#makeIdentityFaults();
    this.#nemesis = new Nemesis({
      identityFaults: this.#identityFaults,
      jobFaults: this.#makeJobFaults(),
      scenario,
      time,
      random: random.fork(),
      machines: this.#machines,
      network: this.#network,
      asking: this.#asking,
      note: (what) => this.#note(what),
      onDiverged: (node, shard) => {
        this.#note(`${node} goes wrong in shard ${shard}`);
        this.#oracle.diverged(node, shard);
      },
      onChosen: (shard) => this.#loads.ignore(shard),
      onError: (error) => this.#fail("no-surprise", error),
    });
    this.#clients = Array.from({ length: scenario.clients.count }, (_, at) => {
      return new Client({
        name: `c${at + 1}`,
        scenario: scenario.clients,
        time,
        random: random.fork(),
        doors: new SimulatedDoors(this.#asking),
        history: this.#history,
        note: (what) => this.#note(what),
      });
    });
    this.#watchers = this.#makeWatchers(random);
    this.#heldReads = !scenario.clients.usesLeases
      ? null
      : new HeldReads({
          keys: Array.from({ length: scenario.clients.keys }, (_, at) => `register${at + 1}`),
          time,
          random: random.fork(),
          doors: new SimulatedDoors(this.#asking),
          history: this.#history,
        });
    this.#fillers = scenario.weights.strand === 0 ? null : this.#makeFillers(random.fork());
  }

  #makeFillers(random: Prng): Fillers {
    return new Fillers({ time: this.#time, random, doors: new SimulatedDoors(this.#asking) });
  }

  #makeBackupTaker(): BackupTaker {
    return new BackupTaker({
      scenario: this.#scenario,
      time: this.#time,
      machines: this.#machines,
      oracle: this.#oracle,
      onError: (error) => this.#fail("backups", error),
    });
  }

  #makeAsking(random: Prng): Asking {
    return new Asking({
      time: this.#time,
      random,
      machines: this.#machines,
      doubles: this.#doubles,
      timeoutMs: this.#scenario.clients.timeoutMs,
      onUnexpected: (error) => this.#fail("typed-errors", error),
      token: () => this.#administrator.token,
    });
  }

  #makeWatchers(random: Prng): readonly Watcher[] {
    return Array.from({ length: this.#scenario.watchers }, (_, at) => {
      const draw = random.fork();
      const prefix = draw.pick(watchedPrefixes);
      return new Watcher({
        name: `w${at + 1}`,
        prefix,
        isExact: /\d$/.test(prefix),
        time: this.#time,
        random: draw,
        machines: this.#machines,
        note: (what) => this.#note(what),
      });
    });
  }

  /** Number of changes that watchers received. If it is 0, the run has not tested watches. */
  get #watchedCount(): number {
    return this.#watchers.flatMap((watcher) => watcher.spans.flatMap(({ seen }) => seen)).length;
  }

  /** Runs the simulation. Never rejects: if a check fails, the report contains the violation. */
  async run(): Promise<Report> {
    const onRejection = (error: unknown): void => this.#fail("no-unhandled-rejection", error);
    process.on("unhandledRejection", onRejection);
    try {
      await this.#live();
    } catch (error) {
      this.#fail("no-surprise", error);
    }
    await new Promise((resolve) => setImmediate(resolve));
    const report = this.#report();
    this.#asking.release();
    await new Promise((resolve) => setImmediate(resolve));
    process.off("unhandledRejection", onRejection);
    return report;
  }

  #report(): Report {
    return {
      scenario: this.#scenario,
      failure: this.#failure,
      traceHash: this.#trace.hash,
      tail: this.#trace.tail,
      events: this.#time.ran,
      simulatedMs: this.#time.now,
      operations: this.#history.counts,
      faults: this.#nemesis.counts,
      undecided: this.#undecided,
      watched: this.#watchedCount,
      digests: this.#network.digests,
      backups: this.#backups.count,
      odd: this.#oracle.oddOnes,
    };
  }

  async #live(): Promise<void> {
    const { faultMs } = this.#scenario;
    this.#look();
    this.#nemesis.disturbFounding();
    this.#machines.forEach((machine) => void machine.start());
    this.#administrator.start();
    this.#clients.forEach((client) => client.start());
    this.#watchers.forEach((watcher) => watcher.start());
    this.#heldReads?.start();
    this.#fillers?.start();
    await this.#pass(1500);
    this.#nemesis.start();
    this.#backups.start();
    this.#loads.disturb(new Prng(this.#scenario.seed ^ 0x10ad));
    await this.#pass(faultMs);
    this.#note("healing");
    void this.#nemesis.heal();
    this.#loads.calmDown();
    this.#heldReads?.stop();
    this.#fillers?.stop();
    this.#backups.stop();
    const clientsDone = Promise.all(this.#clients.map((client) => client.stop()));
    await this.#checkLiveness();
    await this.#within(20_000, clientsDone, "clients-end");
    await this.#checkAgreement();
    await this.#within(20_000, this.#administrator.finish(), "revoked");
    await this.#within(20_000, this.#loads.gathered(), "leaderships-gather");
    await this.#within(60_000, this.#backups.finish(), "backups");
    await this.#readAll();
    this.#watchers.forEach((watcher) => watcher.stop());
    this.#undecided = checkHistory({
      scenario: this.#scenario,
      history: this.#history,
      oracle: this.#oracle,
      watchers: this.#watchers,
      refused: this.#fillers?.refused ?? [],
    });
    const lagging = readThroughLaggard({
      time: this.#time,
      network: this.#network,
      machines: this.#machines,
    });
    await this.#within(
      livenessMs,
      lagging.then(() => true),
      "laggards-serve",
    );
  }

  /** Advances the simulated time. */
  async #pass(ms: number): Promise<void> {
    await this.#time.runUntil(this.#time.now + ms, () => this.#failure !== null);
    this.#throwFailure();
  }

  /** Advances the simulated time until a promise resolves. */
  async #within<T>(ms: number, promise: Promise<T>, what: string): Promise<T> {
    const done: T[] = [];
    promise.then((value) => done.push(value)).catch((error: unknown) => this.#fail(what, error));
    const isOver = (): boolean => this.#failure !== null || done.length > 0;
    await this.#time.runUntil(this.#time.now + ms, isOver);
    this.#throwFailure();
    const [value] = done;
    if (value === undefined) {
      throw new Violation(what, `not within ${ms} ms`);
    }
    return value;
  }

  /** Checks that every shard soon accepts a write through every node. */
  async #checkLiveness(): Promise<void> {
    const deadline = this.#time.now + livenessMs;
    const open = new Set(Array.from({ length: this.#scenario.shards }, (_, at) => at + 1));
    for (let round = 0; open.size > 0; round++) {
      if (this.#time.now > deadline) {
        throw new Violation("liveness", `shards ${[...open].join()} take no writes after healing`);
      }
      const [client] = this.#clients;
      const key = `alive${round}`;
      const shards = this.#machines.flatMap(({ process }) => {
        const router = process?.node.router;
        return router?.hasTable === true ? [router.shardOf(Buffer.from(key))] : [];
      });
      const [shard] = shards;
      if (client === undefined || shard === undefined || !open.has(shard)) {
        await this.#pass(1);
        continue;
      }
      const write = client.write(key, { type: "put", value: `alive.${round}`, condition: null });
      const ending = await this.#within(livenessMs, write, "liveness");
      if (ending.type === "done") {
        open.delete(shard);
      }
    }
  }

  /**
   * Checks that all replicas of a shard reach the same state. Also computes the digest of this
   * state again, and compares it with the stored digest.
   */
  async #checkAgreement(): Promise<void> {
    const deadline = this.#time.now + 15_000;
    for (;;) {
      const reason = disagreementOf(this.#machines);
      if (reason === null && !this.#oracle.oddOnes.isOpen) {
        break;
      }
      if (this.#time.now > deadline) {
        throw new Violation("agreement", reason ?? "the odd replica was not renewed");
      }
      await this.#pass(200);
    }
    await checkDigests(this.#machines, (digest) => this.#within(100, digest, "digest-is-true"));
  }

  /**
   * Reads every key once more at the end, and adds the results to the history. So the
   * linearizability check finds lost writes.
   */
  async #readAll(): Promise<void> {
    const [client] = this.#clients;
    const looked = Promise.resolve(client?.lookForJobs()).then(() => true);
    await this.#within(60_000, looked, "last-look-for-jobs");
    for (const key of this.#history.keys) {
      const pair = /^\{(.*)\}$/.exec(key)?.[1];
      for (let attempt = 0; attempt < 3; attempt++) {
        const read = pair === undefined ? client?.read(key) : client?.readPair(pair);
        await this.#within(
          livenessMs,
          Promise.resolve(read).then(() => true),
          "last-read",
        );
      }
    }
  }

  /** Runs a check. If the check throws, records the failure. */
  #ask(look: () => void): void {
    try {
      look();
    } catch (error) {
      this.#fail("no-surprise", error);
    }
  }

  #differs(id: NodeId, shard: ShardId, finding: Finding): void {
    this.#oracle.differs(id, shard, finding);
    const multiRaft = this.#machine(id)?.process?.node.multiRaft;
    if (finding.odd.includes(id) && multiRaft !== undefined) {
      this.#oracle.leaves(multiRaft, shard);
    }
  }

  #look(): void {
    this.#ask(() => {
      const machines = [...this.#machines, ...this.#doubles];
      this.#oracle.look(machines);
      this.#acknowledged.look(machines);
      checkOneCluster(machines);
    });
    this.#time.after(lookEveryMs, () => this.#look());
  }

  #machine(place: NodeId): Machine | undefined {
    return [...this.#machines, ...this.#doubles].find((machine) => machine.place === place);
  }

  #makeMachine(id: NodeId, addresses: ReadonlyMap<NodeId, string>, random: Prng): Machine {
    const [scenario, time] = [this.#scenario, this.#time];
    return new Machine({
      config: configOf(scenario, id, addresses),
      address: addresses.get(id) ?? "",
      time,
      network: this.#network,
      disk: new Disk({
        nodeId: id,
        time,
        random: random.fork(),
        writeMsMax: scenario.diskMs,
        hasSmallPayloads: true,
        onIdentity: (identity) => {
          this.#ask(() => this.#founding.written(identity, this.#machines));
          this.#identityFaults.identityWritten();
        },
      }),
      random,
      drift: scenario.drift,
      loads: this.#loads,
      bootstrapHash: bootstrapHashOf(scenario),
      events: this.#machineEvents(),
    });
  }

  #makeJobFaults(): JobFaults {
    const random = new Prng(this.#scenario.seed ^ 0x10bf);
    return new JobFaults({
      time: this.#time,
      random,
      machines: this.#machines,
      asking: this.#asking,
    });
  }

  #makeIdentityFaults(): IdentityFaults {
    return new IdentityFaults({
      scenario: this.#scenario,
      time: this.#time,
      random: new Prng(this.#scenario.seed ^ 0x1de),
      machines: this.#machines,
      doubles: this.#doubles,
      network: this.#network,
      asking: this.#asking,
      note: (what) => this.#note(what),
      restartLater: (machine) => this.#nemesis.restartLater(machine),
      onFatal: (node, error) => this.#fail(`no-surprise at a second ${node}`, error),
      events: this.#machineEvents(),
    });
  }

  #machineEvents(): MachineEvents {
    return {
      note: (what) => this.#note(what),
      onUncaught: (node, error) => this.#fail(`no-uncaught-exception at ${node}`, error),
      onFatal: (node, error) => this.#fatal(node, error),
      onChanges: (node, changes) =>
        this.#ask(() => this.#oracle.applied(node, changes, this.#time.now)),
      onStatesDiffer: (node, shard, finding) =>
        this.#ask(() => this.#differs(node, shard, finding)),
      onSnapshot: (node, shard) => this.#oracle.renewed(node, shard),
      onPeerAccepted: (node, peer) => this.#ask(() => checkAccepted(node, peer)),
    };
  }

  /**
   * Handles a process that has stopped by itself. This is correct if its disk is full, if another
   * process has taken its place, or if its release is too old. Otherwise it is a violation.
   */
  #fatal(id: NodeId, error: Error): void {
    const machine = this.#machine(id);
    this.#note(`${id} stops: ${error.message}`);
    if (error instanceof Refusal && machine && this.#identityFaults.isReplaced(machine)) {
      return;
    }
    // The cluster may have reached a higher feature level while this node returned to the previous
    // release, or counted as dead. The cluster then refuses the node.
    const isTooOld = error instanceof Refusal && machine?.mayBeTooOld(this.#machines) === true;
    if (isTooOld) {
      machine.featureLevel = newestFeatureLevel;
    } else if (!(error instanceof StoreFailure) || error.code !== "disk_full") {
      this.#fail("no-surprise", error);
      return;
    }
    if (machine !== undefined) {
      this.#time.after(0, () => {
        machine.end("killed");
        this.#nemesis.restartLater(machine);
      });
    }
  }

  #note(what: string): void {
    this.#trace.note(this.#time.now, what);
  }

  /** Records a failure, unless an earlier failure was recorded. */
  #fail(promise: string, error: unknown): void {
    const detail = error instanceof Error ? (error.stack ?? error.message) : String(error);
    this.#failure ??= error instanceof Violation ? error : new Violation(promise, detail);
  }

  #throwFailure(): void {
    if (this.#failure !== null) {
      throw this.#failure;
    }
  }
}
