import assert from "node:assert/strict";
import type { WatchFilter, WatchItem } from "../../../server/base/api/service.ts";
import { matches } from "../../../server/data/watch/filter.ts";
import { decodePositions, encodePositions } from "../../../server/data/watch/positions.ts";
import type { ChangeEvent } from "../../../storage/commands/commands.ts";
import { make } from "../../support/shard-harness.ts";
import { moveMs } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { singleItems } from "../../support/watch-items.ts";

/** Every write with a number that is a multiple of this deletes its key. */
const deleteEvery = 5;

/** Numbers the writes of each key, so that a watcher can tell whether it has missed one. */
export class NumberedWrites {
  /** The number of the last acknowledged write of each key. */
  readonly last = new Map<string, number>();
  readonly #cluster: ScriptedCluster;

  constructor(cluster: ScriptedCluster) {
    this.#cluster = cluster;
  }

  /** Writes each key once through n1. The keys must differ. */
  async write(keys: readonly string[], valueBytes = 0): Promise<void> {
    const cluster = this.#cluster;
    const writeOne = async (key: string): Promise<void> => {
      const number = (this.last.get(key) ?? 0) + 1;
      const value = `${number}`.padEnd(valueBytes);
      const command = number % deleteEvery === 0 ? make.delete(key) : make.put(key, value);
      await cluster.node("n1").router.execute(command.key, command, cluster.context("n1"), null);
      this.last.set(key, number);
    };
    await cluster.run("n1", () => Promise.all(keys.map(writeOne)), moveMs);
  }
}

/** A client that watches `NumberedWrites`. It fails if a write is missing, repeated or early. */
export class CountingWatcher {
  /** The id of the last item, as a client would keep it. */
  id: string | null;
  isSynced = false;
  resets = 0;
  /** Returns the time for which the client stops reading after an item. */
  lagMs: () => number = () => 0;
  readonly #cluster: ScriptedCluster;
  readonly #filter: WatchFilter;
  readonly #seen = new Map<string, number>();
  readonly #problems: string[] = [];
  #connection = new AbortController();
  #isInitial = false;

  constructor(cluster: ScriptedCluster, filter: WatchFilter, id: string | null = null) {
    this.#cluster = cluster;
    this.#filter = filter;
    this.id = id;
  }

  /** Continues through a node. Without `initial`, a new watcher must start before all writes. */
  connect(name: string, initial = false): void {
    this.disconnect();
    const { signal } = (this.#connection = new AbortController());
    const { loop, node } = this.#cluster.process(name);
    const after = this.id === null ? null : decodePositions(this.id);
    this.#isInitial ||= initial;
    const read = async (): Promise<void> => {
      const request = { filter: this.#filter, after, initial, wantPrevious: false, signal };
      for await (const item of singleItems(node.watches.watch(request))) {
        if (signal.aborted) {
          return;
        }
        this.#take(item);
        const lagMs = this.lagMs();
        if (lagMs > 0) {
          await this.#cluster.time.pause(lagMs);
        }
      }
    };
    loop.enter("io", () => {
      read().catch((error: Error) => this.#problems.push(String(error.stack)));
    });
  }

  disconnect(): void {
    this.#connection.abort();
  }

  /** Waits until the client has every write. Fails if it has received anything wrong. */
  async catchUp({ last }: NumberedWrites, withinMs = 2000): Promise<void> {
    const missing = (): string[] =>
      [...last].flatMap(([key, number]) => {
        const seen = this.#seen.get(key);
        const isAbsent = seen === undefined && this.#isInitial && number % deleteEvery === 0;
        const isMissing = matches(this.#filter, Buffer.from(key)) && seen !== number && !isAbsent;
        return isMissing ? [`${key} is at ${seen} instead of ${number}`] : [];
      });
    for (let ms = 0; ms < withinMs && (!this.isSynced || missing().length > 0); ms += 50) {
      await this.#cluster.pass(50);
    }
    assert.deepEqual([...this.#problems, ...missing()].slice(0, 5), [], `at ${this.id}`);
    assert.ok(this.isSynced);
  }

  #take(item: WatchItem): void {
    if (item.type === "filler") {
      return;
    }
    this.id = encodePositions(item.positions);
    if (item.type === "change") {
      this.#change(item.event);
    } else if (item.type === "reset") {
      this.resets += 1;
      this.#seen.clear();
      this.isSynced = false;
      this.#isInitial = true;
    } else {
      this.isSynced = true;
    }
  }

  #change(event: ChangeEvent): void {
    const key = Buffer.from(event.key).toString();
    const before = this.#seen.get(key) ?? (this.#isInitial ? null : 0);
    const next = (before ?? 0) + 1;
    const number =
      event.record === null ? next : Number(Buffer.from(event.record.value).toString());
    // The first record of a key that the state lacked follows a deletion.
    const isNext = before === null ? !this.isSynced || number % deleteEvery === 1 : number === next;
    if (!isNext || (event.record === null) !== (number % deleteEvery === 0)) {
      this.#problems.push(`${event.kind} ${number} of ${key} follows ${before}`);
    }
    this.#seen.set(key, number);
  }
}
