import { createHash, timingSafeEqual } from "node:crypto";
import { type RecordCounts, sumOf } from "../records/counts.ts";
import { BackupError, damaged } from "../targets/backup-error.ts";
import { Cipher, cipherName, type BackupKey } from "./encryption.ts";
import type { Lineage } from "./lineage.ts";

/** The file that makes a backup complete. */
export const manifestFile = "manifest.json";
/** The version of a backup. */
export const formatVersion = 1;
/** The version of a segment of continuous backup, and the highest that this release reads. */
export const segmentVersion = 2;
/** Maximum size of a manifest. It can list more than 20,000 data files. */
export const manifestBytesMax = 4 * 1024 * 1024;

const formatName = "flotilla-backup";

/** Matches the names of data files. */
export const dataFileName = /^data-[0-9a-f]{16}-\d{6}$/;

/** A data file, as the manifest lists it. */
export interface DataFile {
  readonly name: string;
  readonly bytes: number;
  readonly sha256: string;
}

/** Describes a complete backup. The properties have the names that they have in the file. */
export interface Manifest {
  readonly version: number;
  readonly backup_id: string;
  readonly cluster_id: string;
  /** The moment that the backup shows, in ISO 8601. */
  readonly taken_at: string;
  readonly feature_level: number;
  readonly revision: number;
  /**
   * A backup has all changes up to this revision, and a segment has those above it. Release 0.2.0
   * neither writes nor reads it.
   */
  readonly lowest_revision?: number;
  /** See `restoredRevision` in `BeginRecord`. */
  readonly restored_revision?: number;
  /** Number of data shards. */
  readonly shards: number;
  /** The counts of the `end` record, which release 0.4.0 checks. For users, see `contentsOf`. */
  readonly counts: RecordCounts;
  /** How many of `counts.answers` only carry a job's state or a user's settings. Absent if 0. */
  readonly attachments?: number;
  /** Size of the records before compression. */
  readonly record_bytes: number;
  readonly encryption: {
    readonly cipher: string;
    readonly salt: string;
    readonly key_check: string;
  } | null;
  readonly files: readonly DataFile[];
  /** Only segments have it, from feature level 5 on. */
  readonly lineage?: Lineage;
}

/** Returns the counts of a backup, with only the kept answers in `answers`. */
export function contentsOf({ counts, attachments = 0 }: Manifest): RecordCounts {
  return { ...counts, answers: counts.answers - attachments };
}

/** Returns the size of all data files. */
export function storedBytesOf({ files }: Pick<Manifest, "files">): number {
  return files.reduce((sum, { bytes }) => sum + bytes, 0);
}

/**
 * Returns the content of a manifest file. Its last two properties, `mac` and `sha256`, each cover
 * all bytes before their line.
 */
export function encodeManifest(manifest: Manifest, cipher: Cipher | null): Buffer {
  const json = JSON.stringify({ format: formatName, ...manifest }, null, 2);
  const body = Buffer.from(`${json.slice(0, -"\n}".length)},\n`);
  const signed = Buffer.concat([body, macLine(body, cipher)]);
  return Buffer.concat([signed, lastLines(signed)]);
}

function macLine(body: Buffer, cipher: Cipher | null): Buffer {
  return Buffer.from(`  "mac": ${JSON.stringify(cipher?.sign(body) ?? null)},\n`);
}

function lastLines(signed: Buffer): Buffer {
  return Buffer.from(`  "sha256": "${createHash("sha256").update(signed).digest("hex")}"\n}\n`);
}

const lastLinesBytes = lastLines(Buffer.alloc(0)).length;

function hasRightChecksum(content: Buffer): boolean {
  return content.subarray(-lastLinesBytes).equals(lastLines(content.subarray(0, -lastLinesBytes)));
}

/** Checks and decodes a manifest file. Only `authenticate` proves who wrote it. */
export function decodeManifest(path: string, content: Buffer): Manifest {
  const json = parseJson(content);
  const start = Buffer.from(`{\n  "format": "${formatName}"`);
  if (json?.["format"] !== formatName) {
    // A truncated or changed manifest still has its first lines or its last lines.
    const isOurs =
      content.subarray(0, start.length).equals(start.subarray(0, content.length)) ||
      content.includes('\n  "mac": ');
    throw isOurs
      ? damaged(path, "it is truncated or changed")
      : new BackupError("foreign", `${path} is not the manifest of a Flotilla backup`);
  }
  const { version } = json;
  if (typeof version === "number" && version > segmentVersion) {
    throw new BackupError(
      "newer",
      `${path} has format version ${version}, but this release reads only versions up to ` +
        `${segmentVersion}. Use a newer release of Flotilla`,
    );
  }
  if (!hasRightChecksum(content)) {
    const why = hasRightChecksum(Buffer.from(`${JSON.stringify(json, null, 2)}\n`))
      ? "its spaces or line ends were changed. Copy it again, or replace it with the output of `jq .`"
      : "its checksum is wrong";
    throw damaged(path, why);
  }
  const wrong = Object.entries(checks).find(([name, check]) => !check(json[name]));
  if (wrong !== undefined) {
    throw damaged(path, `its property ${wrong[0]} is invalid`);
  }
  const names = Object.keys(checks).filter((name) => name in json);
  const known = Object.fromEntries(names.map((name) => [name, json[name]]));
  return { ...known, counts: sumOf(json["counts"] as Partial<RecordCounts>) } as never;
}

/** Returns the key with which a backup is encrypted, if it is among these. */
export function keyFor({ encryption }: Manifest, keys: readonly BackupKey[]): BackupKey | null {
  const fits = (key: BackupKey): boolean =>
    encryption !== null && new Cipher(key, encryption.salt).keyCheck === encryption.key_check;
  return keys.find(fits) ?? null;
}

/**
 * Returns the cipher of a backup, or null if it is not encrypted. Throws unless `key` is the
 * backup's key and has signed `content`. With a key, a backup without encryption is refused:
 * anybody could have put it there.
 */
export function authenticate(
  path: string,
  content: Buffer,
  { encryption }: Manifest,
  key: BackupKey | null,
): Cipher | null {
  if (encryption === null && key === null) {
    return null;
  }
  if (key === null) {
    throw new BackupError(
      "key",
      `${path} belongs to an encrypted backup: give its key file with --key-file`,
    );
  }
  if (encryption === null) {
    throw new BackupError(
      "key",
      `${path} belongs to a backup that is not encrypted, so the key ${key.source} cannot ` +
        "prove its origin. If you trust the backup, leave out --key-file, and set FLOTILLA_BACKUP_KEY_FILE=none",
    );
  }
  const cipher = new Cipher(key, encryption.salt);
  if (cipher.keyCheck !== encryption.key_check) {
    throw new BackupError("key", `${key.source} is the wrong key for ${path}`);
  }
  const signed = content.subarray(0, -lastLinesBytes);
  const lineBytes = macLine(Buffer.alloc(0), cipher).length;
  const expected = macLine(signed.subarray(0, -lineBytes), cipher);
  if (!timingSafeEqual(signed.subarray(-lineBytes), expected)) {
    throw damaged(path, "it was changed by somebody without the key");
  }
  return cipher;
}

function parseJson(content: Buffer): Readonly<Record<string, unknown>> | null {
  try {
    return JSON.parse(content.toString().trimStart()) as Record<string, unknown> | null;
  } catch {
    return null;
  }
}

type Check = (value: unknown) => boolean;

const isCount: Check = (value) => Number.isSafeInteger(value) && (value as number) >= 0;
const isCountOrAbsent: Check = (value) => value === undefined || isCount(value);

function matches(pattern: RegExp): Check {
  return (value) => typeof value === "string" && pattern.test(value);
}

function has(properties: Readonly<Record<string, Check>>): Check {
  return (value) =>
    typeof value === "object" &&
    value !== null &&
    Object.entries(properties).every(([name, check]) => check(Reflect.get(value, name)));
}

const isHash = matches(/^[0-9a-f]{64}$/);
/** Commands print these texts, so they must not have control characters. */
const isLine = matches(/^\P{Cc}{0,256}$/u);
const isFile = has({ name: matches(dataFileName), bytes: isCount, sha256: isHash });
const isEncryption = has({
  cipher: (value) => value === cipherName,
  salt: isHash,
  key_check: isHash,
});

function listOf(check: Check): Check {
  return (value) => Array.isArray(value) && value.every(check);
}

const isLineage = has({
  ...{ stamp: isLine, branch: isCount, interval_ms: isCount, since_ms: isCount },
  fork: (value) => value === null || has({ chain: isCount, number: isCount })(value),
  continues: (value) =>
    value === undefined ||
    listOf(has({ chain: isCount, number: isCount, stamp: matches(/^/) }))(value),
  changes: (value) => value === null || isCount(value),
  after: listOf(isLine),
  bases: listOf(has({ folder: matches(/^/), id: isLine, segment: isCount, at_ms: isCount })),
  spans: listOf(
    has({ first: isCount, last: isCount, from_ms: isCount, until_ms: isCount, kind: isLine }),
  ),
  lost: listOf(isCount),
  deleted_namespaces: isCountOrAbsent,
  locks: isCountOrAbsent,
});

const checks: Readonly<Record<keyof Manifest, Check>> = {
  version: (value) => value === formatVersion || value === segmentVersion,
  backup_id: isLine,
  cluster_id: isLine,
  taken_at: (value) => isLine(value) && !Number.isNaN(Date.parse(value as string)),
  feature_level: isCount,
  revision: isCount,
  lowest_revision: isCountOrAbsent,
  restored_revision: isCountOrAbsent,
  shards: isCount,
  counts: has({
    roles: isCount,
    users: isCount,
    groups: isCount,
    keys: isCount,
    answers: isCount,
    namespaces: isCountOrAbsent,
    namespace_keys: isCountOrAbsent,
  }),
  attachments: isCountOrAbsent,
  record_bytes: isCount,
  encryption: (value) => value === null || isEncryption(value),
  files: (value) => Array.isArray(value) && value.length > 0 && value.every(isFile),
  lineage: (value) => value === undefined || isLineage(value),
};
