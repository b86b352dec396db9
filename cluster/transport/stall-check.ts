import type { Socket } from "node:net";
import { setImmediate as afterInput, setTimeout as delay } from "node:timers/promises";
import type { TransportLimits } from "./limits.ts";
import type { PeerFinder } from "./peer-finder.ts";

/**
 * Number of probes that a peer must answer while its connection stays silent. A busy or resumed
 * process may answer one probe before it gets to its heartbeats.
 */
const answersMin = 3;

/** The connection to check, and the way to probe its peer. */
export interface StallCheck {
  readonly socket: Pick<Socket, "bytesRead">;
  /** Address on which the peer listens. */
  readonly address: string;
  readonly finder: PeerFinder;
  readonly limits: TransportLimits;
  readonly signal: AbortSignal;
}

/**
 * Checks a connection on which heartbeats are overdue. It has stalled if not a byte arrives on it
 * while the peer answers new connections. Resolves to the address that has answered, or to null if
 * the connection works or the peer does not answer. Never rejects.
 */
export async function findStall(check: StallCheck): Promise<string | null> {
  const { socket, address, finder, limits, signal } = check;
  // Frames would not do as a sign of life: on a slow link, a large one takes seconds.
  const { bytesRead } = socket;
  for (let answers = 1; ; answers++) {
    const pause = delay(limits.stallProbeMs, null, { ref: false });
    const found = await finder.find(address, limits.probeTimeoutMs, signal);
    const hasAnswered = found.result === "answered" || found.result === "locked";
    if (!hasAnswered || answers < answersMin) {
      await pause;
    }
    await afterInput();
    if (signal.aborted || !hasAnswered || socket.bytesRead !== bytesRead) {
      return null;
    }
    if (answers === answersMin) {
      return found.address;
    }
  }
}
