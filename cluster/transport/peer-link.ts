import type { Socket } from "node:net";
import type { ServerDuplexStream } from "@grpc/grpc-js";
import { assert } from "../assert.ts";
import type {
  Frame,
  Hello,
  Peer,
  PeerStatus,
  ProcessStart,
} from "../multiraft/interfaces/transport.ts";
import type { UnreachableEvidence } from "../raft/ready.ts";
import type { NodeId } from "../types.ts";
import type { PeerCredentials } from "./credentials.ts";
import { dial, connectionProblem } from "./dial.ts";
import { encodeFrame, type Close } from "./frame-codec.ts";
import { outdated, refusal, startOf } from "./handshake.ts";
import type { TransportLimits } from "./limits.ts";
import type { PeerFinder } from "./peer-finder.ts";
import type { Open } from "./peer-proto.ts";
import { PeerStream, type StreamEnd, type StreamCall } from "./peer-stream.ts";
import type { ProbeResult } from "./probe.ts";
import { findStall } from "./stall-check.ts";

interface PeerLinkOptions {
  readonly peer: Peer;
  readonly own: () => Hello;
  readonly verifyPeer: (theirs: Hello) => string | null;
  readonly credentials: PeerCredentials;
  readonly finder: PeerFinder;
  readonly limits: TransportLimits;
  readonly onFrame: (frame: Frame) => void;
  readonly onConnected: () => void;
  readonly onDisconnected: (evidence: UnreachableEvidence) => void;
  /** Called when the reason why there is no connection changes. */
  readonly onProblem: (problem: string) => void;
}

/**
 * Pauses before the first attempts after a connection has broken. There are several attempts,
 * because a dying process may accept connections for a moment before its port refuses them.
 */
const quickPausesMs = [0, 10, 30, 60];

/** The dialler's first frame. It is empty, and confirms the answer to its handshake. */
const confirmation = Buffer.alloc(0);

/** Evidence about a broken connection, kept until the next connection. */
interface Outage {
  /**
   * Address on which the peer listens, as sent by the peer itself. Only a failed probe of this
   * address shows that the peer's process is gone.
   */
  readonly address: string;
  readonly isAbrupt: boolean;
  reported: UnreachableEvidence | null;
  readonly timer: NodeJS.Timeout;
}

/**
 * Keeps the connection to one peer. There is at most one stream at a time, no matter which node has
 * opened it. Without a stream, the link tries to connect, and finds out whether the peer's process
 * still exists. README.md has the rules and the reasons.
 */
export class PeerLink {
  readonly #options: PeerLinkOptions;
  readonly #id: NodeId;
  readonly #ownId: NodeId;
  /** Addresses of the peer, the most likely one first. */
  #addresses: readonly string[];
  /** Address of the current connection or attempt. */
  #address: string;
  #stream: PeerStream | null = null;
  #isClosed = false;
  /** Cancels the current pause, probe or handshake. Null if there is none. */
  #cancelAttempt: (() => void) | null = null;
  /** Whether this node has dialled the peer and waits for the answer to its handshake. */
  #isOpening = false;
  /**
   * Number of attempts since the last connection. If quick attempts are not needed, the number
   * starts at `quickPausesMs.length`.
   */
  #attempts = 0;
  #outage: Outage | null = null;
  /** Latest start of each instance that has connected, by instance id. */
  readonly #starts = new Map<string, ProcessStart>();
  #problem: string | null = null;
  /**
   * Last problem at each address. Attempts alternate between the addresses, which may have
   * different problems. Each problem is reported only when it changes at its address.
   */
  readonly #problems = new Map<string, string>();
  #connections = 0;
  readonly #counts = {
    sentFrames: 0,
    sentBytes: 0,
    receivedFrames: 0,
    receivedBytes: 0,
    droppedFrames: 0,
    breaks: 0,
  };

  constructor(options: PeerLinkOptions) {
    this.#options = options;
    this.#id = options.peer.id;
    this.#ownId = options.own().nodeId;
    this.#addresses = addressesOf(options.peer);
    this.#address = options.peer.address;
  }

  start(): void {
    this.#tryAfter(0);
  }

  /** Address of the connected peer, or the address where the link tries to reach the peer. */
  get address(): string {
    return this.#address;
  }

  /** Number of bytes that wait to be sent to the peer. */
  get queuedBytes(): number {
    return this.#stream?.queuedBytes ?? 0;
  }

  get isConnected(): boolean {
    return this.#stream !== null;
  }

  /**
   * Replaces the peer's addresses, and checks a connected peer again with `verifyPeer`. If the
   * check fails, the connection is closed. Otherwise it stays, whatever the new addresses are,
   * because it works. Without a connection, new addresses are tried at once.
   */
  update(peer: Peer): void {
    const stream = this.#stream;
    const reason = stream === null ? null : this.#options.verifyPeer(stream.theirs);
    if (stream !== null && reason !== null) {
      const close: Close = { reason: "not_a_peer", detail: reason };
      void stream.close(close);
      this.#onStreamEnd(stream.theirs, { type: "goodbye", close });
    }
    const addresses = addressesOf(peer);
    if (addresses.join() === this.#addresses.join()) {
      return;
    }
    this.#addresses = addresses;
    if (this.#stream === null && !this.#isClosed) {
      this.#attempts = 0;
      this.#tryAfter(0);
    }
  }

  /**
   * Sends a frame, in parts if it is too large. Returns false if no part could be queued. Then it
   * is certain that no request in the frame was executed.
   */
  send(frame: Frame): boolean {
    const stream = this.#stream;
    if (stream === null) {
      this.#counts.droppedFrames++;
      return false;
    }
    const bytes = encodeFrame(frame, { from: this.#ownId, to: this.#id });
    if (bytes.length > this.#options.limits.frameBytesMax) {
      const parts = splitFrame(frame);
      if (parts === null) {
        this.#counts.droppedFrames++;
        return false;
      }
      const [first, second] = parts;
      const isFirstSent = this.send(first);
      return this.send(second) || isFirstSent;
    }
    if (!stream.send(bytes)) {
      this.#counts.droppedFrames++;
      return false;
    }
    this.#counts.sentFrames++;
    this.#counts.sentBytes += bytes.length;
    return true;
  }

  /**
   * Checks a stream on which heartbeats are overdue. If its connection has stalled, a new stream
   * replaces it. The old one stays until then, because it may still recover.
   */
  suspect(): void {
    const socket = this.#stream?.socket ?? null;
    if (socket === null || this.#cancelAttempt !== null) {
      return;
    }
    const abort = new AbortController();
    this.#cancelAttempt = () => abort.abort();
    const { finder, limits } = this.#options;
    const check = { socket, address: this.#address, finder, limits, signal: abort.signal };
    void findStall(check).then((address) => {
      if (!abort.signal.aborted) {
        this.#cancelAttempt = null;
        if (address !== null) {
          this.#dial(address);
        }
      }
    });
  }

  /**
   * Handles a stream that the peer has opened. Returns the reason to refuse it as a sentence, or
   * null. An accepted stream becomes the stream of this link when the peer has confirmed it with an
   * empty frame.
   *
   * @param accept answers the handshake; called before anything else is done with the stream
   */
  accept(
    call: ServerDuplexStream<Buffer, Buffer>,
    socket: Socket | null,
    open: Open,
    accept: () => void,
  ): string | null {
    const reason = this.#refusal(open);
    if (reason !== null) {
      this.#noteProblem(`refused the stream of the peer: ${reason}`);
      return reason;
    }
    if (this.#isOpening) {
      if (this.#isPreferredDialler()) {
        return `${this.#ownId} is connecting to ${this.#id} itself, and that stream has priority`;
      }
      this.#cancelAttempt?.();
      this.#tryAgain();
    }
    accept();
    const hangUp = () => call.end();
    const timer = setTimeout(hangUp, this.#options.limits.handshakeTimeoutMs).unref();
    call.once("end", hangUp);
    call.once("data", () => {
      clearTimeout(timer);
      call.off("end", hangUp);
      if (this.#isClosed || this.#refusal(open) !== null) {
        hangUp();
      } else {
        this.#address = open.hello.peerAddress;
        this.#connect(call, socket, open.hello, () => {});
      }
    });
    return null;
  }

  /**
   * Sends a goodbye and disconnects for good. Idempotent. Does not call `onDisconnected`, because
   * the caller knows that the link is closed.
   */
  async close(close: Close): Promise<void> {
    this.#isClosed = true;
    this.#cancelAttempt?.();
    this.#cancelAttempt = null;
    this.#endOutage();
    const stream = this.#stream;
    this.#stream = null;
    await stream?.close(close);
  }

  status(): PeerStatus {
    return {
      address: this.#address,
      isConnected: this.isConnected,
      queuedBytes: this.queuedBytes,
      ...this.#counts,
      reconnects: Math.max(0, this.#connections - 1),
      featureLevel: this.#stream?.theirs.featureLevel ?? null,
      loyaltyMs: this.#stream?.theirs.loyaltyMs ?? null,
      start: this.#stream === null ? undefined : startOf(this.#stream.theirs),
      problem: this.#problem,
    };
  }

  /**
   * Checks whether this node's stream has priority if both nodes dial at the same moment. The node
   * with the smaller id has priority.
   */
  #isPreferredDialler(): boolean {
    return this.#ownId < this.#id;
  }

  #refusal(open: Open): string | null {
    const theirs = open.hello;
    const reason = refusal(open, this.#options.own());
    if (reason !== null) {
      return reason;
    }
    if (theirs.nodeId !== this.#id) {
      return `${theirs.nodeId} answers at the address of ${this.#id}`;
    }
    return (
      this.#options.verifyPeer(theirs) ?? outdated(theirs, this.#starts.get(theirs.instanceId))
    );
  }

  #connect(call: StreamCall, socket: Socket | null, theirs: Hello, release: () => void): void {
    assert(!this.#isClosed, "a closed link connects to nobody");
    this.#cancelAttempt?.();
    this.#cancelAttempt = null;
    this.#replaceStream(theirs);
    this.#endOutage();
    this.#attempts = 0;
    this.#problem = null;
    this.#problems.clear();
    this.#connections++;
    this.#counts.breaks += Number(
      this.#starts.get(theirs.instanceId)?.incarnation === theirs.incarnation,
    );
    this.#starts.set(theirs.instanceId, startOf(theirs));
    const stream: PeerStream = new PeerStream({
      call,
      socket,
      theirs,
      route: { from: this.#id, to: this.#ownId },
      limits: this.#options.limits,
      release,
      onFrame: (frame, bytes) => {
        if (this.#stream === stream) {
          this.#counts.receivedFrames++;
          this.#counts.receivedBytes += bytes;
          this.#options.onFrame(frame);
        }
      },
      onEnd: (end) => {
        if (this.#stream === stream) {
          this.#onStreamEnd(theirs, end);
        }
      },
    });
    this.#stream = stream;
    this.#options.onConnected();
  }

  /** Closes a stream that a new one replaces, and reports its end unless that was done. */
  #replaceStream(theirs: Hello): void {
    const old = this.#stream;
    if (old !== null) {
      this.#stream = null;
      // gRPC would keep a stalled connection until all of its data has been sent.
      void old
        .close({ reason: "replaced", detail: "a newer stream replaces this stream" })
        .then(() => old.socket?.destroy());
      const isSameProcess =
        old.theirs.instanceId === theirs.instanceId &&
        old.theirs.incarnation === theirs.incarnation;
      this.#options.onDisconnected(isSameProcess ? "lost" : "gone");
    } else if (this.#outage !== null) {
      this.#report("lost");
    }
  }

  #onStreamEnd(theirs: Hello, end: StreamEnd): void {
    this.#stream = null;
    this.#attempts = 0;
    this.#outage = {
      address: theirs.peerAddress,
      isAbrupt: end.type === "broken" && end.isAbrupt,
      reported: null,
      timer: setTimeout(() => this.#report("lost"), this.#options.limits.evidenceMs),
    };
    if (end.type === "goodbye") {
      this.#noteProblem(`${end.close.reason}: ${end.close.detail}`);
      this.#report(end.close.reason === "stopping" ? "gone" : "lost");
      this.#attempts = quickPausesMs.length;
    } else {
      this.#noteProblem("the connection broke");
    }
    this.#tryAfter(this.#pauseMs());
  }

  #pauseMs(): number {
    const quick = quickPausesMs[this.#attempts];
    if (quick !== undefined) {
      return quick;
    }
    const { backoffMinMs, backoffMaxMs } = this.#options.limits;
    const doublings = this.#attempts - quickPausesMs.length + 1;
    const upper = Math.min(backoffMaxMs, backoffMinMs * 2 ** Math.min(doublings, 10));
    return backoffMinMs + Math.random() * (upper - backoffMinMs);
  }

  #tryAfter(pauseMs: number): void {
    this.#cancelAttempt?.();
    const timer = setTimeout(() => void this.#try(), pauseMs);
    this.#cancelAttempt = () => clearTimeout(timer);
  }

  /**
   * Returns the address for the next attempt. The first attempts after a broken connection use the
   * first address, because they also find out whether the peer's process is still running.
   */
  #nextAddress(): string {
    const turn = Math.max(0, this.#attempts - quickPausesMs.length);
    return this.#addresses[turn % this.#addresses.length] ?? this.#address;
  }

  async #try(): Promise<void> {
    const abort = new AbortController();
    this.#cancelAttempt = () => abort.abort();
    this.#address = this.#nextAddress();
    const { credentials, finder, limits } = this.#options;
    const { result, address } = await finder.find(
      this.#address,
      limits.probeTimeoutMs,
      abort.signal,
    );
    if (abort.signal.aborted) {
      return;
    }
    this.#reportIfGone(result);
    // Right after a broken connection, only the node with the smaller id dials. This keeps both
    // nodes from dialling at the same moment.
    const isFree = this.#isPreferredDialler() || this.#outage === null;
    const mayDial = isFree || this.#attempts >= quickPausesMs.length;
    const problem = connectionProblem(result, credentials);
    if (problem !== null) {
      this.#noteProblem(`connecting to ${this.#address}: ${problem}`);
    } else if (mayDial) {
      this.#dial(address);
      return;
    }
    this.#tryAgain();
  }

  #tryAgain(): void {
    if (this.#stream !== null) {
      // The attempt was to replace a stalled stream. `suspect` begins the next one.
      this.#cancelAttempt = null;
      return;
    }
    // Quick attempts find out why a connection broke. If no connection broke, the longer pauses
    // apply at once.
    const isQuick = this.#outage !== null && this.#attempts < quickPausesMs.length;
    this.#attempts = isQuick
      ? this.#attempts + 1
      : Math.max(this.#attempts + 1, quickPausesMs.length);
    this.#tryAfter(this.#pauseMs());
  }

  #dial(address: string): void {
    const { credentials, limits } = this.#options;
    this.#isOpening = true;
    const cancel = dial(
      { address, own: this.#options.own(), target: this.#id, credentials, limits },
      {
        onAccepted: (call, open, release, socket) => {
          this.#isOpening = false;
          const reason = this.#refusal(open);
          if (reason === null) {
            call.write(confirmation);
            this.#connect(call, socket, open.hello, release);
          } else {
            release();
            this.#fail(reason, true);
          }
        },
        onFailed: ({ detail, isRefusal }) => {
          this.#isOpening = false;
          this.#fail(detail, isRefusal);
        },
      },
    );
    this.#cancelAttempt = () => {
      this.#isOpening = false;
      cancel();
    };
  }

  #fail(problem: string, isRefusal: boolean): void {
    if (this.#stream === null) {
      this.#noteProblem(problem);
    }
    if (isRefusal) {
      this.#attempts = Math.max(this.#attempts, quickPausesMs.length);
    }
    this.#tryAgain();
  }

  /** Reports the peer as `gone` if the result of a probe proves it. See "Evidence" in README.md. */
  #reportIfGone(result: ProbeResult): void {
    const outage = this.#outage;
    if (outage === null || outage.address !== this.#address) {
      return;
    }
    if (result === "refused" || (result === "unreachable" && outage.isAbrupt)) {
      this.#report("gone");
    }
  }

  /** Reports each kind of evidence once per broken connection, and no `lost` after `gone`. */
  #report(evidence: UnreachableEvidence): void {
    const outage = this.#outage;
    if (outage === null || outage.reported === "gone" || outage.reported === evidence) {
      return;
    }
    clearTimeout(outage.timer);
    outage.reported = evidence;
    this.#options.onDisconnected(evidence);
  }

  #endOutage(): void {
    clearTimeout(this.#outage?.timer);
    this.#outage = null;
  }

  #noteProblem(problem: string): void {
    this.#problem = problem;
    if (problem !== this.#problems.get(this.#address)) {
      this.#problems.set(this.#address, problem);
      this.#options.onProblem(problem);
    }
  }
}

/**
 * Splits a frame into two. Each gets half of the items (messages, requests and responses), in their
 * order. The first frame also gets all digests and leaderships, which are small. Returns null if
 * there are fewer than two items.
 */
export function splitFrame(frame: Frame): readonly [Frame, Frame] | null {
  const { messages, requests, responses } = frame;
  const count = messages.length + requests.length + responses.length;
  if (count < 2) {
    return null;
  }
  const half = Math.ceil(count / 2);
  const inMessages = Math.min(half, messages.length);
  const inRequests = Math.min(half - inMessages, requests.length);
  const inResponses = half - inMessages - inRequests;
  return [
    {
      ...frame,
      messages: messages.slice(0, inMessages),
      requests: requests.slice(0, inRequests),
      responses: responses.slice(0, inResponses),
    },
    {
      ...frame,
      digests: [],
      leads: [],
      messages: messages.slice(inMessages),
      requests: requests.slice(inRequests),
      responses: responses.slice(inResponses),
    },
  ];
}

function addressesOf({ address, otherAddresses = [] }: Peer): readonly string[] {
  return [...new Set([address, ...otherAddresses])];
}
