/** The digest headers of RFC 9530, and the older `Digest` (RFC 3230) and `Content-MD5`. */
import { Buffer } from "node:buffer";
import { createHash, type Hash } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";
import { ServiceError } from "../../../base/api/errors.ts";

type Fields = Readonly<Record<string, string | string[] | undefined>>;

/** A request has no partial content, so both headers describe the same bytes. */
const names = ["Content-Digest", "Repr-Digest"];
/** The supported algorithms, with their names in Node and the sizes of their digests. */
const algorithms = new Map([
  ["sha-256", { id: "sha256", bytes: 32 }],
  ["sha-512", { id: "sha512", bytes: 64 }],
]);
/** The algorithms of `Digest` that are checked. */
const oldAlgorithms = new Map([
  ...algorithms,
  ["sha", { id: "sha1", bytes: 20 }],
  ["md5", { id: "md5", bytes: 16 }],
]);

interface SentDigest {
  readonly header: string;
  readonly algorithm: string;
  readonly digest: Buffer;
}

/** Returns a SHA-256 as the value of a digest header. */
export function digestField(sha256: Uint8Array): string {
  return `sha-256=:${Buffer.from(sha256).toString("base64")}:`;
}

/** Returns whether a request has a digest, or announces one as a trailer. */
export function hasDigest(headers: IncomingHttpHeaders): boolean {
  return (
    headers["content-digest"] !== undefined ||
    headers["repr-digest"] !== undefined ||
    headers["content-md5"] !== undefined ||
    headers["digest"] !== undefined ||
    trailingAlgorithms(headers).length > 0
  );
}

/** Returns whether a client asks for the digest of a value. */
export function wantsDigest(headers: IncomingHttpHeaders): boolean {
  return headers["want-repr-digest"] !== undefined || headers["want-content-digest"] !== undefined;
}

/** Returns the algorithms of the digests that a request announces as trailers. */
function trailingAlgorithms({ trailer }: IncomingHttpHeaders): readonly string[] {
  if (trailer === undefined) {
    return [];
  }
  if (/(^|,)\s*digest\s*(,|$)/i.test(trailer)) {
    return [...oldAlgorithms.keys()];
  }
  const sha256 = /(content|repr)-digest/i.test(trailer) ? ["sha-256"] : [];
  return /content-md5/i.test(trailer) ? [...sha256, "md5"] : sha256;
}

/** Compares a body with the digests of its request. They cover the bytes before decompression. */
export class BodyDigests {
  /** The SHA-256 that the caller must check, if it has offered to. */
  readonly sha256: Uint8Array | null;
  readonly #sent: readonly SentDigest[];
  readonly #hashes = new Map<string, Hash>();

  /**
   * Throws if a digest header is malformed.
   *
   * @param leavesSha256 whether the caller computes the SHA-256 anyway, and checks `sha256` itself
   */
  constructor(headers: IncomingHttpHeaders, leavesSha256 = false) {
    const sent = sentDigests(headers);
    const left = leavesSha256 ? sent.find(({ algorithm }) => algorithm === "sha-256") : undefined;
    this.sha256 = left?.digest ?? null;
    this.#sent = sent.filter((each) => each !== left);
    const named = this.#sent.map(({ algorithm }) => algorithm);
    for (const algorithm of new Set([...named, ...trailingAlgorithms(headers)])) {
      this.#hashes.set(algorithm, createHash(oldAlgorithms.get(algorithm)?.id ?? algorithm));
    }
  }

  /** Takes the next bytes of the body. */
  update(part: Uint8Array): void {
    this.#hashes.forEach((hash) => hash.update(part));
  }

  /** Throws unless all digests match. Call it after the last `update`. */
  verify(trailers: Fields = {}): void {
    for (const { header, algorithm, digest } of [...this.#sent, ...sentDigests(trailers)]) {
      const actual = this.#hashes.get(algorithm)?.copy().digest();
      if (actual === undefined) {
        const only =
          algorithm === "md5" || header === "Digest" ? "" : " must have only sha-256, and it";
        const detail = `as a trailer, ${header}${only} must be named in Trailer`;
        throw new ServiceError("bad_request", detail);
      }
      if (!actual.equals(digest)) {
        const base64 = actual.toString("base64");
        const current = algorithm === "md5" ? base64 : `${algorithm}=:${base64}:`;
        const field = header === "Digest" ? `${algorithm}=${base64}` : current;
        throw new ServiceError(
          "digest_mismatch",
          `the body does not match ${header}; the bytes that arrived have ${field}`,
        );
      }
    }
  }
}

function sentDigests(fields: Fields): readonly SentDigest[] {
  const sent = names.flatMap((header) => {
    const field = fields[header.toLowerCase()];
    return field === undefined ? [] : parse(header, String(field));
  });
  const { "content-md5": md5, digest: old } = fields;
  return [
    ...sent,
    ...(md5 === undefined ? [] : [parseMd5(String(md5))]),
    ...(old === undefined ? [] : parseOld(String(old))),
  ];
}

/** Parses `Digest`, and ignores its unknown algorithms. */
function parseOld(field: string): readonly SentDigest[] {
  return field.split(",").flatMap((member) => {
    const [, name = "", text = ""] = /^([\w-]+)\s*=\s*[:"]?([^:";]*)/.exec(member.trim()) ?? [];
    const algorithm = name.toLowerCase();
    const digest = Buffer.from(text, "base64");
    return oldAlgorithms.has(algorithm) ? { header: "Digest", algorithm, digest } : [];
  });
}

function parseMd5(field: string): SentDigest {
  if (!/^[A-Za-z0-9+/]{22}(==)?$/.test(field)) {
    const detail = "Content-MD5 must be the 16 bytes of an MD5 in base64, which are 24 characters";
    throw new ServiceError("bad_request", detail);
  }
  return { header: "Content-MD5", algorithm: "md5", digest: Buffer.from(field, "base64") };
}

/** Ignores unknown algorithms, but throws if nothing remains that protects the body. */
function parse(header: string, field: string): readonly SentDigest[] {
  const malformed = (): ServiceError =>
    new ServiceError(
      "bad_request",
      `${header} must have a sha-256 or sha-512 digest in base64 between colons: sha-256=:BASE64:`,
    );
  const sent: SentDigest[] = [];
  for (const member of field.split(",")) {
    const [, name, base64 = ""] = /^([\w-]+)=:([A-Za-z0-9+/]*)=*:(;.*)?$/.exec(member.trim()) ?? [];
    const algorithm = name?.toLowerCase() ?? "";
    const digest = Buffer.from(base64, "base64");
    const known = algorithms.get(algorithm);
    if (name === undefined || (known !== undefined && known.bytes !== digest.length)) {
      throw malformed();
    }
    if (known !== undefined) {
      sent.push({ header, algorithm, digest });
    }
  }
  if (sent.length === 0) {
    throw malformed();
  }
  return sent;
}
