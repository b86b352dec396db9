import type { Certificate } from "../../../cluster/transport/certificate.ts";
import { NodeId } from "../../../cluster/types.ts";
import { CertificateFolder } from "../runtime/certificate-folder.ts";
import type { Log } from "../runtime/log.ts";
import type { Timers } from "../runtime/timers.ts";
import type { Config } from "./config.ts";
import { blame } from "./paths.ts";
import { idOfProcess } from "./processes.ts";

/** The certificates for clients and for nodes. If they are one, both are the same object. */
export interface Certificates {
  /** Null if clients use no TLS. */
  readonly forClients: CertificateFolder | null;
  /** Null if nodes use no TLS. */
  readonly forNodes: CertificateFolder | null;
}

/** Reads the certificates from the configured folders. Rejects if a certificate cannot be used. */
export async function openCertificates(config: Config, log: Log): Promise<Certificates> {
  const { tlsDir, httpTlsDir, nodeId } = config;
  const forNodes =
    tlsDir === null
      ? null
      : await CertificateFolder.open({
          path: tlsDir,
          check: (certificate) => checkNode(certificate, nodeId),
          log,
        }).catch(blame("tlsDir"));
  const forClients =
    httpTlsDir === null
      ? forNodes
      : await CertificateFolder.open({ path: httpTlsDir, check: () => {}, log }).catch(
          blame("httpTlsDir"),
        );
  return { forClients, forNodes };
}

/** Starts to look for changed certificate files. Returns a function that ends this. */
export function watchCertificates(certificates: Certificates, timers: Timers): () => void {
  const folders = new Set([certificates.forClients, certificates.forNodes]);
  folders.forEach((folder) => folder?.watch(timers));
  return () => folders.forEach((folder) => folder?.stop());
}

/**
 * Returns the node id in the certificate of `--tls-dir`, or null without that setting. Rejects if
 * the certificate does not contain exactly one node id, apart from those of its further processes.
 */
export async function certifiedId({ tlsDir }: Config, log: Log): Promise<NodeId | null> {
  if (tlsDir === null) {
    return null;
  }
  const { current } = await CertificateFolder.open({ path: tlsDir, check: () => {}, log });
  const [only, ...others] = current.nodes.toSorted((a, b) => a.id.length - b.id.length);
  if (only === undefined || others.some(({ id }) => /^(.*)\.\d+$/.exec(id)?.[1] !== only.id)) {
    throw new Error(`the certificate in ${tlsDir} does not name exactly one node: give --node-id`);
  }
  return NodeId(only.id);
}

/** The further processes whose ids a certificate lacks. */
export interface UncertifiedProcesses {
  readonly numbers: readonly number[];
  readonly reason: string;
}

/** Resolves to null if the certificate of `--tls-dir` names all further processes. */
export async function uncertifiedProcesses(
  { tlsDir, nodeId }: Config,
  all: readonly number[],
  log: Log,
): Promise<UncertifiedProcesses | null> {
  if (tlsDir === null || all.length < 2) {
    return null;
  }
  const { current } = await CertificateFolder.open({ path: tlsDir, check: () => {}, log }).catch(
    blame("tlsDir"),
  );
  const idOf = (number: number): string => idOfProcess(nodeId, number);
  const numbers = all.slice(1).filter((it) => !current.nodes.some(({ id }) => id === idOf(it)));
  const reason = `the certificate in ${tlsDir} does not name ${numbers.map(idOf).join(", ")}: repeat your \`flotilla certs\` command with --processes ${all.at(-1)}`;
  return numbers.length > 0 ? { numbers, reason } : null;
}

function checkNode({ nodes, context }: Certificate, nodeId: NodeId): void {
  if (context.ca === undefined) {
    throw new Error("ca.crt is missing, with which this node checks other nodes");
  }
  if (new Set(nodes.map(({ cluster }) => cluster)).size > 1) {
    throw new Error("it names nodes of several clusters");
  }
  if (!nodes.some(({ id }) => id === nodeId)) {
    throw new Error(
      `it is not a certificate of ${nodeId}, which needs the URI flotilla://CLUSTER/node/${nodeId} as a subject alternative name`,
    );
  }
}
