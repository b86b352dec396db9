import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import {
  type NamespaceEvent,
  type NamespaceStatus,
  Refused,
} from "../../../storage/namespace/requests.ts";
import type { Timer, Timers } from "../../base/runtime/timers.ts";
import type { Call, WaitingPart } from "../keyspace/call.ts";
import type { OperationRule } from "../keyspace/rights-checker.ts";
import type {
  NamespaceWatch,
  WatchClient,
  WatchMessage,
  WatchSet,
} from "../keyspace/namespace-service.ts";
import type { MonitoredGrant, RightsMonitor } from "../keyspace/rights-monitor.ts";
import type { FeedWatcher, EventOffer } from "./cursor.ts";
import type { NamespaceFeed } from "./feed.ts";
import { StreamOutbox } from "./outbox.ts";
import {
  bytesOfEvents,
  type EventSource,
  readSpan,
  type RevisionPart,
  type RevisionEvents,
} from "./revisions.ts";
import { type NamespaceRights, needsOfWatch } from "./rights.ts";

/** The parts of a namespace that its watches use. */
export interface WatchesOptions extends EventSource {
  readonly feed: NamespaceFeed;
  readonly rights: NamespaceRights;
  readonly rightsMonitor: RightsMonitor;
  readonly status: (isConfirmed: boolean) => Promise<NamespaceStatus>;
  /** Checks the client's rights before and after an operation, and records it. */
  readonly withRule: <T>(rule: OperationRule, run: () => Promise<T>) => Promise<T>;
  readonly timers: Timers;
}

interface Watcher extends FeedWatcher {
  readonly id: bigint;
  readonly watch: NamespaceWatch;
  /** The compacted revision when the watch began. Later compactions count once they remove data. */
  readonly compacted: number;
  isQuiet: boolean;
}

const progressMs = 5000;
/** Estimated memory of a watch without its keys. */
const watcherBytes = 768;

/**
 * The watches of one client stream, with backpressure. While the client keeps up, each watch takes
 * events from the feed. Otherwise it is parked with only its position, and catches up later.
 */
export class StreamWatches implements WatchSet {
  readonly #options: WatchesOptions;
  readonly #client: WatchClient;
  readonly #call: Call;
  readonly #outbox: StreamOutbox;
  readonly #watchers = new Map<bigint, Watcher>();
  /** The watches that have not caught up, and those of them that wait for the client to read. */
  readonly #behind = new Set<Watcher>();
  readonly #parked = new Set<Watcher>();
  /** The watches that have asked for periodic progress messages. */
  readonly #periodic = new Set<Watcher>();
  /** The watches that start at a future revision, which no progress message has reached yet. */
  readonly #early = new Set<Watcher>();
  readonly #grant: MonitoredGrant;
  readonly #memory: WaitingPart;
  #timer: Timer;
  /** The latest status of the namespace, which new watches can share. */
  #cachedStatus: { readonly status: NamespaceStatus; readonly isConfirmed: boolean } | null = null;
  /** The revision that a requested progress message must reach. */
  #awaited: number | null = null;
  /** The lowest revision for a progress message, so that progress never goes backwards. */
  #progressMin = 0;
  /** The highest revision of the namespace that this stream has seen. */
  #revision = 0;
  #bytes = { now: 0, held: 0 };
  #progress = { isAsking: false, isWanted: false, isPlanned: false };
  #isClosed = false;

  constructor(options: WatchesOptions, client: WatchClient, call: Call) {
    call.becomeWatcher();
    this.#options = options;
    this.#client = client;
    this.#call = call;
    this.#memory = call.part();
    this.#outbox = new StreamOutbox({
      send: (message) => client.send(message),
      memory: call.part(),
      reserve: call.part(),
      onRoom: () => void this.#resume(),
      onError: this.#fail,
    });
    const rule = options.rights.rule("watch", () =>
      [...this.#watchers.values()].flatMap(needsOfWatch),
    );
    this.#grant = options.rightsMonitor.begin(call.principal, rule.check);
    this.#grant.lost.addEventListener("abort", () => this.#fail(this.#grant.lost.reason));
    this.#timer = options.timers.after(progressMs, () => this.#notifyIdleWatches());
  }

  get room(): Promise<void> | null {
    return this.#outbox.room;
  }

  has(id: bigint): boolean {
    return this.#watchers.has(id);
  }

  async add(id: bigint, watch: NamespaceWatch, isPipelined = false): Promise<void> {
    const { feed, rights, withRule } = this.#options;
    const { start, end, startRevision, wantPrevious } = watch;
    this.#cachedStatus = isPipelined ? this.#cachedStatus : null;
    await this.#reserve(bytesOf(watch));
    const rule = rights.rule("watch", () => needsOfWatch(watch));
    const status = await withRule(rule, () => this.#status(startRevision === 0));
    if (this.#isClosed) {
      return;
    }
    const { compacted } = status;
    // A shared answer can be old.
    const revision = Math.max(status.revision, isPipelined ? feed.revision : 0);
    const first = Math.min(startRevision, Number.MAX_SAFE_INTEGER);
    const watcher: Watcher = {
      id,
      watch,
      start,
      end,
      wantPrevious,
      bounds: [latin1Of(start), end === null ? "\uffff" : latin1Of(end)],
      compacted,
      next: first === 0 ? revision + 1 : Math.max(0, first),
      cursor: null,
      isQuiet: true,
      take: (offer) => this.#take(watcher, offer),
      arrive: () => this.#markCaughtUp(watcher),
      expire: (swept, present) => this.#expire(watcher, swept, present),
      fail: this.#fail,
    };
    this.#register(watcher, revision);
    this.#post({ type: "created", id, revision });
    if (compacted > watcher.next) {
      this.#expire(watcher, compacted, revision);
    } else if (this.has(id)) {
      feed.add(watcher, revision);
    }
  }

  refuse(reason: string, revision: number): void {
    this.#post({ type: "refused", id: null, reason, revision });
  }

  cancel(id: bigint): void {
    const watcher = this.#watchers.get(id);
    if (watcher !== undefined) {
      const revision = Math.max(this.#revision, this.#options.feed.revision);
      this.#remove(watcher);
      this.#post({ type: "cancelled", id, revision });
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
    this.#awaited = null;
    this.#options.feed.setAlarm(this.#sendProgress, null);
    this.#outbox.close();
    this.#watchers.forEach((watcher) => this.#remove(watcher));
    this.#timer.cancel();
    this.#grant.end();
  }

  /** Reserves memory for a new watch. The reservation stays at its peak until the stream closes. */
  async #reserve(bytes: number): Promise<void> {
    const missing = this.#bytes.now + bytes - this.#bytes.held;
    if (missing > 0) {
      await this.#memory.wait(missing);
      this.#bytes.held += missing;
    }
  }

  async #status(isConfirmed: boolean): Promise<NamespaceStatus> {
    if (this.#cachedStatus === null || (isConfirmed && !this.#cachedStatus.isConfirmed)) {
      this.#cachedStatus = { status: await this.#options.status(isConfirmed), isConfirmed };
    }
    if (this.#cachedStatus.status.isLoading) {
      throw new Refused("loading");
    }
    return this.#cachedStatus.status;
  }

  /** Reads the current revision for a progress request. Requests during a read share the next. */
  async #askForProgress(): Promise<void> {
    const progress = this.#progress;
    for (progress.isAsking = true; progress.isWanted && !this.#isClosed;) {
      progress.isWanted = false;
      // Like etcd, stay silent if there is no answer now. Clients ask again.
      const status = await this.#options.status(true).catch(() => null);
      this.#awaited = status?.revision ?? this.#awaited;
      this.#sendProgress();
    }
    progress.isAsking = false;
  }

  readonly #sendProgress = (): void => {
    const { feed } = this.#options;
    const awaited = this.#awaited;
    if (awaited === null || this.room !== null || this.#behind.size > 0) {
      return;
    }
    const needed = Math.max(awaited, this.#progressMin);
    const revision = this.#watchers.size === 0 ? needed : feed.revision;
    if (revision < needed) {
      return feed.setAlarm(this.#sendProgress, needed);
    }
    for (const watcher of this.#early) {
      if (watcher.watch.startRevision > revision) {
        return feed.setAlarm(this.#sendProgress, watcher.watch.startRevision);
      }
      this.#early.delete(watcher);
    }
    this.#awaited = null;
    this.#progressMin = revision;
    this.#post({ type: "progress", id: null, revision });
  };

  /** Calls `sendProgress` once, after the feed has finished its current step. */
  #scheduleProgress(): void {
    if (this.#awaited !== null && !this.#progress.isPlanned) {
      this.#progress.isPlanned = true;
      queueMicrotask(() => {
        this.#progress.isPlanned = false;
        this.#sendProgress();
      });
    }
  }

  #notifyIdleWatches(): void {
    this.#timer = this.#options.timers.after(progressMs, () => this.#notifyIdleWatches());
    const hasRoom = this.room === null;
    for (const watcher of this.#periodic) {
      const revision = Math.max(watcher.next - 1, this.#options.feed.revision);
      const isCurrent = !this.#behind.has(watcher) && revision >= watcher.watch.startRevision;
      if (hasRoom && watcher.isQuiet && isCurrent) {
        this.#progressMin = Math.max(this.#progressMin, revision);
        this.#post({ type: "progress", id: watcher.id, revision });
      }
      watcher.isQuiet = true;
    }
  }

  #take(watcher: Watcher, offer: EventOffer): boolean {
    const { next } = watcher;
    const eventsIn = (revisions: RevisionEvents) =>
      selected(watcher, next, revisions.within(watcher));
    if (this.#outbox.accepts(offer, (revisions) => bytesOfEvents(eventsIn(revisions)))) {
      this.#outbox.post(() => this.#messageOf(watcher, next, offer));
    } else if ("span" in offer || eventsIn(offer.revisions).length > 0) {
      this.#behind.add(watcher);
      this.#parked.add(watcher);
      return false;
    }
    return true;
  }

  #messageOf(watcher: Watcher, first: number, offer: EventOffer): WatchMessage | null {
    const { id } = watcher;
    if ("span" in offer) {
      const { span, revision } = offer;
      this.#recordEvents(watcher, span.from.revision, revision);
      return { type: "large", id, revision, read: () => this.#readLarge(watcher, span) };
    }
    const { revision, next } = offer.revisions;
    const events = selected(watcher, first, offer.revisions.within(watcher));
    if (events.length === 0) {
      return null;
    }
    this.#recordEvents(watcher, next - 1, revision);
    return { type: "events", id, events, revision };
  }

  #recordEvents(watcher: Watcher, last: number, revision: number): void {
    watcher.isQuiet = false;
    this.#progressMin = Math.max(this.#progressMin, last);
    this.#revision = Math.max(this.#revision, revision);
  }

  async *#readLarge(
    watcher: Watcher,
    span: RevisionPart,
  ): AsyncIterable<readonly NamespaceEvent[]> {
    for await (const events of readSpan(this.#options, watcher, span, this.#call)) {
      yield selected(watcher, 0, events);
    }
  }

  /** Resumes the parked watches, once the client can take messages again. */
  async #resume(): Promise<void> {
    this.#scheduleProgress();
    if (this.#parked.size > 0) {
      await this.#call.nextSlice();
      this.#parked.forEach((watcher) => this.#options.feed.resume(watcher));
      this.#parked.clear();
    }
  }

  #markCaughtUp(watcher: Watcher): void {
    this.#behind.delete(watcher);
    this.#scheduleProgress();
  }

  #expire(watcher: Watcher, compacted: number, revision: number): void {
    this.#remove(watcher);
    compacted = Math.max(compacted, watcher.compacted);
    this.#post({ type: "compacted", id: watcher.id, compacted, revision });
  }

  #post(message: WatchMessage): void {
    this.#outbox.post(() => message);
  }

  #register(watcher: Watcher, revision: number): void {
    const { watch } = watcher;
    this.#watchers.set(watcher.id, watcher);
    this.#behind.add(watcher);
    this.#bytes.now += bytesOf(watch);
    this.#revision = Math.max(this.#revision, revision);
    if (watch.startRevision > revision) {
      this.#early.add(watcher);
    } else {
      this.#progressMin = Math.max(this.#progressMin, watch.startRevision || revision);
    }
    if (watch.wantsProgress) {
      this.#periodic.add(watcher);
    }
  }

  #remove(watcher: Watcher): void {
    if (this.#watchers.delete(watcher.id)) {
      this.#options.feed.leave(watcher);
      [this.#behind, this.#parked, this.#periodic, this.#early].forEach((it) => it.delete(watcher));
      this.#bytes.now -= bytesOf(watcher);
      this.#scheduleProgress();
    }
  }

  readonly #fail = (error: unknown): void => {
    if (!this.#isClosed) {
      this.close();
      this.#client.fail(error);
    }
  };
}

function bytesOf({ start, end }: Pick<NamespaceWatch, "start" | "end">): number {
  return watcherBytes + 2 * (start.length + (end?.length ?? 0));
}

/** Filters events by revision and type, and strips previous values that the watch must not get. */
function selected(
  { watch, compacted }: Watcher,
  first: number,
  events: readonly NamespaceEvent[],
): readonly NamespaceEvent[] {
  return events
    .filter(({ current }) => current.modRevision >= first)
    .filter(({ current }) => (current.version === 0 ? watch.wantsDeletions : watch.wantsPuts))
    .map((event) => {
      const hasPrevious = watch.wantPrevious && event.current.modRevision > compacted;
      return hasPrevious ? event : { current: event.current, previous: null };
    });
}
