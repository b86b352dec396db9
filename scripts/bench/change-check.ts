import { setTimeout as delay } from "node:timers/promises";
import { Flotilla } from "../../client/index.ts";

/** Time without an event after which the watch counts as complete. */
const quietMs = 3000;

/** Watches a prefix, and compares its events with the writes that were acknowledged. */
export class ChangeCheck {
  readonly #client: Flotilla;
  readonly #stop = new AbortController();
  readonly #written = new Map<string, number[]>();
  readonly #seen = new Map<string, number[]>();
  readonly #watching: Promise<void>;
  #events = 0;
  #resets = 0;

  /** Begins to watch. The values must begin with a number that identifies the write of its key. */
  constructor(endpoints: readonly string[], prefix: string) {
    this.#client = new Flotilla({ endpoints: [...endpoints] });
    this.#watching = this.#watch(prefix);
  }

  readonly onWritten = (key: string, value: number): void => add(this.#written, key, value);

  /** Ends the watch, and describes what it has seen. Call it after the last write. */
  async report(): Promise<string> {
    for (let before = -1; before < this.#events; await delay(quietMs)) {
      before = this.#events;
    }
    this.#stop.abort();
    await this.#watching;
    await this.#client.close();
    const keys = new Set([...this.#written.keys(), ...this.#seen.keys()]);
    const wrong = [...keys].filter(
      (key) => this.#written.get(key)?.join() !== this.#seen.get(key)?.join(),
    );
    return `the watcher saw ${this.#events} changes and ${this.#resets} resets; keys with a missing, repeated or misplaced change: ${wrong.length}`;
  }

  async #watch(prefix: string): Promise<void> {
    for await (const event of this.#client.watch({ prefix, signal: this.#stop.signal })) {
      this.#resets += Number(event.type === "reset");
      if (event.type === "put") {
        this.#events += 1;
        add(this.#seen, event.key, Number.parseInt(event.entry.text(), 10));
      }
    }
  }
}

function add(values: Map<string, number[]>, key: string, value: number): void {
  values.set(key, [...(values.get(key) ?? []), value]);
}
