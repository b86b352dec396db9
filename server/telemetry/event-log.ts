import { isNamespace } from "../../cluster/sharding/namespaces.ts";
import type { ClusterEvent, RecordedEvent } from "../base/api/events.ts";

/** Number of events that a node remembers. */
const eventsMax = 1000;

interface EventLogOptions {
  /** Returns the name of the namespace that a shard is, or null if it is not known. */
  readonly namespaceOf?: (shard: number) => string | null;
}

/** The latest events that this node has seen, for GET /v1/events. A restart forgets them. */
export class EventLog {
  readonly #run: string;
  readonly #namespaceOf: (shard: number) => string | null;
  readonly #events: RecordedEvent[] = [];
  /** Number of events that are no longer kept. */
  #dropped = 0;
  /** Functions that wake the readers which wait for the next event. */
  readonly #waiting = new Set<() => void>();

  /** @param run identifies this process, because each process numbers its events anew */
  constructor(run: string, { namespaceOf = () => null }: EventLogOptions = {}) {
    this.#run = run;
    this.#namespaceOf = namespaceOf;
  }

  add(event: ClusterEvent): void {
    const number = this.#dropped + this.#events.length;
    // An event about keys quotes a client's prefix, which may be any text.
    const detail = event.keys === undefined ? this.#withNames(event.detail) : event.detail;
    // A prefix is usually a view, which would keep a whole buffer of Node's pool in memory.
    const copy = event.keys && {
      keys: { ...event.keys, prefix: new Uint8Array(event.keys.prefix) },
    };
    this.#events.push({ ...event, ...copy, detail, id: `${this.#run}-${number}`, at: new Date() });
    if (this.#events.length > eventsMax) {
      this.#events.shift();
      this.#dropped += 1;
    }
    this.#waiting.forEach((wake) => wake());
  }

  /**
   * Returns the kept events after the event with the id `after`, then each new event. Begins with
   * the oldest kept event if `after` is null or belongs to an earlier start of the node. Ends when
   * `signal` is aborted.
   */
  async *follow(after: string | null, signal: AbortSignal): AsyncGenerator<RecordedEvent> {
    let next = this.#numberAfter(after);
    while (!signal.aborted) {
      next = Math.max(next, this.#dropped);
      const event = this.#events[next - this.#dropped];
      if (event === undefined) {
        await this.#added(signal);
      } else {
        next += 1;
        yield event;
      }
    }
  }

  /** Names the namespaces in a text. Most sources of events know only the numbers of shards. */
  #withNames(detail: string): string {
    const nameOf = (id: string): string | null =>
      isNamespace(Number(id)) ? this.#namespaceOf(Number(id)) : null;
    return detail
      .replaceAll(/\bshard (\d+)\b(?! \(namespace)/g, (all, id: string) => {
        const name = nameOf(id);
        return name === null ? all : `the namespace ${name}`;
      })
      .replaceAll(/(?<=\bshards (?:\d+, )*)\d+\b(?! \(namespace)/g, (id) => {
        const name = nameOf(id);
        return name === null ? id : `${id} (namespace ${name})`;
      });
  }

  /** Resolves after the next event, or when `signal` is aborted. */
  #added(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        this.#waiting.delete(wake);
        signal.removeEventListener("abort", wake);
        resolve();
      };
      this.#waiting.add(wake);
      signal.addEventListener("abort", wake);
    });
  }

  #numberAfter(id: string | null): number {
    const [, run, number] = /^(.+)-(\d+)$/.exec(id ?? "") ?? [];
    return run === this.#run ? Number(number) + 1 : 0;
  }
}
