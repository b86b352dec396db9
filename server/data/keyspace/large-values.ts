import type { IdempotencyKey, PutCommand } from "../../../storage/commands/commands.ts";
import type { LargeValue } from "../../../storage/commands/large-manifest.ts";
import type { Call } from "./call.ts";
import type { CommandAnswer } from "./results.ts";

/** A put whose value arrives piece by piece. */
export interface UploadRequest {
  readonly put: Omit<PutCommand, "value" | "large">;
  /** The value. It is read only as fast as it is stored. An error of it ends the upload. */
  readonly body: AsyncIterable<Uint8Array>;
  /** The size that the client has announced, or null. */
  readonly announcedBytes: number | null;
  /** Returns the SHA-256 that the value must have, or null. Called after the end of the body. */
  readonly expectedSha256: () => Uint8Array | null;
}

/** The answer to an upload. */
export type UploadResult = CommandAnswer<"put"> & Pick<LargeValue, "sizeBytes" | "sha256">;

/** The bytes `start <= position < end` of one version of a large value. */
export interface DownloadRequest {
  readonly key: Uint8Array;
  /** The manifest from a record of the key. */
  readonly large: LargeValue;
  readonly start: number;
  readonly end: number;
}

/**
 * Stores and reads values that are too large for one command; see large/README.md. The methods
 * throw a `ServiceError`. They count their memory in the call, whose timeout applies to each step.
 */
export interface LargeValues {
  /**
   * Stores a value, which appears atomically. Size, rights, disk space and a condition that fails
   * already are refused before the body is read.
   *
   * @param idempotency its fingerprint covers the request without the body
   */
  upload(
    request: UploadRequest,
    call: Call,
    idempotency?: IdempotencyKey | null,
  ): Promise<UploadResult>;
  /**
   * Stores the chunks of a value. While `commit` runs, they can be downloaded, and a put of the key
   * with the manifest makes the value appear. Without such a put, the chunks are deleted.
   */
  stage<T>(
    request: UploadRequest,
    call: Call,
    commit: (large: LargeValue) => Promise<T>,
  ): Promise<T>;
  /** Throws if a put of any size would be refused for its key, its rights or its condition. */
  check(put: UploadRequest["put"], call: Call, idempotency: IdempotencyKey | null): Promise<void>;
  /**
   * Yields a range of the version that a record names, also if the key changes meanwhile. Each step
   * can throw, so a protocol waits for the first piece before it begins its answer.
   */
  download(request: DownloadRequest, call: Call): AsyncGenerator<Uint8Array, void>;
}
