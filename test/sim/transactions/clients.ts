import type { Revision } from "../../../cluster/types.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import type { QueueService } from "../../../server/data/queues/queues.ts";
import type {
  CommandRequest,
  TransactionRequest,
} from "../../../server/data/keyspace/operations.ts";
import type { SuccessOf } from "../../../server/data/keyspace/results.ts";
import type { Fence } from "../../../storage/commands/commands.ts";
import type { ListStep, ListTransaction } from "../../checkers/serializability.ts";
import { comparable } from "../../support/comparable.ts";
import type { Prng } from "../../support/prng.ts";
import type { Ending } from "../../workload/history.ts";
import type { Asker } from "../node/asking.ts";
import { withCall } from "../node/calls.ts";
import { bytes, text } from "../node/simulated-door.ts";
import type { VirtualTime } from "../node/virtual-time.ts";
import { check } from "../violation.ts";
import { acquire, append, get, listOf, remove, transaction } from "./requests.ts";

/** The dependencies of `Clients`. */
export interface ClientsOptions {
  readonly time: VirtualTime;
  readonly random: Prng;
  readonly asking: Asker;
  /** Begins the names of all its keys and locks, or their hash tags. */
  readonly prefix: string;
  /** The keys of the lists. They are never deleted. */
  readonly lists: readonly string[];
  readonly count: (group: string, kind: string) => void;
  readonly note: (what: string) => void;
}

/** An append that a client has sent. */
export interface Appended {
  readonly name: string;
  /** The revision and the version in the answer, or null without one. */
  readonly answer: { readonly revision: number; readonly version: number } | null;
  readonly fence: Fence | null;
}

type Answer = SuccessOf<"transaction">;
type Append = ReturnType<typeof append>;

/** Sends the requests of all clients, and records them for the checks. */
export class Clients {
  readonly history: ListTransaction[] = [];
  /** By element. */
  readonly appends = new Map<string, Appended>();
  /** The transactions that were told that a comparison is false. */
  readonly declined: { name: string; compared: readonly ListStep[]; return: number }[] = [];
  /** The tokens that each lock has given out. */
  readonly tokens = new Map<string, number[]>();
  /** For each job that was added, the elements that workers have sent as its result. */
  readonly jobs = new Map<string, string[]>();
  /** The reasons of all requests that have failed. */
  readonly failures: string[] = [];
  /** Exactly one of these keys exists. Transactions move it. */
  readonly places: readonly string[];
  /** Keys that expire: the first by itself, the second with its TTL group. */
  readonly mortals: readonly string[];
  readonly #options: ClientsOptions;
  #ticks = 0;
  #names = 0;

  constructor(options: ClientsOptions) {
    const { prefix } = options;
    this.#options = options;
    this.places = ["a", "b", "c"].map((letter) => `${prefix}place-${letter}`);
    this.mortals = [`${prefix}mortal`, `{${prefix}group}member`];
  }

  /** Runs a random piece of work. Rejects if an answer breaks a promise. */
  work(): Promise<unknown> {
    const often = [() => this.#mix(), () => this.read(this.#some(2, 4)), () => this.#update()];
    const rarely = [
      () => this.#appendOne(null),
      () => this.#readOne(this.#some(1, 1).join()),
      () => this.#fenced(),
      () => this.#move(),
      () => this.#useMortal(),
      () => this.#doJob(),
      () => this.#crowd(),
    ];
    return this.#options.random.pick([...often, ...often, () => this.#mix(), ...rarely])();
  }

  /** Reads keys in one transaction. Resolves to null if it fails. */
  async read(keys: readonly string[]): Promise<ReadonlyMap<string, readonly string[]> | null> {
    const answer = await this.transact(transaction(keys.map(get)));
    const lists = answer?.results.map((each) => listOf(each.type === "get" ? each.record : null));
    return lists ? new Map(keys.map((key, at) => [key, lists[at] ?? []])) : null;
  }

  /** Reads all places, and returns the one that exists. */
  async findPlace(): Promise<string | null> {
    const read = await this.read(this.places);
    const found = this.places.filter((key) => read?.get(key)?.length === 1);
    check(read === null || found.length === 1, "moves are atomic", () => `found [${found.join()}]`);
    return found[0] ?? null;
  }

  /** Returns an append of a new element. */
  append(key: string, ttlMs: Parameters<typeof append>[2] = null): Append {
    return append(key, `e${++this.#names}`, ttlMs);
  }

  /** Runs a transaction. Its comparisons hold exactly if the lists are still as `compared`. */
  async transact(request: TransactionRequest, compared: readonly ListStep[] = [], isTwice = false) {
    const call = ++this.#ticks;
    const ending = await this.#write(request, isTwice);
    const answer = ending.type === "done" ? ending.value : null;
    this.#record(call, request, ending.type, answer, compared);
    return answer;
  }

  async #mix(): Promise<void> {
    const { random, lists } = this.#options;
    const keys = Array.from({ length: random.between(2, 5) }, () => random.pick(lists));
    await this.transact(
      transaction(keys.map((key) => (random.chance(0.6) ? this.append(key) : get(key)))),
    );
    if (random.chance(0.5)) {
      await this.#readOne(random.pick(keys));
    }
  }

  /** Reads lists, and appends to one if none has changed. */
  async #update(): Promise<void> {
    const keys = this.#some(1, 3);
    const seen = [...((await this.read(keys)) ?? [])];
    const compares = seen.map(([key, list]) => unchanged(key, list));
    const success = [this.append(this.#options.random.pick([...keys, ...this.#some(1, 1)]))];
    await this.transact(
      transaction(success, { compares, failure: keys.map(get) }),
      seen.map(([key, list]) => ({ type: "read", key, list })),
    );
  }

  /** Lets rivals append to lists that all have read alike. Each sends two copies at once. */
  async #crowd(): Promise<void> {
    const { random } = this.#options;
    const keys = this.#some(2, 3);
    const seen = [...((await this.read(keys)) ?? [])];
    const compared = seen.map(([key, list]) => ({ type: "read", key, list }) as const);
    const rivals = Array.from({ length: random.between(2, 5) }, () => {
      const compares = random.sample(seen, seen.length).map(([key, list]) => unchanged(key, list));
      const writes = random.sample(keys, 2).map((key) => this.append(key));
      const failure = random.chance(0.3) ? keys.map(get) : [];
      return this.transact(transaction(writes, { compares, failure }), compared, true);
    });
    await Promise.all(rivals);
  }

  async #readOne(key: string): Promise<void> {
    const type = this.#options.random.pick(["linearizable", "lease"] as const);
    const call = ++this.#ticks;
    const ending = await this.#ask(false, (keyspace, on) => keyspace.query(get(key), { type }, on));
    if (ending.type === "done") {
      const { record, revision } = ending.value.value;
      const results = [{ type: "get", record } as const];
      const answer = { type: "transaction", succeeded: true, revision, results } as const;
      this.#record(call, transaction([get(key)]), "done", answer, []);
    }
  }

  async #appendOne(fence: Fence | null): Promise<void> {
    const write = this.append(this.#some(1, 1).join());
    const call = ++this.#ticks;
    const ending = await this.#write({ ...write, fence });
    const result = ending.type === "done" ? ending.value : null;
    const answer: Answer | null = result && {
      ...result,
      type: "transaction",
      succeeded: true,
      results: [result],
    };
    this.#record(call, transaction([write], { fence }), ending.type, answer, []);
  }

  /** Writes under a lock that expires or is released meanwhile. */
  async #fenced(): Promise<void> {
    const { random, time, prefix } = this.#options;
    const lock = `${prefix}lock`;
    const owner = `o${++this.#names}`;
    const request = acquire(lock, owner, random.pick([10, 40, 150]));
    const held = await this.#once(request);
    if (held?.type !== "lock_held") {
      return;
    }
    const fence = this.#fence(lock, held.token);
    const release = async () => {
      await time.pause(random.next() * 12);
      await this.#once({ type: "lock_release", ...fence, owner });
      const next = await this.#once({ ...request, owner: `${owner}b` });
      return next?.type === "lock_held" && this.#fence(lock, next.token);
    };
    const writes = this.#some(2, 2).map((key) => this.append(key));
    const write = () =>
      this.#appendOne(fence).then(() => this.transact(transaction(writes, { fence })));
    await Promise.all([write(), random.chance(0.5) && release()]);
  }

  #fence(lock: string, token: Revision): Fence {
    this.tokens.set(lock, [...(this.tokens.get(lock) ?? []), token]);
    return { lock: bytes(lock), token };
  }

  async #move(): Promise<void> {
    const from = await this.findPlace();
    if (from !== null) {
      const to = this.#options.random.pick(this.places.filter((key) => key !== from));
      const compares = [
        { key: bytes(from), target: "exists", operator: "equal", operand: 1 } as const,
      ];
      const move = this.transact(transaction([remove(from), this.append(to)], { compares }));
      await Promise.all([move, this.findPlace()]);
    }
  }

  /** Appends twice to a key that may expire while it is locked. */
  async #useMortal(): Promise<void> {
    const { random, prefix } = this.#options;
    const key = random.pick(this.mortals);
    const ttlMs = random.pick([5, 20, 100]);
    const group = bytes(`{${prefix}group}`);
    const isAlone = key === this.mortals[0];
    if (!isAlone) {
      await this.#once({ type: "group_keep", group, ttlMs });
    }
    const first = this.append(key, isAlone ? ttlMs : { group });
    for (const write of [first, this.append(key, { initialMs: ttlMs })]) {
      await this.transact(transaction([this.append(this.#some(1, 1).join()), write]));
    }
  }

  /** Adds a job, takes one, and finishes it together with its result. */
  async #doJob(): Promise<void> {
    const { random, prefix } = this.#options;
    const queue = `{${prefix}jobs}/`;
    const added = `${queue}${++this.#names}`;
    this.jobs.set(added, []);
    await this.transact(transaction([this.append(this.#some(1, 1).join()), this.append(added)]));
    const take = {
      prefix: bytes(queue),
      owner: added,
      ttlMs: random.pick([10, 300]),
      waitMs: 0,
    };
    const ending = await this.#ask(true, (_, call, queues) => queues.take(take, call));
    if (ending.type === "done" && ending.value !== null) {
      const job = text(ending.value.key);
      const result = this.append(this.#some(1, 1).join());
      this.jobs.get(job)?.push(...listOf(result));
      const fence = this.#fence(job, ending.value.token);
      await this.transact(transaction(random.sample([result, remove(job)], 2), { fence }));
    }
  }

  #some(least: number, most: number): readonly string[] {
    const { random, lists } = this.#options;
    return random.sample(lists, random.between(least, Math.min(most, lists.length)));
  }

  #record(
    call: number,
    { success, failure, fence }: TransactionRequest,
    ended: Ending<unknown>["type"],
    answer: Answer | null,
    compared: readonly ListStep[],
  ): void {
    const { lists, note } = this.#options;
    const name = `t${call}`;
    const succeeded = answer?.succeeded ?? true;
    if (!succeeded && compared.length > 0) {
      this.declined.push({ name, compared, return: this.#ticks + 1 });
    }
    const steps = (succeeded ? success : failure).flatMap((operation, at): readonly ListStep[] => {
      const key = text(operation.key);
      const result = answer?.results[at];
      if (operation.type !== "append") {
        return result?.type === "get" ? [{ type: "read", key, list: listOf(result.record) }] : [];
      }
      const element = listOf(operation).join();
      const told =
        answer && result?.type === "update"
          ? { revision: answer.revision, version: result.version }
          : null;
      this.appends.set(element, { name, answer: told, fence });
      return [{ type: "append", key, element }];
    });
    const outcome = ({ done: "committed", failed: "refused", unknown: "unknown" } as const)[ended];
    const onLists = [...(succeeded ? compared : []), ...steps].filter(({ key }) =>
      lists.includes(key),
    );
    this.history.push({ name, call, return: ++this.#ticks, outcome, steps: onLists });
    const told = steps.map(
      (each) => `${each.key}${"list" in each ? `=..${each.list.at(-1)}` : `+${each.element}`}`,
    );
    note(`${name} is ${outcome} at ${answer?.revision}: ${told.join(" ")}`);
  }

  /**
   * Sends a write. One with an Idempotency-Key is repeated, sometimes even after success. With
   * `isTwice`, the second copy does not wait for the answer to the first.
   */
  async #write<
    Request extends TransactionRequest | (Omit<Append, "fence"> & { fence: Fence | null }),
  >(request: Request, isTwice = false): Promise<Ending<SuccessOf<Request["type"]>>> {
    const { random, count, time } = this.#options;
    const key =
      isTwice || random.chance(0.3)
        ? { key: `i${++this.#names}`, fingerprint: "f", client: "c" }
        : null;
    const send = () =>
      this.#ask(
        true,
        async (keyspace, call) => (await keyspace.execute(request, call, key)).value.result,
      );
    const copy = isTwice ? time.pause(random.next() * 12).then(send) : null;
    const first = await send();
    if (key === null || (copy === null && first.type === "done" && random.chance(0.7))) {
      return first;
    }
    const second = await (copy ?? send());
    count("retries with Idempotency-Key", `${first.type} then ${second.type}`);
    if (first.type === "done" && second.type === "done") {
      const [a, b] = [first, second].map(({ value }) => JSON.stringify(comparable(value), sorted));
      check(a === b, "a retry gets the first answer", () => `${a} and ${b}`);
    }
    return first.type === "failed" || second.type === "done" ? second : first;
  }

  async #once<Request extends CommandRequest>(request: Request) {
    const ending = await this.#ask(true, (keyspace, call) => keyspace.execute(request, call));
    return ending.type === "done" ? ending.value.value.result : null;
  }

  async #ask<T>(
    writes: boolean,
    run: (keyspace: Keyspace, call: Call, queues: QueueService) => Promise<T>,
  ) {
    const { asking } = this.#options;
    const ending = await asking.ask(asking.pickMachine(), writes, (node, context, gone) =>
      withCall(node, context, gone, (call) => run(node.keyspace, call, node.queues)),
    );
    if (ending.type !== "done") {
      this.failures.push(ending.reason);
    }
    return ending;
  }
}

function unchanged(key: string, list: readonly string[]) {
  return { key: bytes(key), target: "version", operator: "equal", operand: list.length } as const;
}

/** The fields of a stored record that do not travel between nodes. */
const storedOnly = /^(deadlineRevision|dueMs|delay)$/;

/** Sorts the fields of an object, and leaves those out. */
function sorted(_name: string, value: unknown): unknown {
  if (typeof value !== "object" || value === null || Array.isArray(value)) {
    return value;
  }
  const fields = Object.entries(value).filter(([name]) => !storedOnly.test(name));
  return Object.fromEntries(fields.sort(([a], [b]) => a.localeCompare(b)));
}
