import type { Socket } from "node:net";
import { Client, status, type ClientDuplexStream } from "@grpc/grpc-js";
import type { Hello } from "../multiraft/interfaces/transport.ts";
import type { NodeId } from "../types.ts";
import { ProvingChannelCredentials, type PeerCredentials } from "./credentials.ts";
import { openMetadata, readOpen } from "./handshake.ts";
import { channelOptions, type TransportLimits } from "./limits.ts";
import { peerMethods, type Open } from "./peer-proto.ts";
import type { ProbeResult } from "./probe.ts";
import type { ProofRoute } from "./proof.ts";

/** Options of one attempt to open a stream to a peer. */
export interface DialOptions {
  readonly address: string;
  readonly own: Hello;
  readonly target: NodeId;
  readonly credentials: PeerCredentials;
  readonly limits: TransportLimits;
}

/** Callbacks for the result of `dial`. */
export interface DialHandlers {
  /** Called when the peer accepts the handshake. `release` ends the call and its connection. */
  onAccepted(
    call: ClientDuplexStream<Buffer, Buffer>,
    open: Open,
    release: () => void,
    socket: Socket | null,
  ): void;
  /**
   * Called when the attempt has failed. `isRefusal` is true if the peer is running and refused the
   * handshake. `detail` is the reason.
   */
  onFailed(failure: { readonly isRefusal: boolean; readonly detail: string }): void;
}

/**
 * Creates a gRPC client with a connection of its own. Both ends prove who they are before the first
 * call, as the credentials demand. The caller must close the client.
 */
export function openClient(
  address: string,
  route: ProofRoute,
  credentials: PeerCredentials,
  limits: TransportLimits,
  onSocket: (socket: Socket) => void = () => {},
): Client {
  const proving = new ProvingChannelCredentials(route, credentials, limits.handshakeTimeoutMs);
  proving.onSocket = onSocket;
  // The prefix `dns:` keeps gRPC from reading a part of the address as another scheme. It also
  // works with IP addresses.
  return new Client(`dns:${address}`, proving, channelOptions(limits));
}

/** Returns the reason why this node cannot connect, given the result of a probe. Null if it can. */
export function connectionProblem(
  found: ProbeResult,
  { secretPolicy }: PeerCredentials,
): string | null {
  if (found === "locked") {
    return secretPolicy === null
      ? "the peer asks for the cluster secret, and this node has none; set --cluster-secret-file"
      : null;
  }
  if (found === "unresolved") {
    return "the lookup of the host name has not ended yet";
  }
  return found === "answered" ? null : found;
}

/**
 * Extracts the reason from gRPC's description of a failed call. If the connection failed, gRPC
 * wraps the reason in a longer text.
 */
export function reasonOf(details: string): string {
  const [, reason] =
    /Last error: (?:\w+: )?(.+?)(?: \([-\w:.]+Z\))?\. Resolution/.exec(details) ?? [];
  return reason ?? details;
}

/**
 * Opens a stream to a peer and calls exactly one of the handlers, once. The returned function
 * cancels the attempt; after that, no handler is called.
 */
export function dial(options: DialOptions, handlers: DialHandlers): () => void {
  const { own, target, limits } = options;
  const route = { from: own.nodeId, to: target };
  let socket: Socket | null = null;
  const client = openClient(options.address, route, options.credentials, limits, (opened) => {
    socket = opened;
  });
  const { path, requestSerialize, responseDeserialize } = peerMethods.stream;
  const call = client.makeBidiStreamRequest(
    path,
    requestSerialize,
    responseDeserialize,
    openMetadata(own, target),
  );
  let isSettled = false;
  const settle = (): boolean => {
    const isFirst = !isSettled;
    isSettled = true;
    clearTimeout(timer);
    return isFirst;
  };
  const release = () => {
    call.cancel();
    client.close();
  };
  const fail = (isRefusal: boolean, detail: string) => {
    if (settle()) {
      release();
      handlers.onFailed({ isRefusal, detail });
    }
  };
  const timer = setTimeout(
    () => fail(false, `no answer to the handshake within ${limits.handshakeTimeoutMs} ms`),
    limits.handshakeTimeoutMs,
  );
  call.on("metadata", (metadata) => {
    // Without an `Open`, the peer is refusing the call, or it is not a Flotilla node. The call's
    // status or the timer reports the failure.
    const open = readOpen(metadata);
    if (open !== null && settle()) {
      handlers.onAccepted(call, open, release, socket);
    }
  });
  call.on("error", () => {});
  call.on("status", ({ code, details }) =>
    fail(code === status.FAILED_PRECONDITION, reasonOf(details)),
  );
  return () => {
    if (settle()) {
      release();
    }
  };
}
