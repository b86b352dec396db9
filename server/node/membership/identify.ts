import { lowestServedLevel } from "../../../cluster/feature-level.ts";
import type { LiveCertificate } from "../../../cluster/transport/certificate.ts";
import { ClusterSecret } from "../../../cluster/transport/cluster-secret.ts";
import { type PeerCredentials, peerCredentials } from "../../../cluster/transport/credentials.ts";
import { GrpcTransport } from "../../../cluster/transport/grpc-transport.ts";
import { formatAddress } from "../../../cluster/transport/probe.ts";
import type { Hello } from "../../../cluster/multiraft/interfaces/transport.ts";
import { readIdentity } from "../../../storage/directory/identity-file.ts";
import { loadPeers } from "../../../storage/directory/peers-file.ts";
import {
  createUnnamed,
  nameDirectory,
  nodeIdOf,
} from "../../../storage/directory/unnamed-directory.ts";
import { advertised, listenHost } from "../../base/config/addresses.ts";
import { certifiedId } from "../../base/config/certificates.ts";
import { type Config, withNodeId } from "../../base/config/config.ts";
import { blame } from "../../base/config/paths.ts";
import { refuseOlderPeers } from "./level-check.ts";
import { askPeers, hearPeers } from "./running-peers.ts";
import { askForNodeId } from "./naming.ts";
import type { Log } from "../../base/runtime/log.ts";
import { pause, systemTimers } from "../../base/runtime/timers.ts";

const helloTimeoutMs = 1_000;
const roundPauseMs = 50;
/** How long a node asks a silent peer for its release. A new pod may lack its network at first. */
const silenceMsMax = 10_000;

/**
 * Returns the settings with the id of this node. Without `--node-id`, the data directory remembers
 * the id. A new directory takes the id in the node's certificate. Without a certificate, it
 * receives an id from the cluster that it joins.
 */
export async function identify(config: Config, log: Log): Promise<Config> {
  if (config.isNamed) {
    await nameDirectory(config.data, config.nodeId);
    return config;
  }
  const stored = await nodeIdOf(config.data);
  if (stored !== null) {
    return withNodeId(config, stored);
  }
  const certified = await certifiedId(config, log).catch(blame("tlsDir"));
  if (certified !== null) {
    await nameDirectory(config.data, certified);
    return withNodeId(config, certified);
  }
  return config.join.length === 0 ? config : { ...config, nodeId: await receiveId(config, log) };
}

/** Returns the credentials with which nodes of this cluster connect to each other. */
export async function readCredentials(
  config: Config,
  certificate: LiveCertificate | null,
): Promise<PeerCredentials> {
  const { clusterSecretFile, peerInsecure } = config;
  const isRequired = !peerInsecure;
  const secret =
    clusterSecretFile === null
      ? null
      : await ClusterSecret.read(clusterSecretFile).catch(blame("clusterSecretFile"));
  return peerCredentials(
    secret && { secret, isRequired },
    certificate && { certificate, isRequired },
  );
}

/** Returns the identity of a node that has not opened its data directory. */
export function helloBeforeStart(config: Config, instanceId: string): Hello {
  return {
    nodeId: config.nodeId,
    instanceId,
    clusterId: null,
    founders: new Map(),
    incarnation: 0,
    peerAddress: config.peerAdvertise ?? advertised(config.peerHost, config.peerPort),
    httpAddress: config.httpAdvertise ?? advertised(config.httpHost, config.httpPort),
    featureLevel: config.featureLevel,
    zone: config.zone,
    ...(config.machine === null ? {} : { machine: config.machine }),
    recordedEpoch: 0,
    loyaltyMs: 0,
    ...(config.role === null ? {} : { role: config.role }),
  };
}

/**
 * Rejects with a `MembershipRefusal` if a peer runs a release that is too old. Asks only before
 * this release has used the data directory, and changes no file, so the node can still go back.
 */
export async function checkReleasesOfPeers(
  config: Config,
  credentials: PeerCredentials,
): Promise<void> {
  const identity = await readIdentity(config.data);
  if (identity !== null && identity.featureLevel >= lowestServedLevel) {
    return;
  }
  const clusterId = identity?.clusterId ?? null;
  const own = helloBeforeStart(config, identity?.instanceId ?? "new");
  const addresses = await knownAddresses(config);
  // A new directory has no way back to lose.
  const patienceMs = identity === null ? 0 : silenceMsMax;
  const listenAddress = formatAddress(listenHost(config.peerHost), config.peerPort);
  const peers =
    clusterId !== null && addresses.size === 0
      ? await hearPeers({ ...own, clusterId }, listenAddress, credentials)
      : await askPeers(own, addresses, credentials, patienceMs);
  refuseOlderPeers(peers.filter((it) => it.clusterId === (clusterId ?? it.clusterId)));
}

/** Returns the peer addresses of the other nodes, as far as they are known without the store. */
export async function knownAddresses(config: Config): Promise<Set<string>> {
  const founders = [...config.initialCluster].filter(([id]) => id !== config.nodeId);
  const saved = await loadPeers(config.data);
  return new Set([...founders.map(([, address]) => address), ...config.join, ...saved]);
}

async function receiveId(config: Config, log: Log) {
  const credentials = await readCredentials(config, null);
  await checkReleasesOfPeers(config, credentials);
  const instanceId = await createUnnamed(config.data);
  const own = helloBeforeStart(config, instanceId);
  const transport = new GrpcTransport({
    listenAddress: "",
    own: () => own,
    credentials,
  });
  try {
    const nodeId = await askForNodeId({
      own,
      joins: config.join,
      ask: (address, request) => transport.hello(address, request, helloTimeoutMs),
      log,
      clock: () => performance.now(),
      pause: () => pause(systemTimers, roundPauseMs),
    });
    await nameDirectory(config.data, nodeId);
    log.info({ nodeId }, "the cluster has added this node");
    return nodeId;
  } finally {
    await transport.stop();
  }
}
