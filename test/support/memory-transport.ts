import type {
  Frame,
  Hello,
  HelloRequest,
  HelloResponse,
  Peer,
  PeerStatus,
  SnapshotHeader,
  ProcessStart,
  Transport,
  TransportHandlers,
} from "../../cluster/multiraft/interfaces/transport.ts";
import { ReceiverBusy } from "../../cluster/multiraft/interfaces/transport.ts";
import type { UnreachableEvidence } from "../../cluster/raft/ready.ts";
import type { NodeId } from "../../cluster/types.ts";
import { decodeFrame, encodeFrame } from "../../cluster/transport/frame-codec.ts";
import { outdated, refusal, startOf } from "../../cluster/transport/handshake.ts";
import { systemTimers, type Timers } from "../../server/base/runtime/timers.ts";
import type { MemoryNetwork } from "./memory-network.ts";

export interface MemoryTransportOptions {
  readonly network: MemoryNetwork;
  readonly address: string;
  /** Name of the node in the network. Needed only if two processes have the same node id. */
  readonly place?: NodeId;
  /** Timers of the process to which this transport belongs. Default: `systemTimers`. */
  readonly timers?: Timers;
  readonly own: (peer?: NodeId) => Hello;
  readonly verifyPeer?: (theirs: Hello) => string | null;
  readonly onProblem?: (peer: NodeId | null, problem: string) => void;
  readonly queueBytesMax?: number;
  readonly snapshotReceivesMax?: number;
}

interface Connection {
  readonly remote: MemoryTransport;
  /**
   * Identifies this connection. Both ends have the same object, and each connection has a new
   * object.
   */
  readonly link: object;
  readonly theirs: Hello;
  queuedBytes: number;
}

interface Counters {
  problem: string | null;
  sentFrames: number;
  sentBytes: number;
  receivedFrames: number;
  receivedBytes: number;
  droppedFrames: number;
  connections: number;
}

/**
 * A transport within one process, for tests and simulations. It encodes and decodes every frame, so
 * that nodes never share objects.
 */
export class MemoryTransport implements Transport {
  readonly #options: MemoryTransportOptions;
  readonly #network: MemoryNetwork;
  readonly #connections = new Map<NodeId, Connection>();
  readonly #counters = new Map<NodeId, Counters>();
  readonly #starts = new Map<string, ProcessStart>();
  /**
   * For each snapshot transfer of this node, a function that ends the transfer for the other node.
   * Called when this node is killed.
   */
  readonly #transfers = new Set<() => void>();
  #peers = new Map<NodeId, Peer>();
  #handlers: TransportHandlers | null = null;
  #snapshotReceives = 0;
  #isStopped = false;

  constructor(options: MemoryTransportOptions) {
    this.#options = options;
    this.#network = options.network;
  }

  start(handlers: TransportHandlers): Promise<void> {
    this.#handlers = handlers;
    this.#network.listen(this.#options.address, this);
    this.#network.reconsider();
    return Promise.resolve();
  }

  stop(): Promise<void> {
    this.kill();
    return Promise.resolve();
  }

  /** Simulates `kill -9`: this node stops, and its peers report it as `gone`. Idempotent. */
  kill(): void {
    if (this.#isStopped) {
      return;
    }
    this.#isStopped = true;
    this.#network.unlisten(this.#options.address);
    const own = this.identity().nodeId;
    for (const { remote, link } of this.#connections.values()) {
      this.#network.schedule(this.place, remote.place, () => {
        if (!this.#network.isCut(this.place, remote.place)) {
          remote.#lose(own, link, "gone");
        }
      });
    }
    this.#connections.clear();
    this.#transfers.forEach((end) => end());
  }

  setPeers(peers: readonly Peer[]): void {
    const own = this.identity().nodeId;
    this.#peers = new Map(peers.filter(({ id }) => id !== own).map((peer) => [peer.id, peer]));
    for (const [id, { remote, link, theirs }] of [...this.#connections]) {
      const reason = this.#options.verifyPeer?.(theirs) ?? null;
      if (reason !== null) {
        this.#noteProblem(id, reason);
        remote.#noteProblem(own, reason);
      }
      if (!this.#peers.has(id) || reason !== null) {
        this.drop(id, "lost");
        this.#network.schedule(this.place, remote.place, () => remote.#lose(own, link, "lost"));
      }
    }
    if (this.#isRunning()) {
      this.#network.reconsider();
    }
  }

  send(to: NodeId, frame: Frame): boolean {
    const counters = this.#count(to);
    const connection = this.#connections.get(to);
    if (connection === undefined || !this.#isRunning()) {
      counters.droppedFrames++;
      return false;
    }
    const own = this.identity().nodeId;
    const bytes = encodeFrame(frame, { from: own, to });
    if (connection.queuedBytes + bytes.length > (this.#options.queueBytesMax ?? Infinity)) {
      counters.droppedFrames++;
      return false;
    }
    counters.sentFrames++;
    counters.sentBytes += bytes.length;
    const { remote, link } = connection;
    const { place } = remote;
    if (this.#network.passes(this.place, place, frame)) {
      connection.queuedBytes += bytes.length;
      this.#network.schedule(this.place, place, () => {
        connection.queuedBytes -= bytes.length;
        if (!remote.#isStopped) {
          remote.#receive(own, link, bytes);
        } else if (!this.#network.isCut(place, this.place)) {
          // The process has ended while the network was cut. Its machine answers with a reset.
          this.#network.schedule(place, this.place, () => this.#lose(to, link, "gone"));
        }
      });
    }
    return true;
  }

  async sendSnapshot(
    to: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
    signal: AbortSignal,
  ): Promise<number> {
    signal.throwIfAborted();
    const own = this.identity().nodeId;
    const remote = this.#connections.get(to)?.remote;
    if (remote === undefined) {
      throw new Error(`snapshot to ${to}: not connected`);
    }
    const { place } = remote;
    const check = () => {
      signal.throwIfAborted();
      if (this.#network.isCut(this.place, place) || !remote.#isRunning() || !this.#isRunning()) {
        throw new Error(`snapshot to ${to}: the connection broke`);
      }
    };
    const arrive = (): Promise<void> => {
      const { promise, resolve } = Promise.withResolvers<void>();
      this.#network.schedule(this.place, place, resolve);
      return promise;
    };
    await arrive();
    check();
    // The promises of a node that was killed may never settle, because it does nothing any more.
    const { promise: broken, reject } = Promise.withResolvers<never>();
    const endOf = (one: MemoryTransport, other: MemoryTransport, id: NodeId) => () =>
      this.#network.schedule(one.place, other.place, () =>
        reject(new Error(`snapshot to ${to}: ${id} is gone`)),
      );
    const [ownEnd, theirEnd] = [endOf(this, remote, own), endOf(remote, this, to)];
    this.#transfers.add(ownEnd);
    remote.#transfers.add(theirEnd);
    try {
      const delivered = unless(broken, deliver(chunks, check, arrive));
      const bytes = await Promise.race([remote.#receiveSnapshot(own, header, delivered), broken]);
      check();
      return bytes;
    } finally {
      this.#transfers.delete(ownEnd);
      remote.#transfers.delete(theirEnd);
    }
  }

  /**
   * Asks the node at `address`. Fails at once if the node is unreachable, and after `timeoutMs` if
   * it does not answer, for example because it was killed or paused meanwhile.
   */
  hello(address: string, request: HelloRequest, timeoutMs: number): Promise<HelloResponse> {
    const { promise, resolve, reject } = Promise.withResolvers<HelloResponse>();
    const timer = (this.#options.timers ?? systemTimers).after(timeoutMs, () =>
      reject(new Error(`hello to ${address}: no answer in time`)),
    );
    const to = this.#network.at(address)?.place ?? this.place;
    this.#network.schedule(this.place, to, () => {
      const remote = this.#network.at(address);
      const handlers = remote === null ? null : remote.#handlers;
      if (this.#network.isCut(this.place, to) || handlers === null) {
        reject(new Error(`hello to ${address}: connection refused`));
      } else {
        handlers.onHello(request).then((response) => {
          if (!this.#isStopped) {
            resolve(response);
          }
        }, reject);
      }
    });
    return promise.finally(() => timer.cancel());
  }

  /** Name of this node in the network. */
  get place(): NodeId {
    return this.#options.place ?? this.identity().nodeId;
  }

  /** Returns the identity of this node. Used by the network. */
  identity(peer?: NodeId): Hello {
    return this.#options.own(peer);
  }

  /** Returns 0, because the network accepts every frame at once. */
  queuedBytes(): number {
    return 0;
  }

  status(): ReadonlyMap<NodeId, PeerStatus> {
    const entries = Array.from(this.#peers.values(), ({ id, address }): [NodeId, PeerStatus] => {
      const { connections, ...counters } = this.#count(id);
      const connection = this.#connections.get(id);
      const status = {
        address,
        isConnected: connection !== undefined,
        queuedBytes: connection?.queuedBytes ?? 0,
        reconnects: Math.max(0, connections - 1),
        breaks: 0,
        featureLevel: connection?.theirs.featureLevel ?? null,
        loyaltyMs: connection?.theirs.loyaltyMs ?? null,
        start: connection && startOf(connection.theirs),
        ...counters,
      };
      return [id, status];
    });
    return new Map(entries);
  }

  /** Returns the peers to which this node should be connected. Used by the network. */
  peers(): readonly Peer[] {
    return [...this.#peers.values()];
  }

  isConnected(peer: NodeId): boolean {
    return this.#connections.has(peer);
  }

  /** Tries to connect to a peer. Afterwards, both ends are connected or neither is. */
  dial(to: NodeId): void {
    const peer = this.#peers.get(to);
    if (peer === undefined || this.#connections.has(to) || !this.#isRunning()) {
      return;
    }
    const own = this.identity(to);
    const remote = this.#find(peer);
    if (
      remote === null ||
      this.#network.isCut(this.place, remote.place) ||
      this.#network.isCut(remote.place, this.place)
    ) {
      this.#noteProblem(to, "connection refused");
      return;
    }
    const theirs = remote.identity(own.nodeId);
    const reason = remote.#refusal(own, to) ?? this.#refusal(theirs, own.nodeId);
    if (reason !== null) {
      this.#noteProblem(to, reason);
      remote.#noteProblem(own.nodeId, reason);
      return;
    }
    const link = {};
    remote.#connect(this, own, link);
    this.#connect(remote, theirs, link);
  }

  /** Ends the connection on this side only, and reports `evidence`. */
  drop(peer: NodeId, evidence: UnreachableEvidence): void {
    if (this.#connections.delete(peer) && this.#isRunning()) {
      this.#handlers?.onPeerDisconnected(peer, evidence);
    }
  }

  /** Returns the node at one of the peer's addresses. Prefers the node with the peer's id. */
  #find({ id, address, otherAddresses = [] }: Peer): MemoryTransport | null {
    const found = [address, ...otherAddresses].flatMap((each) => this.#network.at(each) ?? []);
    return found.find((remote) => remote.identity().nodeId === id) ?? found[0] ?? null;
  }

  #isRunning(): boolean {
    return this.#handlers !== null && !this.#isStopped;
  }

  #connect(remote: MemoryTransport, theirs: Hello, link: object): void {
    const id = theirs.nodeId;
    const old = this.#connections.get(id);
    if (old !== undefined) {
      this.drop(id, "gone");
      this.#network.schedule(this.place, old.remote.place, () =>
        old.remote.#lose(this.identity().nodeId, old.link, "lost"),
      );
    }
    this.#connections.set(id, { remote, link, theirs, queuedBytes: 0 });
    this.#starts.set(theirs.instanceId, startOf(theirs));
    const counters = this.#count(id);
    counters.connections++;
    counters.problem = null;
    this.#handlers?.onPeerConnected(id);
  }

  /** Called when the other end of the connection `link` has ended. */
  #lose(peer: NodeId, link: object, evidence: UnreachableEvidence): void {
    if (this.#connections.get(peer)?.link === link) {
      this.drop(peer, evidence);
      this.#network.reconsider();
    }
  }

  #receive(from: NodeId, link: object, bytes: Buffer): void {
    if (this.#connections.get(from)?.link !== link || !this.#isRunning()) {
      return;
    }
    const counters = this.#count(from);
    counters.receivedFrames++;
    counters.receivedBytes += bytes.length;
    const received = decodeFrame(bytes, { from, to: this.identity().nodeId });
    if (received.type === "frame") {
      this.#handlers?.onFrame(from, received.frame);
    }
  }

  async #receiveSnapshot(
    from: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<number> {
    if (this.#snapshotReceives >= (this.#options.snapshotReceivesMax ?? 2)) {
      throw new ReceiverBusy(`${this.#snapshotReceives} snapshots are being received already`);
    }
    this.#snapshotReceives++;
    try {
      return (await this.#handlers?.onSnapshot(from, header, chunks)) ?? 0;
    } finally {
      this.#snapshotReceives--;
    }
  }

  #refusal(theirs: Hello, target: NodeId): string | null {
    const own = this.identity();
    const reason = refusal({ hello: theirs, target }, own);
    if (reason !== null) {
      return reason;
    }
    if (!this.#peers.has(theirs.nodeId)) {
      return `${theirs.nodeId} is not among the peers of this node`;
    }
    return (
      this.#options.verifyPeer?.(theirs) ?? outdated(theirs, this.#starts.get(theirs.instanceId))
    );
  }

  #count(peer: NodeId): Counters {
    let counters = this.#counters.get(peer);
    if (counters === undefined) {
      counters = {
        problem: null,
        sentFrames: 0,
        sentBytes: 0,
        receivedFrames: 0,
        receivedBytes: 0,
        droppedFrames: 0,
        connections: 0,
      };
      this.#counters.set(peer, counters);
    }
    return counters;
  }

  #noteProblem(peer: NodeId, problem: string): void {
    const counters = this.#count(peer);
    if (counters.problem !== problem) {
      counters.problem = problem;
      this.#options.onProblem?.(peer, problem);
    }
  }
}

/**
 * Delivers a copy of each chunk to the receiver, as an event of the network. Fails when the
 * connection has ended.
 */
async function* deliver(
  chunks: AsyncIterable<Uint8Array>,
  check: () => void,
  arrive: () => Promise<void>,
): AsyncGenerator<Uint8Array> {
  for await (const chunk of chunks) {
    await arrive();
    check();
    yield chunk.slice();
  }
  check();
}

/**
 * Returns the same chunks, but fails as soon as `broken` rejects, even while a chunk is awaited.
 */
function unless(
  broken: Promise<never>,
  chunks: AsyncGenerator<Uint8Array>,
): AsyncIterable<Uint8Array> {
  return {
    [Symbol.asyncIterator]: () => ({
      next: () => Promise.race([chunks.next(), broken]),
      return: () => chunks.return(undefined),
    }),
  };
}
