/** Finds the running nodes of a cluster before this node has opened its data directory. */
import type { Hello } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { PeerCredentials } from "../../../cluster/transport/credentials.ts";
import { GrpcTransport } from "../../../cluster/transport/grpc-transport.ts";
import { pause, systemTimers } from "../../base/runtime/timers.ts";

const helloTimeoutMs = 1_000;
const retryPauseMs = 50;
/** A node dials a missing peer at least twice a second. */
const listenMs = 2_000;

/**
 * Returns the hellos of the nodes at these addresses, and of the members that they name. Only a
 * refused connection shows that a node has stopped, so any other is asked again for `patienceMs`.
 */
export async function askPeers(
  own: Hello,
  addresses: ReadonlySet<string>,
  credentials: PeerCredentials,
  patienceMs: number,
): Promise<readonly Hello[]> {
  const transport = new GrpcTransport({ listenAddress: "", own: () => own, credentials });
  const request = { hello: own, proposal: null, replaces: null, joins: null };
  const endMs = performance.now() + patienceMs;
  const asked = new Set<string>();
  const peers: Hello[] = [];
  async function ask(address: string): Promise<void> {
    try {
      const { hello, members } = await transport.hello(address, request, helloTimeoutMs);
      peers.push(hello);
      const others = [...members].filter(([id]) => id !== own.nodeId && id !== hello.nodeId);
      await askAll(others.map(([, other]) => other));
    } catch (error) {
      if ((error as Error).cause !== "refused" && performance.now() < endMs) {
        await pause(systemTimers, retryPauseMs);
        await ask(address);
      }
    }
  }
  async function askAll(all: readonly string[]): Promise<void> {
    const fresh = all.filter((address) => !asked.has(address));
    fresh.forEach((address) => asked.add(address));
    await Promise.all(fresh.map(ask));
  }
  await askAll([...addresses]);
  await transport.stop();
  return peers;
}

/** Returns the hellos of the nodes that call this one, whose addresses only its store has. */
export async function hearPeers(
  own: Hello,
  listenAddress: string,
  credentials: PeerCredentials,
): Promise<readonly Hello[]> {
  const peers: Hello[] = [];
  const verifyPeer = (peer: Hello): string => {
    peers.push(peer);
    return `${own.nodeId} is starting`;
  };
  const transport = new GrpcTransport({ listenAddress, own: () => own, verifyPeer, credentials });
  const ignore = (): void => {};
  const refuse = (): Promise<never> => Promise.reject(new Error(`${own.nodeId} is starting`));
  const ignored = { onFrame: ignore, onPeerConnected: ignore, onPeerDisconnected: ignore };
  // The start itself reports a port that cannot be used.
  await transport
    .start({ ...ignored, onSnapshot: refuse, onHello: refuse })
    .then(() => pause(systemTimers, listenMs), ignore);
  await transport.stop();
  return peers;
}
