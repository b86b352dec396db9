import type { Hello } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { PeerCredentials } from "../../../cluster/transport/credentials.ts";
import { GrpcTransport } from "../../../cluster/transport/grpc-transport.ts";
import type { NodeId } from "../../../cluster/types.ts";
import { readIdentity } from "../../../storage/directory/identity-file.ts";
import type { CheckProgress } from "../../../storage/leveldb/store-check.ts";
import type { Config } from "../../base/config/config.ts";
import { delay } from "../../base/runtime/timers.ts";
import { helloBeforeStart, knownAddresses } from "../membership/identify.ts";

const intervalMaxMs = 2000;
const helloTimeoutMs = 2000;

/**
 * Reports the progress of the check at the start to all other nodes until `signal` is aborted, so
 * that the leader of the meta shard does not replace this node. Never rejects.
 */
export async function sendCheckNotices(
  config: Config,
  credentials: PeerCredentials,
  progress: CheckProgress,
  signal: AbortSignal,
): Promise<void> {
  const greeter = await openGreeter(config, credentials);
  if (greeter === null) {
    return;
  }
  const { addresses, greet, stop } = greeter;
  const busy = new Set<string>();
  const notify = async (address: string): Promise<void> => {
    busy.add(address);
    await greet(address, progress.checkedBytes);
    busy.delete(address);
  };
  const intervalMs = Math.min(intervalMaxMs, config.replaceAfterMs / 5);
  while (!signal.aborted) {
    [...addresses]
      .filter((address) => !busy.has(address))
      .forEach((address) => void notify(address));
    await delay(intervalMs, signal).catch(() => {});
  }
  await stop();
}

/** Resolves to the other nodes of the cluster that answer now. Works before the store is open. */
export async function findRunning(
  config: Config,
  credentials: PeerCredentials,
): Promise<ReadonlySet<NodeId>> {
  const greeter = await openGreeter(config, credentials);
  if (greeter === null) {
    return new Set();
  }
  const ids = await Promise.all([...greeter.addresses].map((it) => greeter.greet(it, 0)));
  await greeter.stop();
  return new Set(ids.flatMap((id) => id ?? []));
}

/** Sends hellos for a node whose store is not open yet. */
interface Greeter {
  /** The known addresses of the other nodes. Answers add to them. */
  readonly addresses: ReadonlySet<string>;
  /** Resolves to the id of the node that answers, or to null if no node of the cluster does. */
  readonly greet: (address: string, checkedBytes: number) => Promise<NodeId | null>;
  readonly stop: () => Promise<void>;
}

/** Resolves to null if the directory belongs to no cluster yet. */
async function openGreeter(config: Config, credentials: PeerCredentials): Promise<Greeter | null> {
  const identity = await readIdentity(config.data).catch(() => null);
  if (identity === null || identity.clusterId === null) {
    return null;
  }
  const { instanceId, clusterId, founders, incarnation } = identity;
  const hello: Hello = {
    ...helloBeforeStart(config, instanceId),
    clusterId,
    founders,
    incarnation,
  };
  const transport = new GrpcTransport({ listenAddress: "", own: () => hello, credentials });
  const addresses = await knownAddresses(config);
  const greet: Greeter["greet"] = async (address, checkedBytes) => {
    const request = { hello, proposal: null, replaces: null, joins: null, checkedBytes };
    const response = await transport.hello(address, request, helloTimeoutMs).catch(() => null);
    if (response?.hello.clusterId !== clusterId) {
      return null;
    }
    const others = [...response.members].filter(([id]) => id !== config.nodeId);
    others.forEach(([, other]) => addresses.add(other));
    return response.hello.nodeId;
  };
  return { addresses, greet, stop: () => transport.stop() };
}
