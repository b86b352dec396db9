import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import {
  type AcknowledgedChange,
  changesOf,
  type ToldChange,
  type WatchStream,
} from "../checkers/watch-streams.ts";
import { random } from "./seed.ts";
import { readEvents, type SseEvent } from "./sse.ts";

interface ChangeData {
  readonly key: string;
  readonly revision: string;
}

/**
 * Watches a prefix through a random node. If the stream ends, connects to a random node again, and
 * resumes after the last received event.
 */
export class ResumingWatcher implements WatchStream {
  readonly prefix: string;
  /** The received events. A new part begins after each reset. */
  readonly stretches: { state: ToldChange[]; changes: ToldChange[] }[] = [
    { state: [], changes: [] },
  ];
  connections = 0;
  resets = 0;
  /** Error events that nodes have sent before they ended a stream. */
  readonly errors: string[] = [];
  readonly #urls: () => readonly string[];
  readonly #ignoredPrefix: string | undefined;
  readonly #running: Promise<void>;
  #lastId = "";
  /**
   * Whether the node is sending the current state instead of changes. True between the events
   * `reset` and `synced`.
   */
  #isTellingState = false;
  #connection = new AbortController();
  #isStopped = false;
  #begun: () => void = () => {};
  /** Resolves after the first event. From then on, the watcher must receive all changes. */
  readonly begun = new Promise<void>((resolve) => (this.#begun = resolve));

  /**
   * Starts to watch.
   *
   * @param urls returns the addresses of the nodes. It is called before each connection
   * @param ignoredPrefix the events of keys with this prefix are received, but not kept
   */
  constructor(prefix: string, urls: () => readonly string[], ignoredPrefix?: string) {
    this.#ignoredPrefix = ignoredPrefix;
    this.prefix = prefix;
    this.#urls = urls;
    this.#running = this.#run();
  }

  get seen(): readonly ToldChange[] {
    return changesOf(this);
  }

  /** Closes the connection. The watcher then opens a new connection. */
  disconnect(): void {
    this.#connection.abort();
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#connection.abort();
    await this.#running;
  }

  async #run(): Promise<void> {
    for (let failures = 0; !this.#isStopped; failures += 1) {
      const urls = this.#urls();
      const url = urls[Math.floor(random() * urls.length)] ?? "";
      this.#connection = new AbortController();
      this.connections += 1;
      const headers = this.#lastId === "" ? {} : { "Last-Event-ID": this.#lastId };
      try {
        const path = `${url}/v1/watch?prefix=${encodeURIComponent(this.prefix)}`;
        for await (const event of readEvents(path, headers, this.#connection.signal)) {
          failures = 0;
          this.#take(event);
        }
      } catch (error) {
        if (error instanceof assert.AssertionError) {
          throw error;
        }
        // The node was killed, or the connection was closed. Connect again.
        await delay(Math.min(500, 20 * (1 + failures)));
      }
    }
  }

  #take({ event, id, data }: SseEvent): void {
    const stretch = this.stretches.at(-1);
    if (event === "error") {
      // An error event has no id, so the watcher resumes after the event before it.
      this.errors.push(data);
      return;
    }
    if (event === "put" || event === "delete" || event === "expire") {
      const { key, revision } = JSON.parse(data) as ChangeData;
      const change = { key, revision: Number(revision), data };
      if (this.#ignoredPrefix === undefined || !key.startsWith(this.#ignoredPrefix)) {
        (this.#isTellingState ? stretch?.state : stretch?.changes)?.push(change);
      }
    } else if (event === "reset") {
      this.resets += 1;
      this.#isTellingState = true;
      this.stretches.push({ state: [], changes: [] });
    } else if (event === "synced") {
      this.#isTellingState = false;
    } else {
      assert.ok(event === "progress", `${event}: ${data}`);
    }
    this.#lastId = id;
    this.#begun();
  }
}

/** Clients that put and delete random keys from a short list, and record the returned revisions. */
export class ChangeWriters {
  readonly acknowledged: AcknowledgedChange[] = [];
  unknown = 0;
  readonly #running: readonly Promise<void>[];
  #isStopped = false;

  /**
   * Starts the clients.
   *
   * @param keys the keys that the clients change
   */
  constructor(count: number, keys: readonly string[], urls: () => readonly string[]) {
    this.#running = Array.from({ length: count }, (_, writer) => this.#run(writer, keys, urls));
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    await Promise.all(this.#running);
  }

  async #run(
    writer: number,
    keys: readonly string[],
    urls: () => readonly string[],
  ): Promise<void> {
    for (let count = 0; !this.#isStopped; count += 1) {
      const nodes = urls();
      const url = nodes[Math.floor(random() * nodes.length)] ?? "";
      const key = keys[Math.floor(random() * keys.length)] ?? "";
      const isDelete = random() < 0.3;
      try {
        const response = await fetch(`${url}/v1/kv/${encodeURIComponent(key)}`, {
          method: isDelete ? "DELETE" : "PUT",
          body: isDelete ? null : `${writer}-${count}`,
          headers: isDelete ? {} : { "content-type": "text/plain" },
        });
        const answer = (await response.json()) as { revision?: string; deleted?: boolean };
        if (!response.ok) {
          this.unknown += 1;
        } else if (!isDelete || answer.deleted === true) {
          this.acknowledged.push({ key, revision: Number(answer.revision) });
        }
      } catch {
        // The node was killed during the request, so its outcome is unknown.
        this.unknown += 1;
      }
      await delay(2);
    }
  }
}
