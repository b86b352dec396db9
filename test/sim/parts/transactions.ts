import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { checkSerializable, type Lists } from "../../checkers/serializability.ts";
import type { Prng } from "../../support/prng.ts";
import type { Generation } from "../engine/generation.ts";
import type { AppliedStep, Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { Checks } from "../transactions/checks.ts";
import { Clients } from "../transactions/clients.ts";
import { listOf, transaction } from "../transactions/requests.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

/** Maximum time for the conflicts of a dozen clients in a cluster without faults. */
const conflictsMs = 400;

/** Returns whether a key belongs to this workload. */
export function isOfTransactions(key: string): boolean {
  return /^\{?txn/.test(key);
}

/** Transactions over shards. */
export class Transactions implements Part {
  readonly isRenewed = true;
  readonly #stage: Stage;
  readonly #generation: Generation;
  readonly #random: Prng;
  /** Whether a dozen clients first conflict in the calm cluster. */
  readonly #conflictsFirst: boolean;
  readonly #prefix: string;
  /** The lists as the shards have applied them, up to the first loss. */
  readonly #lists: Map<string, readonly string[]>;
  readonly #clients: Clients;
  readonly #checks: Checks;
  readonly #loops: Loops;
  #isPlaced = false;

  constructor(stage: Stage, conflictsFirst: boolean) {
    const { time, count, note, generation } = stage;
    const [random, prefix] = [stage.random.fork(), `txn${generation.suffix}/`];
    const lists = Array.from({ length: random.pick([3, 6, 16]) }, (_, at) => `${prefix}list${at}`);
    const own = { random: random.fork(), asking: stage.clientsOf("transactions"), prefix, lists };
    [this.#stage, this.#generation, this.#random] = [stage, generation, random];
    [this.#conflictsFirst, this.#prefix] = [conflictsFirst, prefix];
    this.#lists = new Map(lists.map((key) => [key, []]));
    this.#clients = new Clients({ ...own, time, count, note });
    this.#checks = new Checks(stage.scenario.oldNodes === 0);
    this.#loops = new Loops(stage, random);
  }

  async prepare(): Promise<void> {
    if (this.#conflictsFirst && (await this.#place())) {
      this.#volley(12, 6);
      await this.#stage.until(
        "conflicts end",
        () => (this.#loops.isIdle ? null : "some wait"),
        conflictsMs,
      );
      const failures = this.#clients.failures.filter(
        (it) => !/^(lock_lost|no_ttl_group)$/.test(it),
      );
      check(failures.length === 0, "conflicts end", () => failures.join());
    }
  }

  work(): void {
    this.#loops.repeat(
      140,
      async () => (await this.#place()) && this.#volley(this.#random.between(1, 4), 6),
    );
  }

  /** Random transactions rarely meet the milliseconds of a move. */
  onStep({ shard, command }: AppliedStep): void {
    if (this.#isPlaced && command?.type === "arcs_open" && command.move.from === shard) {
      this.#volley(3, 3);
    }
  }

  onChanges(changes: ShardChanges): void {
    if (!this.#generation.hasLoss) {
      const events = changes.events.filter(({ key }) => text(key).includes(this.#prefix));
      this.#checks.onChanges({ ...changes, events });
      for (const { key, record } of events.filter((it) => this.#lists.has(text(it.key)))) {
        this.#lists.set(text(key), listOf(record));
      }
    }
  }

  stop(): Promise<void> {
    return this.#loops.stop();
  }

  async check(): Promise<void> {
    const [stage, clients, lists] = [this.#stage, this.#clients, [...this.#lists.keys()]];
    if (this.#generation.hasLoss) {
      return checkUntilLoss(clients, this.#lists);
    }
    await checkMortalsEnd(stage, clients);
    if (!this.#generation.isOver) {
      await useAllKeys(stage, clients, lists, () => this.#place());
    }
    const rest = await readLists(stage, [...clients.places, ...clients.jobs.keys()]);
    this.#checks.checkHistory(clients, await readLists(stage, lists), rest);
    const found = clients.places.filter((key) => rest.get(key)?.length !== 0);
    check(
      !this.#isPlaced || found.length === 1,
      "moves are atomic",
      () => `found [${found.join()}]`,
    );
  }

  onBackup(records: readonly BackupRecord[], takenAtMs: number): void {
    if (!this.#generation.hasLoss || takenAtMs < this.#generation.endMs) {
      const keys = records.filter((record) => record.type === "key");
      const own = keys.filter(({ key }) => text(key).startsWith(this.#prefix));
      checkWhole(this.#clients, new Map(own.map((it) => [text(it.key), listOf(it)])));
    }
  }

  async #place(): Promise<boolean> {
    return (this.#isPlaced ||= await putFirstPlace(this.#clients));
  }

  /** Starts several pieces of work at nearly the same time. */
  #volley(size: number, withinMs: number): void {
    for (let left = size; left > 0; left--) {
      this.#loops.once(this.#random.next() * withinMs, () => this.#clients.work());
    }
  }
}

/** Creates the key that transactions move, unless an earlier attempt has. */
async function putFirstPlace(clients: Clients): Promise<boolean> {
  const { places } = clients;
  const compares = places.map(
    (key) => ({ key: bytes(key), target: "exists", operator: "equal", operand: 0 }) as const,
  );
  return (
    (await clients.transact(transaction([clients.append(places[0] ?? "")], { compares }))) !== null
  );
}

function checkMortalsEnd(stage: Stage, { mortals }: Clients): Promise<void> {
  const isThere = (key: string) => stage.chronicle.statesOf(key)[0]?.content !== null;
  return stage.until("nothing stays open", () => mortals.find(isThere) ?? null);
}

/** A place in a queue of key locks that was never given up would stop this transaction. */
async function useAllKeys(
  stage: Stage,
  clients: Clients,
  lists: readonly string[],
  place: () => Promise<boolean>,
) {
  await stage.until("keys can be used", async () => {
    const appends = () => transaction(lists.map((key) => clients.append(key)));
    const answer = (await place()) && (await clients.transact(appends()));
    const isRead = answer && (await clients.read(lists)) && (await clients.findPlace());
    return isRead ? null : String(clients.failures.at(-1));
  });
}

async function readLists(stage: Stage, keys: readonly string[]): Promise<Lists> {
  const read = (key: string) =>
    stage.insist("keys can be used", async ({ keyspace }, call) => {
      const { value } = await keyspace.query(
        { type: "get", key: bytes(key) },
        { type: "linearizable" },
        call,
      );
      return [key, listOf(value.record)] as const;
    });
  return new Map(await Promise.all(keys.map(read)));
}

/** Checks the history up to a loss, as if every decided transaction had then been finished. */
function checkUntilLoss({ history }: Clients, applied: Lists): void {
  const lists = new Map([...applied].map(([key, list]) => [key, [...list]]));
  for (const { outcome, steps } of history) {
    const appends = steps.filter((step) => step.type === "append");
    const missing = appends.filter(({ key, element }) => !applied.get(key)?.includes(element));
    if (outcome === "committed" || missing.length < appends.length) {
      missing.forEach(({ key, element }) => lists.get(key)?.push(element));
    }
  }
  const problems = checkSerializable(history, lists);
  check(problems.length === 0, "strictly serializable", () => problems.join("; "));
}

/** Checks that a backup has all appends of each transaction, or none. */
function checkWhole({ history, places }: Clients, lists: Lists): void {
  const found = places.filter((key) => lists.has(key));
  const isWhole = found.length === 1 || lists.size === 0;
  check(isWhole, "backups are whole", () => `the places are [${found.join()}]`);
  for (const { name, steps } of history) {
    const parts = steps.flatMap((step) =>
      step.type === "append" ? [lists.get(step.key)?.includes(step.element) ?? false] : [],
    );
    check(new Set(parts).size < 2, "backups are whole", () => `${name} is torn`);
  }
}
