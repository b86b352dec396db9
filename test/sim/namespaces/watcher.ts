import { ServiceError } from "../../../server/base/api/errors.ts";
import { nodeItself } from "../../../server/base/api/principal.ts";
import type {
  NamespaceWatch,
  WatchMessage,
  WatchSet,
} from "../../../server/data/keyspace/namespace-service.ts";
import { pause } from "../../../server/base/runtime/timers.ts";
import type { WatchRecord } from "../../checkers/etcd-watches.ts";
import { withCall } from "../node/calls.ts";
import type { Process } from "../node/machine.ts";
import { check } from "../violation.ts";
import { everything, type Requests } from "./requests.ts";
import type { Shared } from "./shared.ts";

/** One connection to a node. */
interface Stream {
  readonly process: Process;
  readonly gone: AbortController;
  /** The watches that are created and have not ended. */
  readonly records: Map<bigint, WatchRecord>;
  /** Null until the first watches are added. */
  set: WatchSet | null;
  /** The highest answered revision at each request for progress. One answer may serve several. */
  readonly owed: number[];
  heardMs: number;
}

const silenceMs = 700;
const whole = { ...everything, wantsPuts: true, wantsDeletions: true, wantsProgress: false };

/**
 * A client with a stream of watches. If its node fails or is silent, it resumes them through
 * another node. A watcher without `requests` watches all keys, and writes the chronicle.
 */
export class Watcher {
  readonly records: WatchRecord[] = [];
  /** The highest revision up to which a node has promised that all events have arrived. */
  progress = 0;
  /** The highest revision that events or progress have named. */
  seen = 0;
  /** Maximum time for which the client has no room after a message. */
  slowMs: number;
  readonly #shared: Shared;
  readonly #requests: Requests | null;
  /** The wanted watches. Their start moves on with each message. */
  readonly #watches = new Map<bigint, NamespaceWatch>();
  #stream: Stream | null = null;
  #ids = 0n;

  constructor(shared: Shared, requests: Requests | null) {
    this.#shared = shared;
    this.#requests = requests;
    this.slowMs = requests === null ? 0 : shared.random.pick([0, 50, 600]);
    if (requests === null) {
      this.#watches.set(0n, { ...whole, startRevision: 1, wantPrevious: true });
    }
  }

  /** Takes a random step. A calm step changes no watch, and keeps a stream that works. */
  act(isCalm: boolean): void {
    const { time, random } = this.#shared;
    const stream = this.#stream;
    const isSilent = stream !== null && time.now - stream.heardMs > silenceMs + this.slowMs;
    if (stream === null || isSilent || (!isCalm && random.chance(0.08))) {
      this.#connect();
    } else if (stream.set !== null) {
      const { set } = stream;
      stream.process.loop.enter("io", () => this.#use(stream, set, isCalm));
    }
  }

  /** The highest revision at which one of its watches would resume. */
  get lastStart(): number {
    return Math.max(0, ...[...this.#watches.values()].map(({ startRevision }) => startRevision));
  }

  /** Adds a watch of all keys, on a new stream. */
  watchAllFrom(startRevision: number): void {
    this.#watches.set(++this.#ids, { ...whole, startRevision, wantPrevious: true });
    this.#connect();
  }

  close(): void {
    const stream = this.#stream;
    this.#stream = null;
    stream?.process.loop.enter("io", () => stream.gone.abort());
  }

  #use(stream: Stream, set: WatchSet, isCalm: boolean): void {
    const { random, highest } = this.#shared;
    if (stream !== this.#stream || stream.set === null) {
      return;
    }
    const requests = isCalm ? null : this.#requests;
    if (requests !== null && this.#watches.size < 3 && random.chance(0.6)) {
      this.#watches.set(++this.#ids, {
        ...whole,
        ...requests.range(),
        ...random.pick([{}, {}, { wantsPuts: false }, { wantsDeletions: false }]),
        startRevision: random.chance(0.25) ? 0 : requests.revision(),
        wantPrevious: random.chance(0.7),
      });
      this.#add(stream, set, [this.#ids]).catch((error: unknown) => this.#lose(stream, error));
    } else if (requests !== null && this.#watches.size > 0 && random.chance(0.2)) {
      const id = random.pick([...this.#watches.keys()]);
      this.#watches.delete(id);
      set.cancel(id);
    } else {
      stream.owed.push(highest.answered);
      set.requestProgress();
    }
  }

  #connect(): void {
    const { name, time, asking, note } = this.#shared;
    this.close();
    const { id, process } = asking.pickMachine();
    if (process === null) {
      return;
    }
    const { node, loop } = process;
    const [gone, heardMs] = [new AbortController(), time.now];
    const stream: Stream = { process, gone, records: new Map(), set: null, owed: [], heardMs };
    const lose = (error: unknown): void => this.#lose(stream, error);
    this.#stream = stream;
    note(`a watcher connects to ${id}`);
    loop.enter("io", () => {
      const deadlineMs = loop.clock() + 1000;
      const context = { requestId: "watch", principal: nodeItself, deadlineMs };
      withCall(node, context, gone.signal, async (call) => {
        const namespace = await node.namespaces.open(name, call);
        const send = (message: WatchMessage) => this.#receive(stream, message);
        const set = namespace.watch({ send, fail: lose }, call);
        try {
          await this.#add(stream, set, [...this.#watches.keys()]);
          if (!gone.signal.aborted) {
            await new Promise((resolve) => gone.signal.addEventListener("abort", resolve));
          }
        } finally {
          set.close();
        }
      }).catch(lose);
    });
  }

  /** Sends no other request until the watches are added, as the protocol does. */
  async #add(stream: Stream, set: WatchSet, ids: readonly bigint[]): Promise<void> {
    stream.set = null;
    for (const id of ids) {
      const watch = this.#watches.get(id);
      if (watch !== undefined && stream === this.#stream) {
        const record = { watch, received: [] };
        stream.records.set(id, record);
        this.records.push(record);
        await set.add(id, watch);
      }
    }
    stream.set = set;
  }

  #lose(stream: Stream, error: unknown): void {
    if (stream !== this.#stream) {
      return;
    }
    if (error instanceof ServiceError) {
      this.#shared.count("streams that fail", error.code);
    } else {
      this.#shared.fail(error);
    }
    this.close();
  }

  #receive(stream: Stream, message: WatchMessage): Promise<void> | null {
    const { time, random, count, note, fail } = this.#shared;
    if (stream !== this.#stream) {
      return null;
    }
    stream.heardMs = time.now;
    count("messages to watchers", message.type);
    note(`watch ${message.id} gets ${message.type} at ${message.revision}`);
    try {
      this.#record(stream, message);
    } catch (error) {
      fail(error);
    }
    const isFull = this.slowMs > 0 && random.chance(0.5);
    return isFull ? pause(stream.process.loop, random.next() * this.slowMs) : null;
  }

  #record(stream: Stream, message: WatchMessage): void {
    const { id, revision, type } = message;
    this.seen = Math.max(this.seen, type === "events" || id === null ? revision : 0);
    if (id === null) {
      const owed = stream.owed.shift() ?? Infinity;
      check(revision >= owed, "progress is current", () => `${revision} after ${owed}`);
      this.progress = Math.max(this.progress, revision);
    }
    check(id === null || stream.records.has(id), "watches", () => `${type} for the ended ${id}`);
    for (const [own, { received }] of stream.records) {
      if (id === null ? received.length > 0 : id === own) {
        received.push({ message, compactedMax: this.#shared.highest.compacted });
        this.#advance(own, message);
      }
    }
    if (type === "compacted" || type === "cancelled") {
      check(this.#requests !== null, "watches", () => `the chronicle ends with ${type}`);
      stream.records.delete(id);
      this.#watches.delete(id);
    }
  }

  /** Moves the revision at which a watch would resume. */
  #advance(id: bigint, message: WatchMessage): void {
    const { chronicle } = this.#shared;
    const watch = this.#watches.get(id);
    const changes = message.type === "events" ? message.events.map(({ current }) => current) : [];
    const isPromise = message.type === "progress" || watch?.startRevision === 0;
    const last = changes.at(-1)?.modRevision ?? (isPromise ? message.revision : null);
    if (watch !== undefined && last !== null) {
      this.#watches.set(id, { ...watch, startRevision: last + 1 });
    }
    if (this.#requests === null) {
      for (const [revision, own] of Map.groupBy(changes, ({ modRevision }) => modRevision)) {
        // Revisions jump to the time of day after all nodes of the namespace were down.
        this.#shared.hasJumped ||= revision - chronicle.revision > 2 ** 32;
        if (this.#shared.hasJumped) {
          return;
        }
        check(revision === chronicle.revision + 1, "watches", () => `${revision} is out of order`);
        chronicle.append(own);
      }
    }
  }
}
