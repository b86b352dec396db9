import type { TestContext } from "node:test";
import { Authority } from "../../scripts/lib/authority.ts";
import { parseCertificate } from "../../cluster/transport/certificate.ts";
import { GrpcTransport } from "../../cluster/transport/grpc-transport.ts";
import { peerCredentials, type PeerCredentials } from "../../cluster/transport/credentials.ts";
import { ClusterSecret } from "../../cluster/transport/cluster-secret.ts";
import type { TransportLimits } from "../../cluster/transport/limits.ts";
import { TestNode, type MakeTransport, type TestNodeOptions } from "./harness.ts";

/**
 * Returns credentials with one secret for each name. `isRequired` is false while operators
 * introduce the secret: nodes without it are then accepted.
 */
export function secretCredentials(names: readonly string[], isRequired = true): PeerCredentials {
  const text = names.map((name) => name.padEnd(32, ".")).join("\n");
  return peerCredentials({ secret: ClusterSecret.parse(text, "this test"), isRequired });
}

/** Creates an authority for the certificates of a test. */
export async function newAuthority(): Promise<Authority> {
  return (await Authority.create("test")).authority;
}

/**
 * Returns credentials with a certificate for the given nodes. `isRequired` is false while operators
 * introduce TLS: nodes without it are then accepted.
 */
export async function tlsCredentials(
  authority: Authority,
  ids: readonly string[],
  { isRequired = true, cluster = "test" } = {},
): Promise<PeerCredentials> {
  const nodes = ids.map((id) => ({ cluster, id }));
  const issued = await authority.issue({ names: ["localhost"], nodes, days: 1 });
  const current = parseCertificate({ ...issued, authorities: authority.certificate });
  return peerCredentials(null, { certificate: { current, onChange: () => {} }, isRequired });
}

/** Returns a function that creates gRPC transports on loopback. */
export function makeGrpc(
  limits: Partial<TransportLimits> = {},
  credentials: PeerCredentials = peerCredentials(),
): MakeTransport {
  return (setup) => {
    const { snapshotReceivesMax } = setup;
    const transport = new GrpcTransport({
      ...setup,
      listenAddress: setup.address ?? "127.0.0.1:0",
      onRefused: (reason, problem) => {
        setup.onRefused?.(reason);
        if (problem !== null) {
          setup.onProblem(null, problem);
        }
      },
      credentials,
      limits: snapshotReceivesMax === undefined ? limits : { ...limits, snapshotReceivesMax },
    });
    return { transport, address: () => `127.0.0.1:${transport.port}` };
  };
}

/** Starts a node with a gRPC transport. The node stops at the end of the test. */
export async function startGrpc(
  t: TestContext,
  options: TestNodeOptions,
  limits: Partial<TransportLimits> = {},
  credentials: PeerCredentials = peerCredentials(),
): Promise<TestNode> {
  const node = new TestNode(options, makeGrpc(limits, credentials));
  t.after(() => node.transport.stop());
  await node.start();
  return node;
}
