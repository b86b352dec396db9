import { readFileSync } from "node:fs";
import { ServiceError } from "../api/errors.ts";
import { Share } from "./share.ts";

/** Limits that follow from the number of files that the process may have open. */
export interface FilePlan {
  /** Maximum number of connections of all clients together. */
  readonly connectionsMax: number;
  /** Maximum number of connections of one client address. */
  readonly clientConnectionsMax: number;
  /** Number of connections that short requests have although watches and waits fill the limit. */
  readonly headroom: number;
  /** Maximum number of open tables of the state. */
  readonly tablesMax: number;
  /** Limits of the connections to the peer port; see `TransportLimits`. */
  readonly peerPort: { readonly strangersMax: number; readonly acceptedMax: number };
}

/** Number of files that clients cannot use, unless this is more than half of all files. */
const reservedMax = 2000;
/** Number of open tables whose files are among the reserved ones. */
const reservedTables = 16;
/** Limit of open files from which an eighth is kept for tables, and the most that is kept. */
const tableFiles = { filesMin: 16_384, max: 50_000 };
const retryAfterMs = 1000;

/**
 * Divides the files that the process may have open. Each connection needs one. The rest remains for
 * LevelDB and other nodes, because a node must stop if it cannot open a file of its store.
 */
export function planFiles(filesMax: number = openFilesMax()): FilePlan {
  const reserved = Math.min(reservedMax, Math.ceil(filesMax / 2));
  const forTables =
    filesMax < tableFiles.filesMin ? 0 : Math.min(tableFiles.max, Math.floor(filesMax / 8));
  const connectionsMax = filesMax - reserved - forTables;
  const headroom = Math.floor(reserved / 8);
  const strangersMax = Math.floor(reserved / 2) - headroom;
  const acceptedMax = Math.floor(0.75 * reserved) - headroom;
  return {
    headroom,
    tablesMax: reservedTables + forTables,
    connectionsMax,
    clientConnectionsMax: Math.floor(connectionsMax / 2),
    peerPort: { strangersMax, acceptedMax },
  };
}

/**
 * Returns how many files this process may have open. Node has raised this number to the hard limit.
 * Returns Infinity except on Linux.
 */
function openFilesMax(): number {
  try {
    const limits = readFileSync("/proc/self/limits", "utf8");
    return Number(/^Max open files +(\d+)/m.exec(limits)?.[1] ?? Infinity);
  } catch {
    return Infinity;
  }
}

/** Counts the open connections of each client address. */
export class ConnectionCounts {
  readonly #plan: FilePlan;
  readonly #ofClient = new Map<string, Share>();
  readonly #total: Share;

  constructor(plan: FilePlan) {
    this.#plan = plan;
    this.#total = new Share(plan.connectionsMax, plan.headroom);
  }

  /**
   * Counts a new connection. Returns an error, and counts nothing, if a limit is reached. A proxy
   * connects for many clients, so only the limit of all clients applies to it.
   */
  open(client: string, isProxy = false): ServiceError | null {
    const { clientConnectionsMax, headroom } = this.#plan;
    const own =
      this.#ofClient.get(client) ??
      new Share(isProxy ? Infinity : clientConnectionsMax, headroom / 2);
    const refusal = this.#refusal(own, (share) => share.fits(1));
    if (refusal === null) {
      this.#ofClient.set(client, own);
      own.used += 1;
      this.#total.used += 1;
    }
    return refusal;
  }

  /** Must be called once for each connection that `open` has counted. */
  close(client: string): void {
    const own = this.#ofClient.get(client);
    if (own !== undefined && --own.used === 0) {
      this.#ofClient.delete(client);
    }
    this.#total.used -= 1;
  }

  /**
   * Counts an open connection as one with a watch or a wait, and returns the function that undoes
   * that. Returns an error if such connections have filled a limit.
   */
  last(client: string): ServiceError | (() => void) {
    // The connection may have closed already.
    const own = this.#ofClient.get(client) ?? new Share(Infinity);
    const add = (count: number): void => {
      own.lasting += count;
      this.#total.lasting += count;
    };
    const refusal = this.#refusal(own, (share) => share.mayLast(1));
    if (refusal !== null) {
      return refusal;
    }
    add(1);
    return () => add(-1);
  }

  #refusal(own: Share, hasRoom: (share: Share) => boolean): ServiceError | null {
    if (!hasRoom(own)) {
      return new ServiceError(
        "client_limit",
        `one client may have ${own.max} connections to this node: reuse them, or raise the node's limit of open files (ulimit -Hn)`,
        { retryAfterMs },
      );
    }
    if (!hasRoom(this.#total)) {
      return new ServiceError(
        "overloaded",
        `this node has reached its limit of ${this.#total.max} connections: use another node, or raise its limit of open files (ulimit -Hn)`,
        { retryAfterMs, limit: "connections" },
      );
    }
    return null;
  }
}
