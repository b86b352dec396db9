import { once, EventEmitter } from "node:events";
import assert from "node:assert/strict";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import type {
  Frame,
  Hello,
  HelloRequest,
  Peer,
  SnapshotHeader,
  Transport,
  TransportHandlers,
} from "../../cluster/multiraft/interfaces/transport.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { numberedFrame, snapshotMetadata } from "../support/frames.ts";
import { limits } from "../support/limits.ts";

/** An event that a test node has recorded. */
export type TestEvent =
  | { readonly type: "frame"; readonly peer: NodeId; readonly frame: Frame }
  | { readonly type: "connected"; readonly peer: NodeId }
  | { readonly type: "gone" | "lost"; readonly peer: NodeId }
  | { readonly type: "problem"; readonly peer: NodeId | null; readonly problem: string };

export interface TestNodeOptions {
  readonly id: string;
  readonly instanceId?: string;
  readonly clusterId?: string | null;
  readonly incarnation?: number;
  readonly verifyPeer?: (theirs: Hello) => string | null;
  readonly onRefused?: (reason: string) => void;
  readonly snapshotReceivesMax?: number;
  /** Address to listen on. By default, the node gets a new address. */
  readonly address?: string;
}

/** Arguments of `MakeTransport`. */
export interface TransportSetup extends TestNodeOptions {
  readonly own: () => Hello;
  readonly onProblem: (peer: NodeId | null, problem: string) => void;
}

/** Creates a transport without starting it. `address` returns its address after the start. */
export type MakeTransport = (setup: TransportSetup) => {
  readonly transport: Transport;
  readonly address: () => string;
};

/** A node that consists of a transport and records its events. */
export class TestNode {
  readonly id: NodeId;
  readonly transport: Transport;
  readonly events: TestEvent[] = [];
  readonly #frames: Frame[] = [];
  readonly #address: () => string;
  readonly #own: () => Hello;
  readonly #seen = new EventEmitter();
  onSnapshot: (...call: Parameters<TransportHandlers["onSnapshot"]>) => Promise<unknown> = async (
    _from,
    _header,
    chunks,
  ) => {
    for await (const _chunk of chunks) {
      // The data does not matter.
    }
  };

  onHello: TransportHandlers["onHello"] = ({ proposal }) =>
    Promise.resolve({ ...noAnswer, hello: this.#own(), accepted: proposal });

  constructor(options: TestNodeOptions, make: MakeTransport) {
    this.id = NodeId(options.id);
    const { clusterId = "cluster-1" } = options;
    this.#own = () => ({
      nodeId: this.id,
      instanceId: options.instanceId ?? `instance-of-${options.id}`,
      clusterId,
      founders: new Map([[NodeId("n1"), "instance-of-n1"]]),
      incarnation: options.incarnation ?? 1,
      featureLevel: newestFeatureLevel,
      peerAddress: this.#address(),
      httpAddress: `${options.id}.test:8081`,
      zone: "default",
      recordedEpoch: 0,
      loyaltyMs: 0,
    });
    const { transport, address } = make({
      ...options,
      own: this.#own,
      onProblem: (peer, problem) => this.#note({ type: "problem", peer, problem }),
    });
    this.transport = transport;
    this.#address = address;
  }

  get address(): string {
    return this.#address();
  }

  get hello(): Hello {
    return this.#own();
  }

  /** Returns a request that only introduces this node. */
  get helloRequest(): HelloRequest {
    return { hello: this.hello, proposal: null, replaces: null, joins: null };
  }

  get peer(): Peer {
    return { id: this.id, address: this.address };
  }

  start(): Promise<void> {
    return this.transport.start({
      onFrame: (peer, frame) => this.#note({ type: "frame", peer, frame }),
      onSnapshot: (from: NodeId, header: SnapshotHeader, chunks) =>
        this.onSnapshot(from, header, chunks).then((bytes) => Number(bytes ?? 0)),
      onPeerConnected: (peer) => this.#note({ type: "connected", peer }),
      onPeerDisconnected: (peer, evidence) => this.#note({ type: evidence, peer }),
      onHello: (request) => this.onHello(request),
    });
  }

  frames(): readonly Frame[] {
    return this.#frames;
  }

  problemWith(peer: TestNode): string | null {
    return this.transport.status().get(peer.id)?.problem ?? null;
  }

  isConnectedTo(peer: TestNode): boolean {
    return this.transport.status().get(peer.id)?.isConnected ?? false;
  }

  /**
   * Waits until `condition` is true. Checks it after every event. `what` describes the condition in
   * the error.
   */
  async until(what: string, condition: () => boolean): Promise<void> {
    const signal = AbortSignal.timeout(limits.settleMs);
    while (!condition()) {
      try {
        await once(this.#seen, "event", { signal });
      } catch {
        assert.fail(`${this.id}: ${what} did not happen; seen: ${this.describe()}`);
      }
    }
  }

  async untilConnected(peer: TestNode): Promise<void> {
    await this.until(`a connection to ${peer.id}`, () => this.isConnectedTo(peer));
  }

  /** Returns the number of events of this type that concern `peer`. */
  count(type: TestEvent["type"], peer: TestNode): number {
    return this.events.filter((event) => event.type === type && event.peer === peer.id).length;
  }

  describe(): string {
    return this.events
      .filter(({ type }) => type !== "frame")
      .map(
        (event) => `${event.type} ${event.peer}${"problem" in event ? `: ${event.problem}` : ""}`,
      )
      .join("; ");
  }

  #note(event: TestEvent): void {
    this.events.push(event);
    if (event.type === "frame") {
      this.#frames.push(event.frame);
    }
    this.#seen.emit("event");
  }
}

/** All fields of an empty `HelloResponse`, except `hello`. */
export const noAnswer = {
  accepted: null,
  objection: null,
  record: null,
  members: new Map(),
  recordedAs: null,
} as const;

/** Connects each node to all others. */
export async function connect(...nodes: readonly TestNode[]): Promise<void> {
  const peers = nodes.map((node) => node.peer);
  for (const node of nodes) {
    node.transport.setPeers(peers);
  }
  for (const node of nodes) {
    for (const peer of nodes.filter((other) => other !== node)) {
      await node.untilConnected(peer);
    }
  }
}

/** Checks that frames, Hello calls and snapshots work in both directions. */
export async function assertTalking(n1: TestNode, n2: TestNode): Promise<void> {
  await connect(n1, n2);
  for (const [from, to] of [[n1, n2] as const, [n2, n1] as const]) {
    assert.equal(from.transport.send(to.id, numberedFrame(5)), true);
    await to.until("the frame", () => to.frames().length === 1);
    const answer = await from.transport.hello(to.address, from.helloRequest, limits.stepMs);
    assert.deepEqual(answer.hello, to.hello);
    const header = { shard: ShardId(1), term: 1, snapshot: snapshotMetadata, epoch: 1 };
    const chunks = ReadableStream.from([Buffer.from("state")]);
    await from.transport.sendSnapshot(to.id, header, chunks, new AbortController().signal);
  }
}
