/**
 * Lets the calls of one client take turns when they compete for the same keys. Only one of them
 * could commit anyway, so each waits in a queue for each of its keys, like for a local lock.
 */
import { pause } from "../../base/cancellation.ts";
import { randomName } from "../../base/encoding.ts";
import { after, limit, now, unlessAborted } from "../../base/time.ts";
import type { Caller } from "../../connection/caller.ts";

/** Time after which a running function loses its turn. It may wait for a call behind it. */
const functionMsMax = 250;
/** Longest pause of a call for which others wait. */
const sharedPauseMsMax = 1000;
/** Time after its first conflict in a turn at which a call lets the waiting ones go first. */
const losingMsMax = 500;
/** A call stops waiting when so little time is left that its attempt could not end. */
const reserveMsMax = 500;
const reserveShareMax = 0.1;

/** The place of a call in the queues of its keys. It has its turn when it is first in all. */
interface Ticket {
  readonly names: readonly string[];
  /** Ends the present wait, if there is one. */
  grant: () => void;
  isGranted: boolean;
  isInFunction: boolean;
  /** Time of the first conflict in its turn. */
  losingSinceMs?: number;
}

/**
 * The queues of one client, by the name of the key. Tickets enter all their queues at once, so
 * waits never form a cycle.
 */
export class TurnQueues {
  /** The calls take turns, so the nodes count them as one rival with this name. */
  readonly rivalName = randomName();
  readonly #queues = new Map<string, Set<Ticket>>();

  /** Returns the first ticket of each of these queues that has any. */
  firsts(names: readonly string[]): readonly Ticket[] {
    return names.flatMap((name) => this.#first(name) ?? []);
  }

  /** Returns whether other calls share a queue with this one. */
  isShared({ names }: Ticket): boolean {
    return names.some((name) => (this.#queues.get(name)?.size ?? 0) > 1);
  }

  add(ticket: Ticket): void {
    for (const name of ticket.names) {
      this.#queues.set(name, (this.#queues.get(name) ?? new Set<Ticket>()).add(ticket));
    }
    this.#grantIfFirst(ticket);
  }

  remove(ticket: Ticket): void {
    for (const name of ticket.names) {
      const queue = this.#queues.get(name);
      queue?.delete(ticket);
      if (queue?.size === 0) {
        this.#queues.delete(name);
      }
    }
    ticket.names.forEach((name) => this.#grantIfFirst(this.#first(name)));
  }

  #first(name: string): Ticket | undefined {
    return this.#queues.get(name)?.values().next().value;
  }

  #grantIfFirst(ticket: Ticket | undefined): void {
    if (ticket?.isGranted === false && ticket.names.every((name) => this.#first(name) === ticket)) {
      ticket.isGranted = true;
      ticket.grant();
    }
  }
}

const queuesByCaller = new WeakMap<Caller, TurnQueues>();

/** Returns the queues that all calls of one client share. */
export function turnQueuesOf(caller: Caller): TurnQueues {
  const queues = queuesByCaller.get(caller) ?? new TurnQueues();
  queuesByCaller.set(caller, queues);
  return queues;
}

/** The turn of one call that reads keys, and writes them if they are unchanged. */
export class CallTurn {
  readonly #queues: TurnQueues;
  readonly #signals: readonly AbortSignal[];
  readonly #deadlineMs: number;
  readonly #lastStartMs: number;
  #ticket: Ticket | null = null;
  #hasWaited = false;

  /** `signals` end every wait. The call must check them afterwards. */
  constructor(queues: TurnQueues, timeoutMs: number, signals: readonly AbortSignal[]) {
    this.#queues = queues;
    this.#signals = signals;
    this.#deadlineMs = now() + timeoutMs;
    this.#lastStartMs = this.#deadlineMs - Math.min(reserveMsMax, reserveShareMax * timeoutMs);
  }

  /**
   * Takes the turn if it is free. Returns false if the call must `wait`, because its write would
   * conflict with that of an earlier call. A call that has lost its turn need not.
   */
  mayWrite(names: readonly string[]): boolean {
    if (this.#ticket !== null) {
      return this.#ticket.isGranted;
    }
    if (this.#hasWaited || now() >= this.#lastStartMs) {
      return true;
    }
    const firsts = this.#queues.firsts(names);
    if (firsts.length === 0) {
      this.#join(names);
    }
    // A function may have started this call, and wait for it.
    return firsts.every(({ isInFunction }) => isInFunction);
  }

  /**
   * Waits for the turn, and keeps it until `end`. If no other call is ahead, pauses for `pauseMs`
   * instead, because another client has conflicted. A call that pauses long, or keeps losing, lets
   * the others go first. Resolves to false after the deadline.
   *
   * @param waitMsMax ends the wait early. The call keeps its place, and may read.
   */
  async wait(names: readonly string[], pauseMs: number, waitMsMax = Infinity): Promise<boolean> {
    this.#hasWaited = true;
    let ticket = this.#ticket ?? this.#join(names);
    if (ticket.isGranted) {
      if (pauseMs > sharedPauseMsMax && !this.#queues.isShared(ticket)) {
        this.end();
        return this.#pause(pauseMs);
      }
      ticket.losingSinceMs ??= now();
      const isInTime = await this.#pause(Math.min(pauseMs, sharedPauseMsMax));
      const mayKeep = now() - ticket.losingSinceMs < losingMsMax || !this.#queues.isShared(ticket);
      if (!isInTime || mayKeep) {
        return isInTime;
      }
      this.end();
      ticket = this.#join(names);
    }
    const granted = new Promise<void>((resolve) => (ticket.grant = resolve));
    const leftMs = this.#lastStartMs - now();
    const time = limit(Math.min(leftMs, waitMsMax), this.#signals);
    await unlessAborted(granted, [time.signal]).catch(() => {});
    time.end();
    return ticket.isGranted || waitMsMax < leftMs;
  }

  /** Runs the program's function. If that is slow, the turn passes to the next call. */
  async during<T>(run: () => T | Promise<T>): Promise<T> {
    const ticket = this.#ticket;
    if (ticket === null) {
      return run();
    }
    const timer = after(functionMsMax, () => this.end());
    ticket.isInFunction = true;
    try {
      return await run();
    } finally {
      ticket.isInFunction = false;
      timer.cancel();
    }
  }

  /** Gives up the turn, or the wait for it. */
  end(): void {
    if (this.#ticket !== null) {
      this.#queues.remove(this.#ticket);
      this.#ticket = null;
    }
  }

  async #pause(ms: number): Promise<boolean> {
    const leftMs = this.#deadlineMs - now();
    await pause(Math.min(ms, leftMs), this.#signals);
    return ms < leftMs;
  }

  #join(names: readonly string[]): Ticket {
    const ticket = { names, grant: () => {}, isGranted: false, isInFunction: false };
    this.#ticket = ticket;
    this.#queues.add(ticket);
    return ticket;
  }
}
