import { type NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/api/errors.ts";
import type { ClusterNode } from "../../../server/member/cluster-node.ts";
import { positionAt } from "../../../server/watch/positions.ts";
import { Prng } from "../../support/prng.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { check } from "../violation.ts";
import { bareShards, Operator } from "./operator.ts";

/** How nodes are lost: they end, continue behind a partition, or lose their disks. */
type Loss = "ended" | "parted" | "wiped";

const keys = Array.from({ length: 12 }, (_, at) => `key-${at}`);
const attemptsMax = 6;
const healMs = 120_000;

/** One seeded run: a cluster works, loses a majority, is recovered under faults, and grows back. */
export class Disaster {
  /** The events so far, for the report of a failure and for the summary. */
  readonly notes: string[] = [];
  readonly #random: Prng;
  readonly #cluster: ScriptedCluster;
  readonly #operator: Operator;
  readonly #lost: readonly NodeId[];
  readonly #kept: readonly NodeId[];
  readonly #loss: Loss;
  /** Values are a counter. For each key, the largest value that a surviving node has applied. */
  readonly #survived = new Map<string, number>();
  /** For each shard, the last position of a watch before the recovery. */
  readonly #positions = new Map<ShardId, number>();
  readonly #revived = new Set<ShardId>();
  #counter = 0;
  /** The largest revision or token that a client has received before the recovery. */
  #highest = 0;

  private constructor(random: Prng, cluster: ScriptedCluster) {
    this.#random = random;
    this.#cluster = cluster;
    this.#operator = new Operator(cluster);
    const ids = cluster.machines.map(({ id }) => id);
    this.#lost = random.sample(ids, ids.length === 3 ? 2 : random.pick([2, 3, 3]));
    this.#kept = ids.filter((id) => !this.#lost.includes(id));
    this.#loss = random.pick(["ended", "parted", "wiped"]);
    this.notes.push(`${this.#lost.length} of ${ids.length} ${this.#loss}`);
  }

  static async start(seed: number): Promise<Disaster> {
    const random = new Prng(seed);
    const count = random.pick([3, 5, 5]);
    const replicationFactor = count === 5 ? random.pick([3, 3, 5]) : 3;
    const config = { shards: random.pick([2, 4, 6]), replicationFactor, rowCacheBytes: 64 * 1024 };
    return new Disaster(random, await ScriptedCluster.start(count, config, seed));
  }

  async run(): Promise<void> {
    await this.#cluster.pass(1000);
    const via = this.#random.pick(this.#kept);
    for (const key of keys) {
      await this.#write(via, key);
      await this.#operator.lock(via, key, "before");
    }
    await this.#lose();
    await this.#recover();
    await this.#checkData();
    await this.#checkBackup();
    await this.#returnLost();
    await this.#checkValues();
    await this.#checkBackup();
  }

  async #write(via: string, key: string): Promise<number | null> {
    this.#counter += 1;
    const revision = await this.#operator.put(via, key, String(this.#counter));
    this.#highest = Math.max(this.#highest, revision ?? 0);
    return revision;
  }

  /** Cuts off the survivors one by one while clients write, so that their logs differ. */
  async #lose(): Promise<void> {
    const cluster = this.#cluster;
    const all = [...this.#kept, ...this.#lost];
    for (const node of this.#kept) {
      this.#operator.part([node], all);
      for (const key of this.#random.sample(keys, 6)) {
        await this.#write(this.#random.pick(this.#lost), key);
      }
    }
    await cluster.pass(500);
    for (const key of keys) {
      const valueOn = (id: NodeId): number => valueOf(cluster.node(id), key);
      this.#survived.set(key, Math.max(...this.#kept.map(valueOn)));
      const shard = this.#shardOf(key);
      const positions = cluster.nodes.map(({ groups }) => groups.machine(shard)?.position ?? 0);
      this.#positions.set(shard, Math.max(...positions));
    }
    for (const id of this.#loss === "parted" ? [] : this.#lost) {
      cluster.machine(id).end("power");
    }
    for (const one of this.#kept) {
      const others = this.#loss === "wiped" ? all : this.#kept;
      others.forEach((other) => cluster.network.mend(one, other));
    }
    for (const id of this.#loss === "wiped" ? this.#lost : []) {
      await this.#startEmpty(id);
    }
    await cluster.pass(5000);
  }

  async #startEmpty(id: NodeId): Promise<void> {
    const machine = this.#cluster.machine(id);
    machine.end("killed");
    machine.disk.wipe();
    await machine.start();
  }

  /** Follows the messages until no shard is lost. Survivors crash during the first attempts. */
  async #recover(): Promise<void> {
    const operator = this.#operator;
    let last = "";
    for (let attempt = 0; attempt < attemptsMax; attempt++) {
      const via = this.#random.pick(this.#kept);
      const plan = await operator.plan(via);
      if (plan instanceof ServiceError) {
        last = plan.message;
      } else if (plan.id === null) {
        return;
      } else {
        plan.shards.forEach(({ shard }) => this.#revived.add(shard));
        const empty = bareShards(plan);
        this.notes.push(...empty.map(() => "empty shard"));
        if (attempt < 2 && this.#random.chance(0.6)) {
          operator.begin(via, plan.id, empty);
          await this.#crashSoon();
        }
        const result = await operator.apply(this.#random.pick(this.#kept), plan.id, empty);
        last = result instanceof ServiceError ? result.message : "";
        this.notes.push(last === "" ? "applied" : "refused");
      }
      await this.#cluster.pass(last === "" ? 1000 : 3000);
    }
    check(false, "recovery ends", () => `shards are still lost: ${last}`);
  }

  async #crashSoon(): Promise<void> {
    this.notes.push("interrupted");
    await this.#cluster.pass(this.#random.next() * this.#random.pick([3, 60, 120, 600]));
    const victims = this.#random.sample(this.#kept, this.#random.pick([1, this.#kept.length]));
    const machines = victims.map((id) => this.#cluster.machine(id));
    machines.forEach((machine) => machine.end(this.#random.pick(["power", "killed"])));
    await this.#cluster.pass(100);
    await Promise.all(machines.map((machine) => machine.start()));
    await this.#cluster.pass(4000);
  }

  async #checkData(): Promise<void> {
    const operator = this.#operator;
    const highest = this.#highest;
    for (const key of keys) {
      const via = this.#random.pick(this.#kept);
      const shard = this.#shardOf(key);
      const value = await operator.get(via, key);
      const least = this.#survived.get(key) ?? 0;
      check(
        Number(value) >= least,
        "survived writes stay",
        () => `${key} is ${value}, not ${least}`,
      );
      const token = await operator.lock(via, key, "after");
      const isRevived = this.#revived.has(shard);
      check(
        (token !== null) === isRevived,
        "only revived shards end locks",
        () => `${key}: ${token}`,
      );
      check(token === null || token > highest, "tokens grow", () => `${token} follows ${highest}`);
      // Enough entries for the new log to pass the old position.
      for (let count = 0; count < 3; count++) {
        const revision = await this.#write(via, key);
        check(revision !== null, "shards work", () => `${key} cannot be written`);
      }
      this.#survived.set(key, this.#counter);
    }
    for (const key of keys.filter((each) => this.#revived.has(this.#shardOf(each)))) {
      const shard = this.#shardOf(key);
      const after = new Map([[shard, positionAt(this.#positions.get(shard) ?? 0)]]);
      const first = await operator.resume(this.#random.pick(this.#kept), key, after);
      check(first === "reset", "old watches reset", () => `${key} continues with ${first}`);
    }
  }

  /** Checks that a backup through a survivor has the last write of each key, and nothing else. */
  async #checkBackup(): Promise<void> {
    const saved = await this.#operator.backup(this.#random.pick(this.#kept));
    const wanted = keys.map((key) => `${key}=${this.#survived.get(key)}`).sort();
    const found = saved instanceof ServiceError ? saved.message : saved.toSorted().join();
    check(found === wanted.join(), "backups work", () => `${found}, not ${wanted.join()}`);
  }

  /** The lost nodes return together with their data, and start again with empty disks. */
  async #returnLost(): Promise<void> {
    const cluster = this.#cluster;
    const areBanned = this.#loss !== "wiped" && this.#revived.size > 0;
    const [via, key] = [this.#random.pick(this.#lost), this.#random.pick(keys)];
    let hasGoneOn = false;
    if (areBanned) {
      await Promise.all(this.#lost.map((id) => cluster.machine(id).start()));
      await cluster.pass(2000);
      hasGoneOn = (await this.#write(via, key)) !== null && this.#loss === "parted";
    }
    cluster.network.heal();
    await cluster.pass(areBanned ? 4000 : 0);
    const refusalOf = (id: NodeId) => cluster.refusals.find((text) => text.startsWith(`${id}: `));
    if (hasGoneOn) {
      this.notes.push("split");
      const isWhole = !this.#lost.some(refusalOf);
      const value = isWhole ? await this.#operator.get(via, key) : cluster.refusals.join();
      check(Number(value) === this.#counter, "a majority goes on", () => `${key}: ${value}`);
    }
    for (const id of areBanned && this.#loss === "ended" ? this.#lost : []) {
      const isStopped = refusalOf(id)?.includes("banned") === true;
      check(isStopped, "lost nodes stop", () => `${id} runs: ${refusalOf(id)}`);
    }
    // The operator chooses the recovered side.
    const outcasts = this.#lost.filter((id) => areBanned || refusalOf(id) !== undefined);
    outcasts.forEach((id) => cluster.machine(id).end("killed"));
    for (const id of this.#lost) {
      await (outcasts.includes(id) ? this.#startEmpty(id) : cluster.machine(id).start());
    }
    const hurt = cluster.refusals.find((text) => this.#kept.some((id) => text.startsWith(id)));
    check(hurt === undefined, "survivors run", () => String(hurt));
    const endMs = cluster.time.now + healMs;
    while (!this.#operator.isRedundant(3)) {
      check(cluster.time.now < endMs, "redundancy returns", () => "some shard lacks voters");
      await cluster.pass(500);
    }
    await cluster.pass(1000);
  }

  /** Checks that every replica has the last write, and none of the lost nodes' later ones. */
  async #checkValues(): Promise<void> {
    for (const key of keys) {
      const wanted = this.#survived.get(key);
      const shard = this.#shardOf(key);
      const hosts = this.#cluster.nodes.filter(
        ({ multiRaft }) => multiRaft.replica(shard)?.takesPart,
      );
      const values = hosts.map((node) => valueOf(node, key));
      values.push(Number(await this.#operator.get(this.#random.pick(this.#kept), key)));
      const isRight = values.every((value) => value === wanted);
      check(isRight, "replicas agree", () => `${key} is ${values.join()}, not ${wanted}`);
    }
  }

  #shardOf(key: string): ShardId {
    const [node] = this.#kept;
    return node ? this.#cluster.node(node).router.shardOf(Buffer.from(key)) : ShardId(0);
  }
}

/** Returns the value of a key in the replica on a node, or 0. */
function valueOf({ groups, router }: ClusterNode, name: string): number {
  const key = Buffer.from(name);
  const record = groups.machine(router.shardOf(key))?.get(key);
  return record ? Number(Buffer.from(record.value).toString()) : 0;
}
