import { createHmac, timingSafeEqual } from "node:crypto";
import { readFile } from "node:fs/promises";

/** Length of the random nonce that each end adds to a proof, so that it cannot be replayed. */
export const nonceBytes = 32;
/** Length of a proof, which is an HMAC-SHA-256. */
export const proofBytes = 32;

const secretCharactersMin = 32;
const secretsMax = 2;

/** Values that a proof covers besides the secret. */
export interface ProofInput {
  /**
   * Role of the node that makes the proof. The role is part of the proof, so that an attacker
   * cannot send a node's own proof back to that node.
   */
  readonly role: "dialler" | "acceptor";
  readonly diallerNonce: Uint8Array;
  readonly acceptorNonce: Uint8Array;
  /** Node id of the dialler, the node that opened the connection. */
  readonly from: string;
  /** Node id that the dialler wants to reach. Empty if the dialler does not know it yet. */
  readonly to: string;
}

/**
 * The secret that all nodes of a cluster share. It keeps strangers out of a cluster that has no
 * certificates. While operators replace the secret, a node has two. It then accepts every peer that
 * knows at least one of them.
 */
export class ClusterSecret {
  readonly #keys: readonly string[];

  private constructor(keys: readonly string[]) {
    this.#keys = keys;
  }

  /** Reads the secrets from a file, one per line. Errors never quote the file's content. */
  static async read(path: string): Promise<ClusterSecret> {
    let bytes: Buffer;
    try {
      bytes = await readFile(path);
    } catch (cause) {
      throw new Error(`the cluster secret cannot be read from ${path}`, { cause });
    }
    return ClusterSecret.parse(bytes.toString(), path);
  }

  /**
   * Parses the secrets, one per line.
   *
   * @throws when `text` does not contain one or two secrets of sufficient length; the message names
   * `source`
   */
  static parse(text: string, source: string): ClusterSecret {
    const keys = text.split("\n").map((line) => line.trim());
    const secrets = [...new Set(keys.filter((line) => line !== ""))];
    const isLongEnough = secrets.every((secret) => secret.length >= secretCharactersMin);
    if (secrets.length === 0 || secrets.length > secretsMax || !isLongEnough) {
      throw new Error(
        `${source} must contain the cluster secret: one line of at least ${secretCharactersMin} random characters, ` +
          `or two lines while the secret is replaced; create one with: openssl rand -hex 32`,
      );
    }
    return new ClusterSecret(secrets);
  }

  /** Returns one proof for each secret. */
  prove(proven: ProofInput): readonly Buffer[] {
    return this.#keys.map((key) => proofOf(key, proven));
  }

  /**
   * Checks whether one of `proofs` was made with one of these secrets. Always compares all of them,
   * so that the duration reveals nothing about the secrets.
   */
  verifies(proven: ProofInput, proofs: readonly Uint8Array[]): boolean {
    let isKnown = false;
    for (const own of this.prove(proven)) {
      for (const theirs of proofs) {
        isKnown = (theirs.length === proofBytes && timingSafeEqual(own, theirs)) || isKnown;
      }
    }
    return isKnown;
  }
}

function proofOf(key: string, proven: ProofInput): Buffer {
  const { role, diallerNonce, acceptorNonce, from, to } = proven;
  // Nonces have a fixed length and node ids contain no line breaks, so different values never
  // produce the same bytes.
  return createHmac("sha256", key)
    .update(`flotilla peer ${role}\n${from}\n${to}\n`)
    .update(diallerNonce)
    .update(acceptorNonce)
    .digest();
}
