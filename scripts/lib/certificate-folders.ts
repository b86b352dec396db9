import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { codeOf } from "../../cluster/errors.ts";
import { certifiedNodes } from "../../cluster/transport/certificate.ts";
import { idOfProcess } from "../../server/base/config/processes.ts";
import { Authority, type Issued } from "./authority.ts";

/** Describes the certificates of a cluster. */
export interface ClusterCertificates {
  /** Folder for the authority, and for one folder per node. */
  readonly out: string;
  readonly nodes: readonly string[];
  /** Number of processes that each certificate names. By default, as many as the old one did. */
  readonly processes?: number;
  /**
   * Host names and IP addresses of the nodes, in addition to their ids and the loopback addresses.
   */
  readonly names: readonly string[];
  /** Users that get a certificate for the etcd ports, each in the folder `client-USER`. */
  readonly clients?: readonly string[];
  readonly cluster: string;
  readonly days: number;
}

/** Loopback names and addresses, which every certificate contains. */
const ownNames = ["localhost", "127.0.0.1", "::1"];

/**
 * Issues new certificates, and writes one folder for each node. The node can use this folder as
 * `--tls-dir`. Uses the authority in `out`, or creates one there. Returns the folders.
 */
export async function writeCertificates(wanted: ClusterCertificates): Promise<readonly string[]> {
  const { out, nodes, names, cluster, days, clients = [], processes } = wanted;
  await mkdir(out, { recursive: true, mode: 0o755 });
  const authority = await openAuthority(out, cluster);
  const folders: string[] = [];
  const owners = [
    ...nodes.map((id) => ({
      folder: join(out, id),
      names: [...new Set([id, ...ownNames, ...names])],
      nodes: Array.from({ length: processes ?? certifiedCount(join(out, id)) }, (_, at) => ({
        cluster,
        id: idOfProcess(id, at + 1),
      })),
    })),
    ...clients.map((user) => ({ folder: join(out, `client-${user}`), names: [], nodes: [], user })),
  ];
  for (const { folder, ...subject } of owners) {
    const issued = await authority.issue({ ...subject, days });
    await mkdir(folder, { recursive: true, mode: 0o755 });
    await writeFile(join(folder, "ca.crt"), authority.certificate, { mode: 0o644 });
    await write({ certificate: join(folder, "tls.crt"), key: join(folder, "tls.key") }, issued);
    folders.push(folder);
  }
  return folders;
}

/** Returns the number of processes that the certificate in a folder names, or 1 if it has none. */
function certifiedCount(folder: string): number {
  try {
    return certifiedNodes(new X509Certificate(readFileSync(join(folder, "tls.crt")))).length || 1;
  } catch {
    return 1;
  }
}

/** Opens the authority in a folder. Creates one only if the folder has no part of one. */
export async function openAuthority(folder: string, cluster: string): Promise<Authority> {
  const paths = { certificate: join(folder, "ca.crt"), key: join(folder, "ca.key") };
  const certificate = await readIfPresent(paths.certificate);
  const key = await readIfPresent(paths.key);
  if (certificate !== null && key !== null) {
    return Authority.open({ certificate, key });
  }
  if (certificate !== null || key !== null) {
    const missing = key === null ? paths.key : paths.certificate;
    throw new Error(`${missing} is missing: put it back, or name a new folder for a new authority`);
  }
  const { authority, issued } = await Authority.create(`${cluster} authority`);
  await write(paths, issued, "wx");
  return authority;
}

function readIfPresent(path: string): Promise<string | null> {
  return readFile(path, "utf8").catch((error: unknown) =>
    codeOf(error) === "ENOENT" ? null : Promise.reject(error),
  );
}

async function write(paths: Issued, issued: Issued, flag = "w"): Promise<void> {
  await writeFile(paths.key, issued.key, { mode: 0o600, flag });
  await writeFile(paths.certificate, issued.certificate, { mode: 0o644, flag });
}
