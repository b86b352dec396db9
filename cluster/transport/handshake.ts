import { Metadata } from "@grpc/grpc-js";
import type { Hello, ProcessStart } from "../multiraft/interfaces/transport.ts";
import type { NodeId } from "../types.ts";
import { decodeOpen, encodeOpen, type Open } from "./peer-proto.ts";
import { WireError } from "./wire.ts";

const openKey = "flotilla-open-bin";

/**
 * Returns metadata for a call or its answer. It contains the identity of this node and the id of
 * the node that it wants to reach.
 */
export function openMetadata(own: Hello, target: NodeId): Metadata {
  const metadata = new Metadata();
  metadata.set(openKey, encodeOpen({ hello: own, target }));
  return metadata;
}

/** Reads the peer's `Open` from the metadata of a call. Null if it is missing or invalid. */
export function readOpen(metadata: Metadata): Open | null {
  const value = metadata.get(openKey)[0];
  if (!Buffer.isBuffer(value)) {
    return null;
  }
  try {
    return decodeOpen(value);
  } catch (error) {
    if (error instanceof WireError) {
      return null;
    }
    throw error;
  }
}

/** Returns the start of a process from its identity. */
export function startOf({ instanceId, rewinds = 0, incarnation }: Hello): ProcessStart {
  return { instanceId, rewinds, incarnation };
}

/** Returns why to refuse a process if a later start of its instance has connected, or null. */
export function outdated(theirs: Hello, latest: ProcessStart | undefined): string | null {
  const { rewinds, incarnation } = startOf(theirs);
  // A directory that has rejoined after a rollback may count from a lower incarnation.
  return latest !== undefined && rewinds <= latest.rewinds && incarnation < latest.incarnation
    ? `incarnation ${incarnation} of ${theirs.nodeId} is outdated: incarnation ${latest.incarnation} has already connected`
    : null;
}

/** Returns the reason to refuse a peer that sent this `Open`, as a sentence, or null. */
export function refusal(open: Open | null, own: Hello): string | null {
  if (open === null) {
    return "the handshake is not that of a Flotilla node";
  }
  const theirs = open.hello;
  if (own.clusterId === null) {
    return `${own.nodeId} belongs to no cluster yet`;
  }
  if (theirs.clusterId !== own.clusterId) {
    return `${own.nodeId} belongs to cluster ${own.clusterId}, ${theirs.nodeId} to ${theirs.clusterId ?? "none yet"}`;
  }
  if (open.target !== own.nodeId) {
    return `this is ${own.nodeId}, not ${open.target}`;
  }
  if (theirs.nodeId === own.nodeId) {
    return `two nodes are called ${own.nodeId}`;
  }
  return null;
}
