import type { NodeId } from "../../types.ts";

/** The round trips from one node to the peers that it can reach, in milliseconds. */
export type RoundTrips = Readonly<Record<NodeId, number>>;

/** How busy a node is, averaged over the last seconds. */
export interface LeaderLoad {
  /** Share of the time in which the node's event loop is busy, from 0 to 1. */
  readonly eventLoop: number;
  /** Number of idle processors of the node's machine, for example 1.5. */
  readonly idleProcessors: number;
  /** Number of groups that the node leads. */
  readonly leaderships: number;
  readonly roundTripsMs?: RoundTrips;
}
