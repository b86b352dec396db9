import { getSystemErrorMap } from "node:util";

/**
 * Reason why a backup cannot be written or read.
 *
 * - `missing`: the target has no backup, or lacks the file that was asked for.
 * - `exists`: the target already has a backup.
 * - `damaged`: a file is changed, truncated or lost.
 * - `foreign`: the files are not a backup of Flotilla.
 * - `newer`: a later release wrote the backup.
 * - `key`: the key is wrong, missing or unusable.
 * - `target`: the target is misspelled, full or unreachable, or denies access.
 * - `unknown`: the target may or may not have stored the manifest.
 */
export type BackupErrorCode =
  | "missing"
  | "exists"
  | "damaged"
  | "foreign"
  | "newer"
  | "key"
  | "target"
  | "unknown";

/** The errors of S3 with the status 403 that concern all files. */
const credentialErrors = ["InvalidAccessKeyId", "SignatureDoesNotMatch", "RequestTimeTooSkewed"];
/** Cloudflare R2 (409) and the Versity gateway (400) refuse a locked object with these errors. */
const lockErrors = ["ObjectLockedByBucketPolicy", "InvalidRequest"];

/** A failure of a backup's files. The message names the file and the cause. */
export class BackupError extends Error {
  override readonly name = "BackupError";
  readonly code: BackupErrorCode;
  /** The file or folder, if a local file system has failed. */
  readonly path: string | undefined;

  constructor(code: BackupErrorCode, message: string, cause?: unknown, path?: string) {
    super(message, cause === undefined ? {} : { cause });
    this.code = code;
    this.path = path;
  }
}

/** Thrown if the point or history that a user has named is not in the target, or is ambiguous. */
export class ArchiveRefusal extends Error {
  override readonly name = "ArchiveRefusal";
  /** `early`: the time lies after the end of a chain, which may still reach it. */
  readonly kind: "absent" | "early" | "ambiguous";

  constructor(kind: ArchiveRefusal["kind"], message: string) {
    super(message);
    this.kind = kind;
  }
}

/** Returns the error for a time that matches no single state. It suggests segments instead. */
export function ambiguousTime(why: string, segments: readonly string[]): ArchiveRefusal {
  const ask = `${why}. These are the nearest certain states, oldest first:`;
  return new ArchiveRefusal("ambiguous", [ask, ...segments.map((id) => `  --at ${id}`)].join("\n"));
}

/** Returns whether an error is a `BackupError` with this code. */
export function hasCode(error: unknown, code: BackupErrorCode): error is BackupError {
  return error instanceof BackupError && error.code === code;
}

/** The properties of an error of the system or of the S3 library that tell its kind. */
interface Cause {
  readonly name?: string;
  readonly code?: string;
  readonly $metadata?: { readonly httpStatusCode?: number };
}

/** Returns whether a file cannot be read because of its storage class. */
export function isArchived(error: unknown): boolean {
  return hasCode(error, "target") && (error.cause as Cause | null)?.name === "InvalidObjectState";
}

/**
 * Returns whether a target has answered, but has refused a file. Unlike in an outage, other files
 * may work. The file may be intact, so only work that provably does not need it may go on.
 */
export function isRefusedFile(error: unknown): error is BackupError {
  const cause: Cause = (hasCode(error, "target") && error.cause) || {};
  const { name = "", code = "", $metadata: { httpStatusCode: status = 0 } = {} } = cause;
  return (
    ["EACCES", "EPERM", "EIO"].includes(code) ||
    name.startsWith("KMS.") ||
    lockErrors.includes(name) ||
    ([403, 500].includes(status) && !credentialErrors.includes(name))
  );
}

/** For `catch`: returns an error that `isRefusedFile` accepts, and throws any other. */
export function refusedFileOrThrow(error: unknown): BackupError {
  if (!isRefusedFile(error)) {
    throw error;
  }
  return error;
}

/** Returns the error for a file whose content is wrong. */
export function damaged(path: string, why: string): BackupError {
  return new BackupError("damaged", `${path} is damaged: ${why}`);
}

/** Returns the cause of an error in words, such as "no space left on device". */
export function causeOf(error: unknown): string {
  const { errno = 0, message = String(error), code = "" } = error as NodeJS.ErrnoException;
  return getSystemErrorMap().get(errno)?.[1] ?? (message || code);
}
