import { EventEmitter } from "node:events";
import type { Http2Session, IncomingHttpHeaders, ServerHttp2Stream } from "node:http2";
import {
  Server,
  status,
  type sendUnaryData,
  type ServerDuplexStream,
  type ServerReadableStream,
  type ServerUnaryCall,
  type ServiceError,
} from "@grpc/grpc-js";
import { assert } from "../assert.ts";
import type {
  Frame,
  Hello,
  HelloRequest,
  HelloResponse,
  Peer,
  PeerStatus,
  SnapshotHeader,
  Transport,
  TransportHandlers,
} from "../multiraft/interfaces/transport.ts";
import type { NodeId } from "../types.ts";
import { peerCredentials, type PeerCredentials } from "./credentials.ts";
import { connectionProblem, openClient, reasonOf } from "./dial.ts";
import type { Close } from "./frame-codec.ts";
import { openMetadata, readOpen, refusal } from "./handshake.ts";
import { channelOptions, defaultLimits, type TransportLimits } from "./limits.ts";
import { PeerFinder } from "./peer-finder.ts";
import { PeerLink } from "./peer-link.ts";
import { PeerListener } from "./peer-listener.ts";
import { peerMethods, type Open, type SnapshotPart, type SnapshotResult } from "./peer-proto.ts";
import { impersonation } from "./peer-tls.ts";
import { receiveSnapshot, sendSnapshot, TransportError } from "./snapshot-stream.ts";

/**
 * Reason for refusing a caller.
 * - `certificate`: the caller did not prove with a certificate that it is a node of this cluster.
 * - `secret`: the caller did not prove that it knows the cluster secret.
 * - `crowded`: too many callers connected before this caller had proved its identity.
 * - `identity`: the handshake does not match a peer of this node.
 */
export type RefusalReason = "certificate" | "secret" | "crowded" | "identity";

/** Minimum time between two log lines about refused callers. */
const refusalLogIntervalMs = 1_000;

interface GrpcTransportOptions {
  /** Address to listen on, as `host:port`. Port 0 selects a free port. */
  readonly listenAddress: string;
  /** Returns the current identity of this node. While it has no cluster id, streams are refused. */
  readonly own: (peer?: NodeId) => Hello;
  /**
   * Additional check of a peer that connects or sends a snapshot. Returns the reason to refuse it,
   * or null. Connected peers are checked again by each `setPeers`.
   */
  readonly verifyPeer?: (theirs: Hello) => string | null;
  /**
   * Called when the connection to a peer was refused or lost, with a text for the log. Called only
   * when the reason changes, not after each attempt.
   */
  readonly onProblem?: (peer: NodeId, problem: string) => void;
  /**
   * Called for every refused caller. `problem` is a text for the log. It is null if it would repeat
   * the previous text, or if the previous text is less than a second old.
   */
  readonly onRefused?: (reason: RefusalReason, problem: string | null) => void;
  readonly credentials?: PeerCredentials;
  readonly limits?: Partial<TransportLimits>;
}

/** Transport over gRPC. Two nodes share one stream; only snapshots use other connections. */
export class GrpcTransport implements Transport {
  readonly #options: GrpcTransportOptions;
  readonly #limits: TransportLimits;
  readonly #credentials: PeerCredentials;
  readonly #finder: PeerFinder;
  readonly #links = new Map<NodeId, PeerLink>();
  readonly #stopping = new AbortController();
  #peers: readonly Peer[] = [];
  #server: Server | null = null;
  #listener: PeerListener | null = null;
  #handlers: TransportHandlers | null = null;
  #port = 0;
  #snapshotReceives = 0;
  #lastRefusal = "";
  #lastRefusalMs = Number.NEGATIVE_INFINITY;
  #stopped: Promise<void> | null = null;

  constructor(options: GrpcTransportOptions) {
    this.#options = options;
    this.#limits = { ...defaultLimits, ...options.limits };
    this.#credentials = options.credentials ?? peerCredentials();
    this.#finder = new PeerFinder(this.#credentials.tlsPolicy);
  }

  /** Port on which the transport listens. Valid after `start`. */
  get port(): number {
    return this.#port;
  }

  async start(handlers: TransportHandlers): Promise<void> {
    assert(this.#server === null, "a transport starts once");
    const server = new Server(channelOptions(this.#limits));
    this.#server = server;
    this.#handlers = handlers;
    server.addService(peerMethods, {
      hello: (
        call: ServerUnaryCall<HelloRequest, HelloResponse>,
        answer: sendUnaryData<HelloResponse>,
      ) => {
        const { nodeId } = call.request.hello;
        const refused = impersonation(call, nodeId, this.#credentials.tlsPolicy);
        if (refused !== null) {
          this.#reportRefusal("identity", `${nodeId}: ${refused}`);
          answer({ code: status.FAILED_PRECONDITION, details: refused });
          return;
        }
        handlers.onHello(call.request).then(
          (response) => answer(null, response),
          (error: unknown) => answer({ code: status.INTERNAL, details: String(error) }),
        );
      },
      stream: (call: ServerDuplexStream<Buffer, Buffer>) => this.#onStream(call),
      snapshot: (
        call: ServerReadableStream<SnapshotPart, SnapshotResult>,
        answer: sendUnaryData<SnapshotResult>,
      ) => void this.#onSnapshot(call, answer),
    });
    const { listenAddress, own } = this.#options;
    const injector = server.createConnectionInjector(this.#credentials.server);
    setFrameWindow(server, this.#limits.windowBytes, () => own().role === "reader");
    this.#listener = new PeerListener({
      secretPolicy: this.#credentials.secretPolicy,
      tlsPolicy: this.#credentials.tlsPolicy,
      limits: this.#limits,
      ownId: () => own().nodeId,
      serve: (socket) => injector.injectConnection(socket),
      onRefused: (reason, address, why) => this.#reportRefusal(reason, `${address}: ${why}`),
    });
    try {
      this.#port = await this.#listener.listen(listenAddress);
    } catch (cause) {
      throw new TransportError(`cannot listen on ${listenAddress}`, { cause });
    }
    this.setPeers(this.#peers);
  }

  stop(): Promise<void> {
    this.#stopped ??= this.#stop();
    return this.#stopped;
  }

  setPeers(peers: readonly Peer[]): void {
    this.#peers = peers;
    if (this.#server === null || this.#stopping.signal.aborted) {
      return;
    }
    const wanted = new Map(peers.map((peer) => [peer.id, peer]));
    wanted.delete(this.#options.own().nodeId);
    for (const [id, link] of this.#links) {
      if (!wanted.has(id)) {
        this.#links.delete(id);
        const wasConnected = link.isConnected;
        void link.close({ reason: "not_a_peer", detail: `${id} is no longer a peer` });
        if (wasConnected) {
          this.#handlers?.onPeerDisconnected(id, "lost");
        }
      }
    }
    for (const peer of wanted.values()) {
      const link = this.#links.get(peer.id);
      if (link !== undefined) {
        link.update(peer);
      } else {
        const added = this.#link(peer);
        this.#links.set(peer.id, added);
        added.start();
      }
    }
  }

  send(to: NodeId, frame: Frame): boolean {
    return this.#links.get(to)?.send(frame) ?? false;
  }

  suspect(peer: NodeId): void {
    this.#links.get(peer)?.suspect();
  }

  async sendSnapshot(
    to: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
    signal: AbortSignal,
  ): Promise<number> {
    const link = this.#links.get(to);
    if (link === undefined || !link.isConnected) {
      throw new TransportError(`snapshot to ${to}: not connected`);
    }
    return sendSnapshot({
      address: link.address,
      own: this.#options.own(),
      target: to,
      header,
      chunks,
      signal: AbortSignal.any([signal, this.#stopping.signal]),
      credentials: this.#credentials,
      limits: this.#limits,
    });
  }

  async hello(address: string, request: HelloRequest, timeoutMs: number): Promise<HelloResponse> {
    const deadline = Date.now() + timeoutMs;
    const { tlsPolicy } = this.#credentials;
    const found = await this.#finder.find(address, timeoutMs, this.#stopping.signal);
    const problem = connectionProblem(found.result, this.#credentials);
    if (problem !== null) {
      throw new TransportError(`hello to ${address}: ${problem}`, { cause: found.result });
    }
    const { promise, resolve, reject } = Promise.withResolvers<HelloResponse>();
    const route = { from: request.hello.nodeId, to: "" };
    const client = openClient(found.address, route, this.#credentials, this.#limits);
    const { path, requestSerialize, responseDeserialize } = peerMethods.hello;
    const onAnswer = (error: ServiceError | null, theirs?: HelloResponse) => {
      client.close();
      if (theirs === undefined) {
        const isLate = error?.code === status.DEADLINE_EXCEEDED;
        const why = isLate ? "no answer in time" : reasonOf(error?.details ?? "no answer");
        reject(new TransportError(`hello to ${address}: ${why}`, { cause: error }));
        return;
      }
      const refused = impersonation(call, theirs.hello.nodeId, tlsPolicy);
      if (refused === null) {
        resolve(theirs);
      } else {
        reject(new TransportError(`hello to ${address}: ${refused}`));
      }
    };
    const call = client.makeUnaryRequest(
      path,
      requestSerialize,
      responseDeserialize,
      request,
      { deadline },
      onAnswer,
    );
    return promise;
  }

  status(): ReadonlyMap<NodeId, PeerStatus> {
    return new Map(Array.from(this.#links, ([id, link]) => [id, link.status()]));
  }

  queuedBytes(to: NodeId): number {
    return this.#links.get(to)?.queuedBytes ?? 0;
  }

  async #stop(): Promise<void> {
    this.#stopping.abort(new TransportError("this node is stopping"));
    const close: Close = { reason: "stopping", detail: "the node is shutting down" };
    await Promise.all(Array.from(this.#links.values(), (link) => link.close(close)));
    this.#links.clear();
    this.#server?.forceShutdown();
    this.#listener?.close();
  }

  #link(peer: Peer): PeerLink {
    const { id } = peer;
    return new PeerLink({
      peer,
      own: () => this.#options.own(peer.id),
      verifyPeer: this.#options.verifyPeer ?? (() => null),
      credentials: this.#credentials,
      finder: this.#finder,
      limits: this.#limits,
      onFrame: (frame) => this.#handlers?.onFrame(id, frame),
      onConnected: () => this.#handlers?.onPeerConnected(id),
      onDisconnected: (evidence) => this.#handlers?.onPeerDisconnected(id, evidence),
      onProblem: (problem) => this.#options.onProblem?.(id, problem),
    });
  }

  #onStream(call: ServerDuplexStream<Buffer, Buffer>): void {
    const checked = this.#check(call);
    const socket = this.#listener?.socketOf(call.getPeer()) ?? null;
    const reason = checked.link?.accept(call, socket, checked.open, () =>
      call.sendMetadata(
        openMetadata(this.#options.own(checked.open.hello.nodeId), checked.open.hello.nodeId),
      ),
    );
    const refused = checked.reason ?? reason ?? null;
    if (refused !== null) {
      call.emit("error", { code: status.FAILED_PRECONDITION, details: refused });
    } else if (checked.open !== null) {
      const { peerAddress } = checked.open.hello;
      void this.#finder.learn(peerAddress, this.#limits.probeTimeoutMs, this.#stopping.signal);
    }
  }

  async #onSnapshot(
    call: ServerReadableStream<SnapshotPart, SnapshotResult>,
    answer: sendUnaryData<SnapshotResult>,
  ): Promise<void> {
    const { reason, open } = this.#check(call);
    const refused = reason ?? this.#options.verifyPeer?.(open.hello) ?? null;
    if (refused !== null || open === null) {
      answer({ code: status.FAILED_PRECONDITION, details: refused ?? "no handshake" });
    } else if (this.#snapshotReceives >= this.#limits.snapshotReceivesMax) {
      const details = `${this.#snapshotReceives} snapshots are being received already`;
      answer({ code: status.ALREADY_EXISTS, details });
    } else {
      this.#snapshotReceives++;
      try {
        await receiveSnapshot({
          call,
          answer,
          limits: this.#limits,
          signal: this.#stopping.signal,
          handle: async (header, chunks) =>
            this.#handlers?.onSnapshot(open.hello.nodeId, header, chunks) ?? 0,
        });
      } finally {
        this.#snapshotReceives--;
      }
    }
  }

  /** Returns the link of a caller that is a peer of this node, or the reason to refuse it. */
  #check(
    call: ServerDuplexStream<Buffer, Buffer> | ServerReadableStream<SnapshotPart, SnapshotResult>,
  ): { reason: null; open: Open; link: PeerLink } | { reason: string; open: null; link: null } {
    const open = readOpen(call.metadata);
    const claimed = open?.hello.nodeId ?? "";
    const reason = this.#stopping.signal.aborted
      ? "the node is shutting down"
      : (impersonation(call, claimed, this.#credentials.tlsPolicy) ??
        refusal(open, this.#options.own()));
    const link = open === null ? undefined : this.#links.get(open.hello.nodeId);
    if (reason === null && open !== null && link !== undefined) {
      return { reason, open, link };
    }
    // An old copy may not know the only nodes that can tell it so.
    const objection = reason ?? (open && this.#options.verifyPeer?.(open.hello));
    const problem =
      objection ?? `${open?.hello.nodeId ?? "it"} is not among the peers of this node`;
    this.#reportRefusal("identity", `${open?.hello.nodeId ?? "unknown"}: ${problem}`);
    return { reason: problem, open: null, link: null };
  }

  #reportRefusal(reason: RefusalReason, problem: string): void {
    const nowMs = performance.now();
    const isLogged =
      problem !== this.#lastRefusal && nowMs - this.#lastRefusalMs >= refusalLogIntervalMs;
    if (isLogged) {
      this.#lastRefusal = problem;
      this.#lastRefusalMs = nowMs;
    }
    this.#options.onRefused?.(reason, isLogged ? problem : null);
  }
}

/**
 * Sets the flow-control window for frames that an acceptor receives. Must be called after the
 * connection injector was created.
 *
 * grpc-js applies its option for the window only to clients, so a dialler could send only 64 KiB
 * per round trip. It has no public access to its HTTP/2 servers. If a later release renames the
 * field, the window stays small, and a test fails.
 *
 * Snapshots keep the small window, because their sender paces itself by the receiver's speed.
 * But a reader is often far away, where that window would allow less than 1 MB/s.
 */
function setFrameWindow(server: Server, windowBytes: number, isReader: () => boolean): void {
  const widened = new WeakSet<Http2Session>();
  const onStream = ({ session }: ServerHttp2Stream, headers: IncomingHttpHeaders): void => {
    const hasFrames = headers[":path"] === peerMethods.stream.path;
    if ((hasFrames || isReader()) && session?.destroyed === false && !widened.has(session)) {
      widened.add(session);
      session.settings({ initialWindowSize: windowBytes });
      session.setLocalWindowSize(windowBytes);
    }
  };
  const http2Servers: unknown = Reflect.get(server, "http2Servers");
  if (http2Servers instanceof Map) {
    for (const http2 of http2Servers.keys()) {
      if (http2 instanceof EventEmitter) {
        http2.prependListener("stream", onStream);
      }
    }
  }
}
