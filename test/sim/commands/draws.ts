import type { Operation } from "../../../server/data/keyspace/operations.ts";
import type { Compare, Fence } from "../../../storage/commands/commands.ts";
import { newJob } from "../../../storage/commands/job-state.ts";
import type { Prng } from "../../support/prng.ts";
import { bytes } from "../../support/shard-harness.ts";

/** The names that keys, locks, jobs, dead letters, TTL groups and large values share. */
export const names = ["{a}q/1", "{a}q/2", "{a}dead/1", "{b}q/1", "{b}dead/1", "{c}q/1"];
export const queues = ["{a}q/", "{a}dead/", "{b}q/", "{b}dead/", "{c}q/"];
/** A time that does not end during a seed. */
export const hourMs = 3_600_000;

const values = ["1", "-7", "41", "work", "work", "", "x".repeat(40)];
const operators = ["equal", "not_equal", "less", "greater"];

/** A token that an answer has named. */
export interface Held extends Fence {
  readonly owner: string;
}

/** Draws the parts of requests, as the routes of HTTP could build them. */
export class Draws {
  readonly random: Prng;
  /** The latest tokens of locks and of claims, and the latest revisions. */
  readonly #locks: Held[] = [];
  readonly #claims: Held[] = [];
  readonly #revisions = [1];
  #marks = 0;

  constructor(random: Prng) {
    this.random = random;
  }

  sawToken(held: Held, isClaim: boolean): void {
    remember(isClaim ? this.#claims : this.#locks, held);
  }

  sawRevision(revision: number): void {
    remember(this.#revisions, revision);
  }

  /** Returns a text that no other call returns. As a content type, it follows a job everywhere. */
  mark(): string {
    this.#marks += 1;
    return `mark/${this.#marks}`;
  }

  name(): Uint8Array {
    return bytes(this.random.pick(names));
  }

  owner(): string {
    return this.random.pick(["ada", "bob", "cy"]);
  }

  value(): Uint8Array {
    return bytes(this.random.pick(values));
  }

  timeMs(): number {
    return this.random.pick([1, 20, 60, 200, 200, 4000, hourMs]);
  }

  held(): Held {
    const { random } = this;
    const known = random.chance(0.65) ? this.#claims : this.#locks;
    const latest = random.chance(0.6) ? known.at(-1) : known[random.range(0, known.length || 1)];
    return latest ?? { lock: this.name(), token: this.revision(), owner: this.owner() };
  }

  fence(chance = 0.25): Fence | null {
    const { lock, token } = this.held();
    return this.random.chance(chance) ? { lock, token } : null;
  }

  revision(): number {
    return this.random.pick(this.#revisions);
  }

  condition(chance = 0.15) {
    if (!this.random.chance(chance)) {
      return null;
    }
    const type = this.random.pick(["absent", "present", "revision_in", "revision_not_in"]);
    return type.startsWith("revision") ? { type, revisions: [...this.#revisions] } : { type };
  }

  ttl(key: Uint8Array) {
    const { random } = this;
    if (random.chance(0.75)) {
      return null;
    }
    const tag = Buffer.from(key).toString().slice(0, 3);
    const group = bytes(random.pick(names.filter((name) => name.startsWith(tag))));
    return random.pick([this.timeMs(), "keep", { initialMs: this.timeMs() }, { group }]);
  }

  /** Returns the start of a job. The clock of a seed begins at 0, so a time of day may be past. */
  start() {
    const delayMs = this.random.pick([20, 60, 200, 4000]);
    const atMs = this.random.between(1, 5000);
    return this.random.pick([{ delayMs }, { delayMs }, { delayMs: 0 }, { delayMs, atMs }]);
  }

  /** Returns the state of a job that an import copies. */
  copiedJob() {
    return { ...newJob, attempts: this.random.between(1, 3), error: "copied" };
  }

  put(key = this.name(), startChance = 0.25) {
    const { random } = this;
    const put = { ...this.#write("put", key), value: this.value(), contentType: this.mark() };
    const whole = { ...put, ttlMs: this.ttl(key), wantPrevious: random.chance(0.3) };
    if (random.chance(startChance)) {
      const job = random.chance(0.9) ? { ...newJob, ...this.start() } : this.copiedJob();
      return { ...whole, job };
    }
    return random.chance(0.15) ? { ...whole, keepsDelay: true } : whole;
  }

  delete(key = this.name()) {
    return { ...this.#write("delete", key), wantPrevious: this.random.chance(0.3) };
  }

  increment(key = this.name()) {
    const by = this.random.chance(0.03) ? 10n ** 4096n - 1n : BigInt(this.random.between(-2, 9));
    return { ...this.#write("increment", key), by, ttlMs: this.ttl(key) ?? "keep" };
  }

  append(key = this.name()) {
    const append = { ...this.#write("append", key), value: this.value() };
    return { ...append, contentType: this.mark(), ttlMs: this.ttl(key) ?? "keep" };
  }

  touch(key = this.name()) {
    const ttlMs = this.random.chance(0.3) ? null : this.timeMs();
    const record = this.random.chance(0.5) && { wantRecord: true };
    return { ...this.#write("touch", key), ttlMs, ...record };
  }

  operation(key = this.name()): Operation {
    const usual = ["get", "put", "put", "delete", "delete", "increment", "append"];
    const type = this.random.chance(0.05) ? "touch" : this.random.pick(usual);
    if (type === "put") {
      return this.put(key, 0.5);
    }
    return type === "get" ? { type, key } : this[type](key);
  }

  compare(): Compare {
    const { random } = this;
    const [target, operand] = random.pick([
      ["value", this.value()],
      ["number", BigInt(random.between(-1, 3))],
      ["version", random.range(0, 4)],
      ["create_revision", this.revision()],
      ["mod_revision", this.revision()],
      ["exists", random.range(0, 2)],
    ]);
    const operator = random.pick([...operators, "at_most", "at_least"]);
    return { key: this.name(), target, operator, operand };
  }

  /** Returns a transaction. With a fence, most of its operations are on the key of that lock. */
  transaction(fence = this.fence(0.4)) {
    const { random } = this;
    const keyOf = () => (fence !== null && random.chance(0.8) ? fence.lock : this.name());
    const several = (most: number, draw: () => unknown) =>
      Array.from({ length: random.between(0, most) }, draw);
    const success = [this.operation(), ...several(5, () => this.operation(keyOf()))];
    const compares = random.chance(0.3) ? several(2, () => this.compare()) : [];
    const failure = compares.length > 0 ? several(3, () => this.operation(keyOf())) : [];
    return { type: "transaction", compares, success, failure, fence };
  }

  /** Returns a transaction in which a worker changes its job in several ways, in any order. */
  transactionOnJob(fence: Fence) {
    const key = fence.lock;
    const ways = [this.put(key, 0.8), this.delete(key), this.increment(key), this.operation(key)];
    const own = this.random.sample(ways, 4).map((each) => ({ ...each, condition: null }));
    const success = [this.operation(), ...own];
    return { type: "transaction", compares: [], success, failure: [], fence };
  }

  #write(type: string, key: Uint8Array) {
    return { type, key, condition: this.condition(0.08), fence: null };
  }
}

function remember<T>(latest: T[], item: T): void {
  latest.push(item);
  latest.splice(0, latest.length - 4);
}
