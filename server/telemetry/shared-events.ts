import type { NodeId } from "../../cluster/types.ts";
import type { ClusterEvent, ClusterEventKind } from "../base/api/events.ts";
import type { NodeCore } from "../routing/node-core.ts";
import { decodeJson } from "../base/api/json-shape.ts";
import { bytesForm, type PeerCall } from "../routing/peer-calls.ts";

interface SharedEventsOptions extends Pick<NodeCore, "peers" | "isConnected"> {
  readonly nodeId: NodeId;
  /** Returns all nodes of the cluster map, also this one. */
  readonly members: () => readonly NodeId[];
  /** Adds an event to the list of this node. */
  readonly record: (event: ClusterEvent) => void;
  readonly clock: () => number;
}

/** A node sends this many events in `windowMs`, so that it cannot flood the lists of the others. */
const sentMax = 20;
const windowMs = 60_000;
const patienceMs = 1000;

const eventCall: PeerCall<Uint8Array, Uint8Array> = {
  kind: "event",
  request: bytesForm,
  answer: bytesForm,
};

/**
 * Tells the connected nodes of the events that only this node sees, such as a deletion by prefix. A
 * node that is away misses them, like all other events of that time.
 */
export class SharedEvents {
  readonly #options: SharedEventsOptions;
  #windowEndMs = -Infinity;
  #count = 0;

  constructor(options: SharedEventsOptions) {
    this.#options = options;
    options.peers.serve(eventCall, (bytes, from) => {
      const event = decodeEvent(bytes);
      if (event !== null) {
        options.record({ ...event, nodeId: from, isCopy: true });
      }
      return new Uint8Array();
    });
  }

  /** Records an event of this node, and sends it to the others if it `isShared`. */
  add(event: ClusterEvent): void {
    const { nodeId, record, clock } = this.#options;
    if (event.isShared !== true) {
      return record(event);
    }
    record({ ...event, nodeId });
    this.tick();
    if (this.#count === 0) {
      this.#windowEndMs = clock() + windowMs;
    }
    this.#count += 1;
    if (this.#count <= sentMax) {
      this.#send(event);
    }
  }

  /** At the end of a window, tells the others how many events they have missed. */
  tick(): void {
    const { nodeId, clock } = this.#options;
    if (this.#count > 0 && clock() >= this.#windowEndMs) {
      const omitted = this.#count - sentMax;
      this.#count = 0;
      if (omitted > 0) {
        const detail = `only ${nodeId} lists ${omitted} more of the last minute's deletions and restores`;
        this.#send({ kind: "events_omitted", detail });
      }
    }
  }

  #send({ kind, detail, keys }: ClusterEvent): void {
    const { nodeId, members, isConnected, peers } = this.#options;
    const named = keys && { ...keys, prefix: Buffer.from(keys.prefix).toString("base64url") };
    const bytes = Buffer.from(JSON.stringify({ kind, detail, keys: named }));
    for (const node of members()) {
      if (node !== nodeId && isConnected(node)) {
        void peers.ask(eventCall, node, bytes, { timeoutMs: patienceMs });
      }
    }
  }
}

/** Returns null if the bytes are malformed. A later release may send kinds that this one lacks. */
function decodeEvent(bytes: Uint8Array): ClusterEvent | null {
  const { kind, detail, keys } = membersOf(decodeJson(bytes));
  if (typeof kind !== "string" || typeof detail !== "string") {
    return null;
  }
  const event = { kind: kind as ClusterEventKind, detail };
  if (keys === undefined) {
    return event;
  }
  const { user, prefix, count, isAtLeast } = membersOf(keys);
  const isUser = user === null || typeof user === "string";
  const bound = isAtLeast === true && { isAtLeast };
  return isUser && typeof prefix === "string" && typeof count === "number"
    ? { ...event, keys: { user, prefix: Buffer.from(prefix, "base64url"), count, ...bound } }
    : null;
}

function membersOf(value: unknown): Readonly<Record<string, unknown>> {
  return typeof value === "object" ? { ...value } : {};
}
