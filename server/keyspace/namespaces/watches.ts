import { textOf } from "../../../storage/disk/key-ranges.ts";
import { firstFrom } from "../../../storage/namespace/key-tree.ts";
import type { NamespaceEvent, NamespaceStatus } from "../../../storage/namespace/requests.ts";
import { ServiceError } from "../../api/errors.ts";
import { type HeldPart, ownContext } from "../../api/service.ts";
import { pause, type Timer, type Timers } from "../../runtime/timers.ts";
import type { Call } from "../call.ts";
import type { NamespaceWatch, WatchClient, WatchMessage, WatchSet } from "../namespace-service.ts";
import type { Pass, Passes } from "../passes.ts";
import {
  eventsTimeoutMs,
  type Feed,
  type Follower,
  readRevisions,
  type Revisions,
} from "./feed.ts";
import type { NamespaceShard } from "./namespace-shard.ts";
import { type NamespaceRights, needsOfWatch } from "./rights.ts";

/** The parts of a namespace that its watches use. */
export interface WatchesOptions {
  readonly shard: NamespaceShard;
  readonly feed: Feed;
  readonly rights: NamespaceRights;
  readonly passes: Passes;
  /** Checks and records a new watch, or with null a request for progress. */
  readonly begin: (watch: NamespaceWatch | null) => Promise<NamespaceStatus>;
  /** Throws if the namespace has been deleted. */
  readonly checkExists: () => void;
  readonly clock: () => number;
  readonly timers: Timers;
}

/** A watch. It either follows the feed or is among those that catch up. */
interface Watcher extends NamespaceWatch, Follower {
  readonly id: bigint;
  readonly bounds: readonly [start: string, end: string];
  /** The compaction at its creation. A later one counts only when its sweep begins. */
  readonly compacted: number;
  /** The first revision that the watch has not got. */
  next: number;
  /** The revision below which a progress message would set its client back. */
  progressMin: number;
  isQuiet: boolean;
}

const progressMs = 5000;
const retryMs = 100;
/** Estimated memory of a watch without its keys. */
const watcherBytes = 512;

/**
 * The watches of one stream. A watch has only a position: it takes events from the feed while its
 * client has room, and otherwise reads them from the history later. So nothing queues up.
 */
export class Watches implements WatchSet {
  readonly #options: WatchesOptions;
  readonly #client: WatchClient;
  readonly #call: Call;
  readonly #watchers = new Map<bigint, Watcher>();
  /** The watches that read by themselves, in the order of their turns. */
  readonly #behind = new Set<Watcher>();
  readonly #pass: Pass;
  readonly #reading: HeldPart;
  #timer: Timer;
  /** Resolves when the client has room again. */
  #room: Promise<void> | null = null;
  /** The revision that a requested progress message must reach. */
  #awaited: number | null = null;
  /** The highest revision of the namespace that this stream has seen. */
  #revision = 0;
  #bytes = { now: 0, held: 0 };
  #progress = { isAsking: false, isWanted: false, isPlanned: false };
  #isReading = false;
  #isClosed = false;

  constructor(options: WatchesOptions, client: WatchClient, call: Call) {
    call.becomeWatcher();
    this.#options = options;
    this.#client = client;
    this.#call = call;
    this.#reading = call.part();
    const rule = options.rights.rule("watch", () =>
      [...this.#watchers.values()].flatMap(needsOfWatch),
    );
    this.#pass = options.passes.begin(call.principal, rule.check);
    this.#pass.lost.addEventListener("abort", () => this.#fail(this.#pass.lost.reason));
    this.#timer = options.timers.after(progressMs, () => this.#tellQuiet());
  }

  has(id: bigint): boolean {
    return this.#watchers.has(id);
  }

  async add(id: bigint, watch: NamespaceWatch): Promise<void> {
    const { revision, compacted } = await this.#options.begin(watch);
    if (this.#isClosed) {
      return;
    }
    this.#revision = Math.max(this.#revision, revision);
    const { start, end, startRevision } = watch;
    const first = Math.min(startRevision, Number.MAX_SAFE_INTEGER);
    const watcher: Watcher = {
      ...watch,
      id,
      bounds: [textOf(start), end === null ? "\uffff" : textOf(end)],
      compacted,
      next: first === 0 ? revision + 1 : Math.max(0, first),
      progressMin: first === 0 ? revision : first,
      isQuiet: true,
      take: (revisions) => this.#deliver(watcher, revisions, this.#room === null),
      drop: () => this.#catchUp(watcher),
    };
    this.#count(watcher, 1);
    this.#watchers.set(id, watcher);
    this.#send({ type: "created", id, revision });
    this.#catchUp(watcher);
  }

  cancel(id: bigint): void {
    const watcher = this.#watchers.get(id);
    if (watcher !== undefined) {
      this.#remove(watcher);
      this.#send({ type: "cancelled", id, revision: this.#revision });
    }
  }

  requestProgress(): void {
    this.#progress.isWanted = true;
    if (!this.#progress.isAsking) {
      void this.#askForProgress();
    }
  }

  close(): void {
    this.#isClosed = true;
    this.#watchers.forEach((watcher) => this.#remove(watcher));
    this.#timer.cancel();
    this.#pass.end();
  }

  /** Requests that arrive during a question share the next one. */
  async #askForProgress(): Promise<void> {
    const progress = this.#progress;
    for (progress.isAsking = true; progress.isWanted && !this.#isClosed;) {
      progress.isWanted = false;
      // Like etcd, stay silent if there is no answer now. Clients ask again.
      const status = await this.#options.begin(null).catch(() => null);
      this.#awaited = status?.revision ?? this.#awaited;
      this.#tellProgress();
    }
    progress.isAsking = false;
  }

  #tellProgress(): void {
    const awaited = this.#awaited;
    if (awaited === null || this.#room !== null) {
      return;
    }
    let [revision, needed] = [this.#watchers.size === 0 ? awaited : Infinity, awaited];
    for (const { next, progressMin } of this.#watchers.values()) {
      [revision, needed] = [Math.min(revision, next - 1), Math.max(needed, progressMin)];
    }
    if (revision >= needed) {
      this.#awaited = null;
      this.#watchers.forEach((watcher) => (watcher.progressMin = revision));
      this.#send({ type: "progress", id: null, revision });
    }
  }

  /** Calls `tellProgress` once after all watches have taken the same revisions. */
  #planProgress(): void {
    if (this.#awaited !== null && !this.#progress.isPlanned) {
      this.#progress.isPlanned = true;
      queueMicrotask(() => {
        this.#progress.isPlanned = false;
        this.#tellProgress();
      });
    }
  }

  #tellQuiet(): void {
    this.#timer = this.#options.timers.after(progressMs, () => this.#tellQuiet());
    for (const watcher of this.#watchers.values()) {
      const { id, next, progressMin, wantsProgress, isQuiet } = watcher;
      const isCurrent = !this.#behind.has(watcher) && next > progressMin;
      if (wantsProgress && isQuiet && isCurrent && this.#room === null) {
        this.#send({ type: "progress", id, revision: next - 1 });
      }
      watcher.isQuiet = true;
    }
  }

  /** Sends the events that a watch selects. Returns false if there are some but no room. */
  #deliver(watcher: Watcher, revisions: Revisions, hasRoom: boolean): boolean {
    this.#revision = Math.max(this.#revision, revisions.revision);
    const events = selected(watcher, revisions);
    if (events.length > 0 && !hasRoom) {
      return false;
    }
    watcher.next = Math.max(watcher.next, revisions.next);
    if (events.length > 0) {
      watcher.isQuiet = false;
      watcher.progressMin = watcher.next - 1;
      this.#send({ type: "events", id: watcher.id, events, revision: revisions.revision });
    }
    this.#planProgress();
    return true;
  }

  #catchUp(watcher: Watcher): void {
    if (this.#watchers.get(watcher.id) === watcher) {
      this.#behind.add(watcher);
    }
    if (!this.#isReading) {
      this.#isReading = true;
      this.#readAll().catch((error: unknown) => this.#fail(error));
    }
  }

  async #readAll(): Promise<void> {
    // A watch that is added again comes last, and this loop visits it again.
    for (const watcher of this.#behind) {
      await (this.#room ?? this.#call.nextSlice() ?? this.#options.shard.pause());
      const isDone = this.#behind.has(watcher) && (await this.#read(watcher));
      if (!isDone && this.#behind.delete(watcher)) {
        this.#behind.add(watcher);
      }
    }
    this.#isReading = false;
  }

  /** Sends the next events of a watch. Resolves to true when it no longer reads by itself. */
  async #read(watcher: Watcher): Promise<boolean> {
    const { shard, feed, clock, timers } = this.#options;
    const { hold, release } = this.#reading;
    const context = ownContext(clock() + eventsTimeoutMs, { hold, signal: this.#call.gone });
    try {
      const revisions = await readRevisions(shard, watcher, 0, context);
      const { revision, oldest } = revisions;
      if (!this.#behind.has(watcher)) {
        return true;
      }
      if (Math.max(oldest, watcher.compacted) > watcher.next) {
        const compacted = Math.max(revisions.compacted, watcher.compacted);
        this.#remove(watcher);
        this.#send({ type: "compacted", id: watcher.id, compacted, revision });
        return true;
      }
      this.#deliver(watcher, revisions, true);
      // Sending may have closed the stream.
      const isCurrent = watcher.next > revision && this.#behind.has(watcher);
      return isCurrent && feed.join(watcher, revision + 1) && this.#behind.delete(watcher);
    } catch (error) {
      this.#options.checkExists();
      if (!(error instanceof ServiceError) || !["no_leader", "overloaded"].includes(error.code)) {
        throw error;
      }
      await pause(timers, retryMs);
      return false;
    } finally {
      release();
    }
  }

  #send(message: WatchMessage): void {
    const room = this.#isClosed ? null : this.#client.send(message);
    this.#room ??=
      room?.then(() => {
        this.#room = null;
        this.#planProgress();
      }) ?? null;
  }

  /** Counts the memory of a watch. The client keeps the most that it has needed. */
  #count({ bounds }: Watcher, sign: 1 | -1): void {
    const { now, held } = this.#bytes;
    const bytes = now + sign * (watcherBytes + 2 * (bounds[0].length + bounds[1].length));
    const refusal = bytes > held ? this.#call.hold(bytes - held) : null;
    if (refusal !== null) {
      throw refusal;
    }
    this.#bytes = { now: bytes, held: Math.max(held, bytes) };
  }

  #remove(watcher: Watcher): void {
    this.#watchers.delete(watcher.id);
    this.#behind.delete(watcher);
    this.#options.feed.leave(watcher);
    this.#count(watcher, -1);
    this.#planProgress();
  }

  #fail(error: unknown): void {
    if (!this.#isClosed) {
      this.close();
      this.#client.fail(error);
    }
  }
}

/** Returns the events that a watch wants and has not got. */
function selected(watcher: Watcher, revisions: Revisions): readonly NamespaceEvent[] {
  const [start, end] = watcher.bounds;
  const events: NamespaceEvent[] = [];
  if ((revisions.sortedKeys[firstFrom(revisions.sortedKeys, start)] ?? end) >= end) {
    return events;
  }
  revisions.keys.forEach((key, at) => {
    const event = key >= start && key < end ? revisions.events[at] : undefined;
    const isWanted = event?.current.version === 0 ? watcher.wantsDeletions : watcher.wantsPuts;
    if (event !== undefined && isWanted && event.current.modRevision >= watcher.next) {
      const hasPrevious = watcher.wantPrevious && event.current.modRevision > watcher.compacted;
      events.push(hasPrevious ? event : { current: event.current, previous: null });
    }
  });
  return events;
}
