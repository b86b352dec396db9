import { randomBytes } from "node:crypto";
import { access, mkdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { commandLines } from "./command-lines.ts";

/**
 * Number of nodes for which certificates are created in advance, so that nodes can be added later.
 */
const nodesMax = 20;

/** Certificates and settings of a local cluster with TLS and tokens. */
export interface Protection {
  /** Folder with one folder of certificates per node. */
  readonly certificates: string;
  /** Flags for every node. */
  readonly flags: readonly string[];
  /** Certificate of the authority. */
  readonly ca: string;
  /** Token of the first administrator. */
  readonly token: string;
  /** Instructions for trying the cluster, which `npm start` prints. */
  readonly trials: readonly string[];
}

/**
 * Returns the certificates and the first token in a data directory. If there are none, creates them
 * if `isWanted` is true, and returns null otherwise. So a cluster that was created with TLS and
 * tokens never starts without them.
 */
export async function protectionOf(
  dataDirectory: string,
  isWanted: boolean,
): Promise<Protection | null> {
  const tokenFile = join(dataDirectory, "administrator");
  const exists = await access(tokenFile).then(
    () => true,
    () => false,
  );
  if (!exists && !isWanted) {
    return null;
  }
  const certificates = join(dataDirectory, "certificates");
  const nodes = Array.from({ length: nodesMax }, (_, at) => `n${at + 1}`);
  // The library for certificates takes long to load.
  const { writeCertificates } = await import("./certificate-folders.ts");
  await writeCertificates({ out: certificates, nodes, names: [], cluster: "local", days: 365 });
  if (!exists) {
    await mkdir(dataDirectory, { recursive: true });
    await writeFile(tokenFile, `${randomBytes(32).toString("base64url")}\n`, { mode: 0o600 });
  }
  const authority = join(certificates, "ca.crt");
  return {
    certificates,
    flags: [`--bootstrap-token-file=${tokenFile}`],
    ca: await readFile(authority, "utf8"),
    token: await readFile(tokenFile, "utf8"),
    trials: [
      `export FLOTILLA_CA=${authority} FLOTILLA_TOKEN=@${tokenFile}`,
      `${commandLines.flotilla} put greeting hello`,
      `The browser asks for the token in ${tokenFile}`,
    ],
  };
}
