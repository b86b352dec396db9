import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { Prng } from "../../support/prng.ts";
import type { Disk } from "../node/disk.ts";
import type { Machine } from "../node/machine.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { Operator } from "../recovery/operator.ts";
import { check } from "../violation.ts";
import type { SeedResult } from "../worlds.ts";
import { Judge } from "./judge.ts";
import { Scene } from "./scene.ts";

/** The result of a seed, with the names of what has happened in it. */
export interface CopiesResult extends SeedResult {
  readonly seen: readonly string[];
}

const tailLines = 60;
/** Numbers of nodes and of replicas. */
const shapes = [
  [1, 1],
  [2, 2],
  [3, 1],
  [3, 3],
  [3, 3],
  [3, 3],
  [3, 3],
  [3, 3],
  [4, 3],
  [5, 3],
  [5, 5],
] as const;
/** Settings that save processor time. An election timeout stays one second. */
const cheap = { tickMs: 125, electionTicks: 8, heartbeatTicks: 3, rowCacheBytes: 65_536 };
/** The messages with which a node may stop. */
const goodReasons = /has acknowledged writes of shard|has gone back to an earlier state/;
/** Events that show what a seed has tested. */
const marks = {
  decisions: /the cluster goes on with these copies/,
  "late copies": /has gone on with --accept-old-copy/,
  "old copies with a witness": /has seen a later state of it/,
  "contradicted leaders": /has acknowledged writes of shard \d+ that its leader/,
  "copies with unique writes": /but has acknowledged writes/,
  recoveries: /restarts shard/,
};

/** Plays one seed; see README.md. */
class Run {
  readonly #random: Prng;
  readonly #scene: Scene;
  readonly #judge: Judge;
  readonly #note: (what: string) => void;
  readonly #copies = new Map<Machine, Disk[]>();
  /** The nodes that have the flag in their command for ever. */
  readonly #flagged: ReadonlySet<Machine>;
  readonly #hasNamespace: boolean;
  #writes = 0;

  constructor(random: Prng, cluster: ScriptedCluster) {
    this.#random = random;
    this.#scene = new Scene(cluster);
    this.#judge = new Judge(this.#scene);
    this.#note = (what) => cluster.onNote(what);
    const share = random.pick([0, 0, 0, 0, 0.5, 1]);
    this.#flagged = new Set(cluster.machines.filter(() => random.chance(share)));
    this.#hasNamespace = random.chance(0.3);
    cluster.onRefusal = (machine, { message }) => {
      this.#note(`${machine.id} stops: ${message}`);
      check(goodReasons.test(message), "no-surprise", () => `${machine.id}: ${message}`);
      if (message.includes("has acknowledged writes")) {
        this.#judge.conflicts(machine);
      }
      this.#stop(machine);
    };
  }

  async play(): Promise<void> {
    const { cluster } = this.#scene;
    const random = this.#random;
    const isReady = () =>
      cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
    await cluster.until(isReady, 10_000);
    if (this.#hasNamespace) {
      await this.#fillNamespace();
    }
    await this.#write();
    await cluster.pass(300);
    this.#copy(cluster.machines);
    for (let rounds = random.pick([1, 1, 1, 2, 2, 3]); rounds > 0; rounds--) {
      await this.#live();
      const any = () => this.#rollBack();
      const aimed = [() => this.#hideWrite(), () => this.#startLate()];
      await (cluster.machines.length >= 3 ? random.pick([any, any, ...aimed]) : any)();
      await this.#settle();
    }
  }

  /** An empty namespace does not raise its revision, so every copy must have a key in it. */
  async #fillNamespace(): Promise<void> {
    const { cluster } = this.#scene;
    await cluster.run(
      "n1",
      ({ reconfigurations }) => reconfigurations.namespaces.put("default", {}),
      20_000,
    );
    await cluster.pass(500);
    const written = await this.#scene.putInNamespace(cluster.machine("n1"), "first");
    check(written !== null, "liveness", () => "a new namespace takes no write");
    check(await this.#scene.becomesWhole(20_000), "liveness", () => "a namespace stays incomplete");
  }

  /** Lets the cluster write, elect and lose nodes for a while, and copies disks meanwhile. */
  async #live(): Promise<void> {
    const { cluster } = this.#scene;
    const random = this.#random;
    for (let steps = random.between(1, 4); steps > 0; steps--) {
      const machine = random.pick(cluster.machines);
      if (machine.isUp && random.chance(0.5)) {
        this.#stop(machine);
      } else if (random.chance(0.7)) {
        await this.#start(machine, false);
      }
      await this.#write();
      await cluster.pass(random.pick([20, 300, 1200]));
      this.#copy(cluster.machines.filter(() => random.chance(0.4)));
    }
  }

  /** Puts any nodes back, stops some others, and starts all in any order. */
  async #rollBack(): Promise<void> {
    const { cluster } = this.#scene;
    const random = this.#random;
    const share = random.pick([0.3, 0.6, 1, 1]);
    const chosen = cluster.machines.filter(() => random.chance(share));
    const stopShare = random.pick([0.5, 1, 1]);
    if (chosen.length > 0) {
      this.#judge.rollsBack();
    }
    if (this.#flagged.size > 0) {
      this.#judge.givesWord();
    }
    for (const machine of cluster.machines) {
      if (chosen.includes(machine)) {
        const copies = this.#copies.get(machine) ?? [];
        const at = random.range(0, copies.length);
        this.#note(`${machine.id} is put back to its copy ${at}`);
        this.#putBack(machine, copies[at] as Disk);
      } else if (random.chance(stopShare)) {
        machine.end("killed");
      }
    }
    const flagShare = random.pick([0, 0, 0.5, 1, 1]);
    const down = cluster.machines.filter(({ isUp }) => !isUp);
    for (const machine of random.sample(down, down.length)) {
      await this.#start(machine, random.chance(flagShare));
      if (random.chance(0.6)) {
        await this.#goOn(flagShare);
      }
    }
  }

  /** Lets a majority of copies decide and write, before the nodes with later states start. */
  async #startLate(): Promise<void> {
    const { cluster } = this.#scene;
    const random = this.#random;
    const late = random.sample(cluster.machines, Math.floor((cluster.machines.length - 1) / 2));
    const early = cluster.machines.filter((machine) => !late.includes(machine));
    this.#judge.rollsBack();
    cluster.machines.forEach((machine) => machine.end("killed"));
    for (const machine of early) {
      this.#putBack(machine, random.pick(this.#copies.get(machine) ?? []));
      await this.#start(machine, true);
    }
    await cluster.pass(4000);
    await this.#goOn(0.5);
    for (const machine of late) {
      await this.#start(machine, random.chance(0.5));
    }
  }

  /** Lets a majority without a witness go on, while the only node with a write is down. */
  async #hideWrite(): Promise<void> {
    const { cluster } = this.#scene;
    const random = this.#random;
    const [holder, ...others] = random.sample(cluster.machines, cluster.machines.length);
    for (const machine of cluster.machines.filter(({ isUp }) => !isUp)) {
      await this.#start(machine, false);
    }
    const laggards = others.slice(0, Math.floor(others.length / 2));
    laggards.forEach((machine) => this.#stop(machine));
    await cluster.pass(random.pick([10, 2500]));
    const copies = others.slice(laggards.length).map((each) => [each, each.disk.copy()] as const);
    await this.#write();
    await cluster.pass(1500);
    if (holder !== undefined && random.chance(0.4)) {
      // The holder becomes an old copy, and a laggard is its witness.
      const copy = holder.disk.copy();
      copies.forEach(([machine]) => machine.end("killed"));
      await this.#start(holder, false);
      await this.#start(random.pick(laggards), false);
      copies.push([holder, copy]);
    }
    // A node notes what it has seen a moment later, so a crash can undo that.
    if (random.chance(0.5)) {
      (copies.find(([machine]) => machine === holder)?.[1] ?? holder?.disk)?.seen.clear();
    }
    this.#judge.rollsBack();
    cluster.machines.forEach((machine) => machine.end("killed"));
    copies.forEach(([machine, copy]) => this.#putBack(machine, copy));
    for (const machine of others) {
      await this.#start(machine, false);
    }
    await cluster.pass(2000);
    for (let writes = random.pick([0, 1, 20]); writes > 0; writes--) {
      writes = (await this.#write()) ? writes : 0;
    }
    await cluster.pass(1500);
  }

  #putBack(machine: Machine, copy: Disk): void {
    this.#scene.putBack(machine, copy);
    // A node that was copied in the middle of a decision goes on with it.
    if (copy.starts?.promised) {
      this.#judge.givesWord();
    }
  }

  /** Lets the running nodes work. One may start again, also in the middle of a decision. */
  async #goOn(flagShare: number): Promise<void> {
    const { cluster } = this.#scene;
    const random = this.#random;
    const isMany = 2 * this.#scene.running.length >= cluster.machines.length;
    await cluster.pass(isMany ? random.pick([500, 2500, 4500, 4500]) : 300);
    for (let writes = isMany ? random.pick([1, 1, 8]) : 0; writes > 0; writes--) {
      writes = (await this.#write()) ? writes : 0;
    }
    await cluster.pass(random.pick([0, 1000]));
    this.#copy(cluster.machines.filter(() => random.chance(0.2)));
    const restartShare = random.pick([0, 0, 0.5, 1]);
    for (const machine of this.#scene.running.filter(() => random.chance(restartShare))) {
      await this.#start(machine, random.chance(flagShare / 2));
    }
  }

  /** Follows the messages until the cluster is whole: first the flag, and then a recovery. */
  async #settle(): Promise<void> {
    const scene = this.#scene;
    const { cluster } = scene;
    const startAll = async (withFlag: boolean): Promise<void> => {
      for (const machine of cluster.machines.filter(({ isUp }) => withFlag || !isUp)) {
        await this.#start(machine, withFlag);
      }
    };
    await startAll(false);
    if (!(await scene.becomesWhole(9000))) {
      await cluster.pass(2000);
      this.#judge.checkKept();
      this.#note("the operator starts all nodes with the flag");
      await startAll(true);
      if (!(await scene.becomesWhole(20_000))) {
        await this.#recover();
      }
    }
    check(await this.#write(), "liveness", () => "a whole cluster takes no write");
    await cluster.pass(300);
    this.#judge.checkWhole();
  }

  async #recover(): Promise<void> {
    const { cluster } = this.#scene;
    const via = this.#scene.running.find(({ process }) => process?.node.meta.map);
    const result = await new Operator(cluster).recover(via?.id ?? "n1");
    const problem = result instanceof ServiceError ? result.message : "";
    const isWhole = problem === "" && (await this.#scene.becomesWhole(60_000));
    check(isWhole, "liveness", () => `neither the flag nor a recovery has helped. ${problem}`);
  }

  async #start(machine: Machine, withFlag: boolean): Promise<void> {
    const hasFlag = withFlag || this.#flagged.has(machine);
    if (hasFlag) {
      this.#note(`${machine.id} gets the flag`);
      this.#judge.givesWord();
    }
    await this.#scene.start(machine, hasFlag);
    const { process } = machine;
    // The store is open, and no peer has been heard yet.
    await this.#scene.cluster.until(() => (process?.node.multiRaft.replicaCount ?? 1) > 0, 9000);
    this.#judge.look(machine, true);
    await this.#scene.cluster.pass(this.#random.pick([1, 50]));
  }

  #stop(machine: Machine): void {
    if (machine.isUp) {
      this.#judge.look(machine);
      machine.end(this.#random.pick(["killed", "power"] as const));
    }
  }

  #copy(machines: readonly Machine[]): void {
    for (const machine of machines) {
      const copies = this.#copies.get(machine) ?? [];
      this.#note(`${machine.id} gets its copy ${copies.length}`);
      this.#copies.set(machine, [...copies, machine.disk.copy()]);
    }
  }

  /** Writes a new key through any node. Resolves to whether it was acknowledged. */
  async #write(): Promise<boolean> {
    const { running } = this.#scene;
    if (running.length === 0) {
      return false;
    }
    const via = this.#random.pick(running);
    const name = `k${++this.#writes}`;
    const written = await this.#scene.put(via, name);
    this.#note(`${name} through ${via.id}: ${JSON.stringify(written)}`);
    if (written === null) {
      return false;
    }
    this.#judge.acknowledged(via, name, written);
    const inNamespace = this.#hasNamespace ? await this.#scene.putInNamespace(via, name) : null;
    if (inNamespace !== null) {
      this.#judge.acknowledged(via, null, inNamespace);
    }
    return true;
  }
}

/** Runs one seed. */
export async function runSeed(
  seed: number,
  _isOdd = false,
  onLine?: (line: string) => void,
): Promise<CopiesResult> {
  const random = new Prng(seed);
  const [count, replicationFactor] = random.pick(shapes);
  const short = { logRetainedEntries: 4, logRetainedBytes: 2000 };
  const logs = random.pick([{}, short, { ...short, logDiskBytes: 0 }]);
  const config = { shards: random.pick([1, 1, 2]), replicationFactor, ...logs };
  const lines = [`${count} nodes with ${JSON.stringify(config)}`];
  lines.forEach((line) => onLine?.(line));
  let failure: string | null = null;
  try {
    const cluster = await ScriptedCluster.start(count, { ...config, ...cheap }, seed);
    cluster.beatMs = 1000;
    cluster.onNote = (what) => {
      const line = `${cluster.time.now.toFixed(0).padStart(6)} ${what}`;
      lines.push(line);
      onLine?.(line);
    };
    await new Run(random, cluster).play();
  } catch (error) {
    const { stack, cause } = error as Error;
    failure = [stack, (cause as Error | undefined)?.stack ?? []].flat().join("\n");
  }
  const seen = Object.entries(marks).flatMap(([name, pattern]) =>
    lines.some((line) => pattern.test(line)) ? name : [],
  );
  return { seed, failure, tail: failure === null ? [] : lines.slice(-tailLines), seen };
}

/** Returns for each kind of event in how many seeds it has happened. */
export function summarise(results: readonly CopiesResult[]): readonly string[] {
  return Object.keys(marks).map(
    (name) => `${name}: ${results.filter(({ seen }) => seen.includes(name)).length} seeds`,
  );
}
