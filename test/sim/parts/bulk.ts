import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import type { QueueService } from "../../../server/data/queues/queues.ts";
import type { Fence } from "../../../storage/commands/commands.ts";
import type { Prng } from "../../support/prng.ts";
import { make } from "../../support/shard-harness.ts";
import type { Generation } from "../engine/generation.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { uploadOf } from "../large/values.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

/** The keys of one prefix, from their batch to their deletion. */
interface Round {
  readonly prefix: string;
  /** The keys of the batch. Each gets one increment. */
  readonly counters: readonly string[];
  readonly idempotencyKey: string;
  /** The bounds of the deletion. */
  readonly start: string | null;
  readonly end: string | null;
  /** Who has sent the batch. Clients get their token in the middle of a run. */
  user?: string | null;
  /** The revision of each increment that was acknowledged. */
  readonly revisions: Map<string, number>;
  /** The keys that existed before the deletion began. */
  readonly written: Set<string>;
  /** The keys of all events, by their kind. */
  readonly puts: string[];
  readonly deletes: string[];
  /** The sum of the deletion's answers. */
  count: number;
  isExact: boolean;
  isComplete: boolean;
}

/**
 * Loads keys with a batch, deletes their prefix or a part of it, and repeats the batch at any later
 * time. Among the keys are large values, members of TTL groups, claimed jobs, and keys that
 * transactions lock.
 */
export class Bulk implements Part {
  readonly isRenewed = true;
  readonly #stage: Stage;
  readonly #generation: Generation;
  readonly #random: Prng;
  readonly #loops: Loops;
  readonly #rounds = new Map<string, Round>();

  constructor(stage: Stage, random: Prng) {
    this.#stage = stage;
    this.#generation = stage.generation;
    this.#random = random;
    this.#loops = new Loops(stage, random);
  }

  work(): void {
    this.#loops.repeat(100, () => this.#round());
    this.#loops.repeat(150, () => this.#repeatBatches(1));
  }

  async stop(): Promise<void> {
    await this.#loops.stop();
    await this.#repeatBatches(4);
  }

  onChanges({ events }: ShardChanges): void {
    for (const { key, kind } of events) {
      const name = text(key);
      const round = this.#rounds.get(name.slice(0, name.indexOf("/") + 1));
      round?.[kind === "put" ? "puts" : "deletes"].push(name);
    }
  }

  check(): void {
    for (const round of this.#generation.hasLoss ? [] : this.#rounds.values()) {
      const { prefix, counters, puts, deletes, count } = round;
      const twice = counters.find((key) => puts.indexOf(key) !== puts.lastIndexOf(key));
      check(twice === undefined, "applied once", () => `a batch has written ${twice} twice`);
      const isRight = round.isExact ? count === deletes.length : count <= deletes.length;
      check(isRight, "deletions count", () => `${prefix}: ${count} for ${deletes.length} events`);
      const { start, end } = round;
      const isMeant = (key: string) => key >= (start ?? "") && (end === null || key < end);
      const outside = deletes.find((key) => !isMeant(key));
      check(outside === undefined, "deletions keep their bounds", () => `${outside} is deleted`);
      const meant = round.isComplete ? [...round.written].filter(isMeant) : [];
      const left = meant.find((key) => !deletes.includes(key));
      check(left === undefined, "deletions are complete", () => `${left} was not deleted`);
      this.#stage.count("checked", "exact deletions", Number(round.isExact && round.isComplete));
    }
  }

  async #round(): Promise<void> {
    const random = this.#random;
    const name = `bulk${this.#generation.suffix}-${this.#rounds.size}`;
    const hasTag = random.chance(0.3);
    const prefix = hasTag ? `{${name}}/` : `${name}/`;
    const round: Round = {
      prefix,
      counters: Array.from({ length: random.pick([2, 8, 40]) }, (_, at) => `${prefix}n${at}`),
      idempotencyKey: name,
      start: random.pick([null, null, `${prefix}b`, `${prefix}n1`]),
      end: random.pick([null, null, `${prefix}member`, `${prefix}n3`]),
      revisions: new Map(),
      written: new Set(),
      puts: [],
      deletes: [],
      count: 0,
      isExact: true,
      isComplete: false,
    };
    this.#rounds.set(prefix, round);
    const [, , fence] = await Promise.all([
      this.#load(round),
      this.#addOthers(round),
      hasTag ? this.#lock(`{${name}}lock`) : null,
    ]);
    round.revisions.forEach((_revision, key) => round.written.add(key));
    if (fence !== null) {
      const lost = { ...fence, token: (fence.token - 1) as Fence["token"] };
      const request = { prefix: bytes(prefix), start: null, limit: 100, fence: lost };
      await this.#send((keyspace, call) => keyspace.deletePrefix(request, call));
      check(round.deletes.length === 0, "fences hold", () => `${round.deletes[0]} is deleted`);
    }
    await Promise.all([this.#transact(prefix), this.#delete(round, fence)]);
  }

  async #repeatBatches(count: number): Promise<void> {
    const rounds = [...this.#rounds.values()];
    await Promise.all(this.#random.sample(rounds, count).map((round) => this.#load(round)));
  }

  async #load(round: Round): Promise<void> {
    const { counters, revisions } = round;
    const ending = await this.#send((keyspace, call) => {
      round.user = round.user === undefined ? call.principal.user : round.user;
      if (round.user !== call.principal.user) {
        throw new ServiceError("forbidden", "this batch cannot be repeated");
      }
      const batch = {
        operations: counters.map((key) => make.increment(key, 1n)),
        consistency: { type: "linearizable" },
        fence: null,
        idempotency: { key: round.idempotencyKey, fingerprint: "f", client: "c1" },
      } as const;
      return keyspace.batch(batch, call);
    });
    for (const [at, each] of ending.type === "done" ? ending.value.results.entries() : []) {
      const key = counters[at] ?? "";
      if (each.type === "written") {
        const { revision } = each.result;
        const isFirst = (revisions.get(key) ?? revision) === revision;
        check(isFirst, "a retry gets the first answer", () => `${key} has revision ${revision}`);
        revisions.set(key, revision);
      }
    }
  }

  async #addOthers({ prefix, written }: Round): Promise<void> {
    const { chunkBytes } = this.#stage.plan.limits;
    const ttlMs = 600_000;
    const adders: Record<string, Run<unknown>> = {
      file: (keyspace, call) =>
        keyspace.large.upload(uploadOf(`${prefix}file`, Buffer.alloc(2 * chunkBytes)), call),
      mortal: (keyspace, call) =>
        keyspace.execute(make.put(`${prefix}mortal`, "v", { ttlMs }), call),
      member: async (keyspace, call) => {
        const group = bytes(`${prefix}member`);
        await keyspace.execute({ type: "group_keep", group, ttlMs }, call);
        await keyspace.execute(make.put(`${prefix}member`, "v", { ttlMs: { group } }), call);
      },
      "job/1": async (keyspace, call, queues) => {
        await keyspace.execute(make.put(`${prefix}job/1`, "v"), call);
        const take = { prefix: bytes(`${prefix}job/`), owner: "worker", waitMs: 0, ttlMs };
        await queues.take(take, call);
      },
    };
    for (const [name, add] of this.#random.sample(Object.entries(adders), 2)) {
      if ((await this.#send(add)).type === "done") {
        written.add(prefix + name);
      }
    }
  }

  async #lock(name: string): Promise<Fence | null> {
    const lock = bytes(name);
    const request = {
      lock,
      owner: "bulk",
      value: bytes(""),
      ttlMs: 600_000,
      waitMs: 0,
      token: null,
    };
    const ending = await this.#send((keyspace, call) => keyspace.acquireLock(request, call));
    return ending.type === "done" ? { lock, token: ending.value.token } : null;
  }

  /** Locks keys with the prefix for a while. */
  async #transact(prefix: string): Promise<void> {
    const success = ["a", "b", "c"].map((name) => make.put(prefix + name, "v"));
    const request = {
      type: "transaction",
      compares: [],
      success,
      failure: [],
      fence: null,
    } as const;
    for (let left = 2; left > 0; left--) {
      await this.#send((keyspace, call) => keyspace.execute(request, call));
    }
  }

  async #delete(round: Round, fence: Fence | null): Promise<void> {
    const limit = this.#random.pick([7, 1000]);
    const bounds = {
      start: round.start === null ? null : bytes(round.start),
      end: round.end === null ? null : bytes(round.end),
    };
    let start: Uint8Array | null = null;
    await this.#stage.time.pause(this.#random.next() * 10);
    for (let left = 10; left > 0 && !round.isComplete; left--) {
      const request = { prefix: bytes(round.prefix), bounds, start, limit, fence };
      const ending = await this.#send((keyspace, call) => keyspace.deletePrefix(request, call));
      round.isExact &&= ending.type !== "unknown";
      if (ending.type === "done") {
        round.count += ending.value.count;
        round.isExact &&= ending.value.isAtLeast !== true;
        round.isComplete = ending.value.next === null;
        start = ending.value.next;
      }
    }
  }

  #send<T>(run: Run<T>) {
    const send = async (node: { keyspace: Keyspace; queues: QueueService }, call: Call) =>
      run(node.keyspace, call, node.queues);
    return this.#stage.request("bulk", true, send, this.#generation);
  }
}

type Run<T> = (keyspace: Keyspace, call: Call, queues: QueueService) => Promise<T>;
