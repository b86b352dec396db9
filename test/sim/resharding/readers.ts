import type { Revision, ShardId } from "../../../cluster/types.ts";
import type { Consistency, Served } from "../../../server/base/api/service.ts";
import { parseSession, sessionHeader } from "../../../server/protocols/http/forms/session-token.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import type { ScanRequest } from "../../../server/data/keyspace/listing.ts";
import type { Prng } from "../../support/prng.ts";
import { make } from "../../support/shard-harness.ts";
import type { Asker } from "../node/asking.ts";
import { withCall } from "../node/calls.ts";
import { bytes } from "../node/simulated-door.ts";
import type { VirtualTime } from "../node/virtual-time.ts";
import { get } from "../transactions/requests.ts";
import { check } from "../violation.ts";
import type { Chronicle, SeenKey } from "../engine/chronicle.ts";

/** The dependencies of `Readers`. */
export interface ReadersOptions {
  readonly time: VirtualTime;
  readonly random: Prng;
  readonly asking: Asker;
  readonly chronicle: Chronicle;
  /** Ends the names of the session's keys. */
  readonly suffix: string;
  /** Keys that every replica has had from the start, and that never change. May be empty. */
  readonly stones: readonly string[];
  readonly count: (group: string, kind: string) => void;
}

/** One page of a list, and the bound of the next one. */
export interface Page {
  readonly keys: readonly SeenKey[];
  readonly next: Uint8Array | null;
}

// Larger chunks would wait for the real event loop; see `runWork`.
const defaults = { end: null, keysOnly: false, bytesMax: 128_000, delimiter: null };

/** Reads a page of a list. */
export async function readPage(
  keyspace: Keyspace,
  call: Call,
  range: {
    prefix: string;
    start: Uint8Array;
    end?: Uint8Array | null;
    reverse?: boolean;
    limit: number;
    consistency: Consistency;
  },
): Promise<Page> {
  const listing = await keyspace.scan({ ...defaults, ...range, prefix: bytes(range.prefix) }, call);
  const keys: SeenKey[] = [];
  await listing.forEach(
    (item) => "key" in item && keys.push({ key: item.key, ...item.record }) < range.limit,
  );
  return { keys, next: (await listing.hasMore()) ? listing.position : null };
}

/** Clients that list keys, and that read from any replica. */
export class Readers {
  readonly #options: ReadersOptions;
  #token: string | undefined;
  #lists = 0;
  /** The newest revision of each key that the session has seen. */
  readonly #seen = new Map<string, number>();

  constructor(options: ReadersOptions) {
    this.#options = options;
  }

  /** Lists keys in pages, each through another node. Resolves to null if a page fails. */
  async list(
    prefix: string,
    limit: number,
    consistency: Consistency,
    reverse = false,
  ): Promise<true | null> {
    const { time, chronicle, count } = this.#options;
    const sinceMs = time.now;
    const keys: SeenKey[] = [];
    let next: Uint8Array | null = null;
    do {
      const place = next && (reverse ? { end: next } : { start: next });
      const range = { prefix, start: bytes(prefix), ...place, reverse, limit, consistency };
      const page: Page | null = await this.#ask((all, call) => readPage(all, call, range));
      if (page === null) {
        return null;
      }
      keys.push(...page.keys);
      ({ next } = page);
    } while (next !== null);
    const isInOrder = keys.every(
      ({ key }, at) =>
        at === 0 || Buffer.compare(keys[at - 1]?.key ?? key, key) === (reverse ? 1 : -1),
    );
    check(isInOrder, "lists", () => `the keys of ${prefix} are out of order`);
    chronicle.checkRange("lists", prefix, keys, sinceMs);
    count("checked", reverse ? "reverse lists" : "lists");
    return true;
  }

  listSome(): Promise<unknown> {
    const { random, stones } = this.#options;
    const type = random.pick([
      "linearizable",
      "lease",
      stones.length > 0 ? "stale" : "lease",
    ] as const);
    const prefix = type === "stale" ? "stone" : random.pick(["stone", "stone", "", "{"]);
    const limit = random.pick([7, 1000]);
    const turn = this.#lists++ % 4;
    return turn === 3 && stones.length > 0
      ? this.#countStones(limit === 7 ? 1 : limit, { type })
      : this.list(prefix, limit, { type }, turn === 1);
  }

  /** Counts in pages, each through another node. */
  async #countStones(limit: number, consistency: Consistency): Promise<void> {
    const { stones, count } = this.#options;
    const prefix = bytes("stone");
    let sum = 0;
    for (let next: Uint8Array | null = prefix; next !== null;) {
      const range: ScanRequest = { ...defaults, prefix, start: next, limit, consistency };
      const page = await this.#ask((all, call) => all.count(range, call));
      if (page === null) {
        return;
      }
      sum = sum + page.count;
      next = page.next;
    }
    check(sum === stones.length, "lists", () => `${stones.length} stones count as ${sum}`);
    count("checked", "counts");
  }

  /** Reads a key that is older than any replica's state. */
  async readStone(): Promise<void> {
    const key = this.#options.random.pick(this.#options.stones);
    const served = await this.#ask((all, call) => all.query(get(key), { type: "stale" }, call));
    const isThere = served === null || served.value.record !== null;
    check(isThere, "stale reads", () => `shard ${served?.shard} does not know ${key}`);
  }

  /** Writes a key, and reads it with the session's token. Calls must not overlap. */
  async useSession(): Promise<void> {
    const { random, count, suffix } = this.#options;
    const key = `session${random.between(1, 6)}${suffix}`;
    const put = await this.#ask((keyspace, call) => keyspace.execute(make.put(key, "v"), call));
    if (put !== null) {
      this.#learn(put, key, put.value.result.revision);
    }
    for (let left = 3; left > 0; left--) {
      const revisions: ReadonlyMap<ShardId, Revision> =
        this.#token === undefined ? new Map() : parseSession(this.#token);
      const consistency = { type: "session", revisions } as const;
      const read = await this.#ask((all, call) => all.query(get(key), consistency, call));
      if (read !== null) {
        this.#learn(read, key, read.value.record?.modRevision ?? 0);
        count("checked", "session reads");
      }
    }
  }

  #learn(served: Served<{ readonly revision: Revision }>, key: string, revision: number): void {
    const { shard, servedBy } = served;
    const before = this.#seen.get(key) ?? 0;
    check(revision >= before, "sessions", () => {
      return `${servedBy} has ${key} at ${revision} in shard ${shard}, after ${before}`;
    });
    this.#seen.set(key, revision);
    this.#token = sessionHeader({ "flotilla-session": this.#token }, served)[1];
  }

  async #ask<T>(run: (keyspace: Keyspace, call: Call) => Promise<T>): Promise<T | null> {
    const { asking } = this.#options;
    const ending = await asking.ask(asking.pickMachine(), false, (node, context, gone) =>
      withCall(node, context, gone, (call) => run(node.keyspace, call)),
    );
    return ending.type === "done" ? ending.value : null;
  }
}
