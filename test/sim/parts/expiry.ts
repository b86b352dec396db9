import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import { rangeOf } from "../../../server/data/keyspace/listing.ts";
import type { Operation } from "../../../server/data/keyspace/operations.ts";
import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import type { KeyRecord } from "../../../storage/commands/commands.ts";
import { checkMortals, type Look } from "../../checkers/ttl.ts";
import type { Prng } from "../../support/prng.ts";
import { make } from "../../support/shard-harness.ts";
import type { Generation } from "../engine/generation.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { get, transaction } from "../transactions/requests.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

/** A key with the value `first`. After its end, a client may create it again with another one. */
interface Mortal {
  readonly key: string;
  readonly ttlMs: number;
  /** The time at which the last write or touch that has succeeded was sent. */
  writtenAfterMs: number;
  readonly answeredAtMs: number;
  readonly looks: Look[];
}

/** Keys that one batch has written, so that they are due together. */
interface Crowd {
  readonly prefix: string;
  readonly mortals: readonly Mortal[];
}

/** Sends a request about some keys of a crowd, and resolves to those that it has found. */
type Looker = (keyspace: Keyspace, call: Call, keys: readonly string[], crowd: Crowd) => Found;
type Found = Promise<readonly string[]>;

const linearizable = { type: "linearizable" } as const;
const isFirst = (record?: Pick<KeyRecord, "value"> | null): boolean =>
  record !== null && record !== undefined && text(record.value) === "first";

const touchOf = (key: string, { mortals }: Crowd) =>
  make.touch(key, mortals[0]?.ttlMs ?? null, { wantRecord: true });

async function transact(keyspace: Keyspace, call: Call, operations: readonly Operation[]): Found {
  const { results } = (await keyspace.execute(transaction(operations), call)).value.result;
  return operations.filter((_, at) => isFirst(results[at].record)).map(({ key }) => text(key));
}

async function inBatch(keyspace: Keyspace, call: Call, operations: readonly Operation[]): Found {
  const batch = { operations, consistency: linearizable, fence: null, idempotency: null };
  const { results } = await keyspace.batch(batch, call);
  return results.flatMap((each) => {
    if (each.type !== "failed") {
      const record = each.type === "read" ? each.record : each.result.record;
      return isFirst(record) ? text(each.operation.key) : [];
    } else if (each.error.code === "not_found") {
      return [];
    }
    throw each.error;
  });
}

const lookers: Record<string, Looker> = {
  read: (keyspace, call, keys) => inBatch(keyspace, call, keys.map(get)),
  transact: (keyspace, call, keys) => transact(keyspace, call, keys.map(get)),
  touch: (keyspace, call, keys, crowd) =>
    inBatch(
      keyspace,
      call,
      keys.map((key) => touchOf(key, crowd)),
    ),
  touchTogether: (keyspace, call, keys, crowd) =>
    transact(
      keyspace,
      call,
      keys.map((key) => touchOf(key, crowd)),
    ),
  create: async (keyspace, call, [key = ""]) => {
    const request = transaction([make.put(key, "second", { ttlMs: 50 })], {
      compares: [{ key: bytes(key), target: "exists", operator: "equal", operand: 0 }],
      failure: [get(key)],
    });
    const { succeeded, results } = (await keyspace.execute(request, call)).value.result;
    return !succeeded && isFirst(results[0].record) ? [key] : [];
  },
  list: (keyspace, call, _keys, { prefix }) => {
    const shape = { delimiter: null, keysOnly: false, bytesMax: 2 ** 20, limit: 1000 };
    const request = { ...rangeOf(bytes(prefix), null, null), ...shape, consistency: linearizable };
    return keyspace.page(request, call, async (listing) => {
      const found: string[] = [];
      await listing.forEach(
        (it) => !("key" in it && isFirst(it.record)) || found.push(text(it.key)) > 0,
      );
      return found;
    });
  },
};

/**
 * Writes crowds of keys that are due together, and looks at them in every way around their end.
 * Leaders are sometimes too busy for bulk work, so that their backlog of removals lasts.
 */
export class Expiry implements Part {
  readonly isRenewed = true;
  readonly #stage: Stage;
  readonly #generation: Generation;
  readonly #random: Prng;
  readonly #loops: Loops;
  readonly #prefix: string;
  readonly #crowds: Crowd[] = [];
  /** The kinds of the events of each key. */
  readonly #events = new Map<string, string[]>();
  readonly #slowed = new WeakSet<object>();
  #isBusy = false;
  #rounds = 0;

  constructor(stage: Stage, random: Prng) {
    this.#stage = stage;
    this.#generation = stage.generation;
    this.#random = random;
    this.#loops = new Loops(stage, random);
    this.#prefix = `crowd${stage.generation.suffix}-`;
  }

  work(): void {
    const busyShare = this.#random.pick([0, 0.7, 1]);
    this.#loops.repeat(150, () => (this.#isBusy = this.#random.chance(busyShare)));
    this.#loops.repeat(150, () => this.#write());
    this.#loops.repeat(10, () => this.#look());
    this.#loops.repeat(10, () => this.#look());
  }

  look(): void {
    for (const { machine } of this.#stage.nodes.flatMap((it) => [...it.multiRaft.replicas()])) {
      if (!this.#slowed.has(machine)) {
        this.#slowed.add(machine);
        const dueCommands = machine.dueCommands.bind(machine);
        machine.dueCommands = (limit, term, scope, onException) =>
          scope === "all" && this.#isBusy && !this.#loops.isStopped
            ? []
            : dueCommands(limit, term, scope, onException);
      }
    }
  }

  onChanges({ events }: ShardChanges): void {
    for (const { key, kind, dueMs } of events) {
      if (text(key).startsWith(this.#prefix)) {
        this.#events.set(text(key), [...(this.#events.get(text(key)) ?? []), kind]);
        this.#stage.count("events", "removals of hidden keys", Number(dueMs !== undefined));
      }
    }
  }

  stop(): Promise<void> {
    return this.#loops.stop();
  }

  async check(): Promise<void> {
    const stage = this.#stage;
    const mortals = this.#crowds.flatMap((crowd) => crowd.mortals);
    mortals.forEach(({ looks }) => looks.sort((a, b) => a.callMs - b.callMs));
    const [wrong] = checkMortals(mortals, stage.scenario.drift);
    check(wrong === undefined, "ttl", () => String(wrong));
    if (stage.recoveryTerm === 0) {
      await stage.until("removed in the end", () => {
        return [...this.#events].find(([, kinds]) => kinds.at(-1) === "put")?.[0] ?? null;
      });
      for (const [key, kinds] of this.#events) {
        const isOnce = /^(put expire ?)+$/.test(kinds.join(" "));
        check(isOnce, "expires once", () => `${key} has the events ${kinds.join(" ")}`);
      }
    }
  }

  async #write(): Promise<void> {
    const { time } = this.#stage;
    const random = this.#random;
    const name = `${this.#prefix}${this.#rounds++}`;
    const prefix = random.chance(0.5) ? `${name}{${name}}/` : `${name}/`;
    const ttlMs = random.pick([40, 150, 400, 900]);
    const keys = Array.from({ length: random.pick([3, 40, 70]) }, (_, at) => `${prefix}${at}`);
    const operations = keys.map((key) => make.put(key, "first", { ttlMs }));
    const batch = { operations, consistency: linearizable, fence: null, idempotency: null };
    const writtenAfterMs = time.now;
    const ending = await this.#send(true, (keyspace, call) => keyspace.batch(batch, call));
    if (ending.type === "done") {
      const mortals = keys
        .filter((_, at) => ending.value.results[at]?.type === "written")
        .map((key) => ({ key, ttlMs, writtenAfterMs, answeredAtMs: time.now, looks: [] }));
      this.#crowds.push({ prefix, mortals });
    }
  }

  async #look(): Promise<void> {
    const { time, map } = this.#stage;
    const random = this.#random;
    const [crowd] = random.sample(this.#crowds.slice(-6), 1);
    const [name, looker] = random.pick(Object.entries(lookers));
    const isTouch = name.startsWith("touch");
    if (!crowd?.mortals.length || (isTouch && (map?.featureLevel ?? 0) < 9)) {
      return;
    }
    const count = name === "list" ? Infinity : name === "create" ? 1 : random.between(1, 4);
    const mortals = random.sample(crowd.mortals, Math.min(count, crowd.mortals.length));
    const keys = mortals.map(({ key }) => key);
    const callMs = time.now;
    const ending = await this.#send(isTouch || name === "create", (keyspace, call) =>
      looker(keyspace, call, keys, crowd),
    );
    for (const mortal of ending.type === "done" ? mortals : []) {
      const isThere = ending.value.includes(mortal.key);
      mortal.looks.push({ callMs, returnMs: time.now, isThere });
      if (isTouch && isThere) {
        mortal.writtenAfterMs = Math.max(mortal.writtenAfterMs, callMs);
      }
    }
    this.#stage.count("looks at crowds", name, Number(ending.type === "done"));
  }

  #send<T>(writes: boolean, run: (keyspace: Keyspace, call: Call) => Promise<T>) {
    const send = (node: { keyspace: Keyspace }, call: Call) => run(node.keyspace, call);
    return this.#stage.request("ttl", writes, send, this.#generation);
  }
}

/** Lets the time of day of single machines jump by hours, forwards and backwards. */
export function wrongWallClocks(stage: Stage): Part {
  const random = stage.random.fork();
  const loops = new Loops(stage, random);
  const jump = (): void => {
    random.pick(stage.machines).startOfTimeMs = random.between(0, 48) * 3_600_000;
    stage.count("faults", "wall clock jumps");
  };
  return { disturb: () => loops.repeat(200, jump), stop: loops.stop };
}
