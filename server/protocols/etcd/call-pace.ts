import type { Socket } from "node:net";
import type { Account } from "../../base/budget/budget.ts";
import { soon, systemTimers } from "../../base/runtime/timers.ts";
import type { FairScheduler } from "../shared/fair-scheduler.ts";
import type { PortConnection } from "./connection.ts";

/** Number of calls that one client may begin in an iteration of the event loop. */
const callsMax = 256;
/** Estimated processor time of reading from a connection again. */
const readMs = 0.1;
/** Interval at which a connection with unsent bytes is checked. */
const unsentMs = 20;

/** HTTP/2 reads from the handle of a socket, so `pause` does not stop it. */
interface Handle {
  readonly writeQueueSize: number;
  readStart(): void;
  readStop(): void;
}

function handleOf(socket: Socket): Handle | null {
  return socket.destroyed ? null : (Reflect.get(socket, "_handle") as Handle | null);
}

/**
 * Keeps a client with many connections of HTTP/2 from blocking the event loop. Node.js would begin
 * the calls of all of them in one iteration, which can take seconds.
 */
export class CallPace {
  readonly #scheduler: FairScheduler;
  readonly #reading = new WeakMap<Account, Set<Socket>>();
  /** The calls that have begun in this iteration. */
  readonly #calls = new Map<Account, number>();

  constructor(scheduler: FairScheduler) {
    this.#scheduler = scheduler;
  }

  /** Adds a connection that has begun to speak HTTP/2. */
  add({ account, socket }: PortConnection): void {
    const reading = this.#reading.get(account) ?? new Set();
    this.#reading.set(account, reading.add(socket));
    socket.once("close", () => reading.delete(socket));
  }

  /** Counts a new call. After too many, the client's connections wait for its next slices. */
  count({ account }: PortConnection): void {
    if (this.#calls.size === 0) {
      soon(() => this.#calls.clear());
    }
    const calls = (this.#calls.get(account) ?? 0) + 1;
    this.#calls.set(account, calls);
    const reading = calls > callsMax ? this.#reading.get(account) : undefined;
    reading?.forEach((socket) => {
      reading.delete(socket);
      handleOf(socket)?.readStop();
      this.#scheduler.inSlice(account, readMs, () => this.#resume(socket, reading), true);
    });
  }

  #resume(socket: Socket, reading: Set<Socket>): void {
    const handle = handleOf(socket);
    if (handle?.writeQueueSize === 0) {
      reading.add(socket);
      handle.readStart();
    } else if (handle !== null) {
      // Node.js reads nothing from a client that does not take its answers, and that must stay so.
      systemTimers.after(unsentMs, () => this.#resume(socket, reading));
    }
  }
}
