import { interruptible } from "../../base/cancellation.ts";
import { NotDoneError } from "../../base/errors.ts";
import { now } from "../../base/time.ts";
import { decodeUtf8, Entry, goneError, keyBytes, type Key } from "../../base/values.ts";
import type { Caller } from "../../connection/caller.ts";
import { failureOf, foreignPage, type FailedAttempt } from "../../connection/failed-attempt.ts";
import {
  digestOf,
  extentOf,
  rangeHeaders,
  wantsDigest,
} from "../../connection/http/large-headers.ts";
import { currentNamesOnly, entryOfAnswer, keyPath } from "../../connection/http/wire.ts";
import type { ReadOptions, TransferOptions } from "../shared/options.ts";
import { consistencyOf, consistencyQuery, isLocalRead, sessionHeaders } from "../shared/read.ts";
import { TransferAttempts, type TransferAttempt } from "./attempts.ts";

/** Options of a download. */
export interface DownloadOptions extends ReadOptions, TransferOptions {
  /**
   * Reads only the bytes from `start` up to, but without, `end`. A negative `start` asks for that
   * many bytes at the end. A part of a value cannot be checked against the SHA-256.
   */
  readonly range?: { readonly start: number; readonly end?: number };
}

/**
 * One version of a value, whose bytes arrive as the program reads them. Read them once, with
 * `for await` or from `stream()`, or call `cancel`. They are right only if that ends without error.
 */
export interface Download
  extends
    Omit<Entry, "value" | "valueError" | "large" | "ttlGroup" | "text" | "json">,
    AsyncIterable<Uint8Array>,
    AsyncDisposable {
  /** Size of the whole value. */
  readonly sizeBytes: number;
  /** SHA-256 of the whole value, in hexadecimal. Null if a proxy has removed its header. */
  readonly sha256: string | null;
  /** The part of the value that this download has. */
  readonly range: { readonly start: number; readonly end: number };
  /** Returns the bytes as a web stream. */
  stream(): ReadableStream<Uint8Array>;
  /** Closes the connection, as `await using` does. */
  cancel(): void;
}

/** An answer whose body has not been read yet. */
interface OpenAnswer {
  readonly attempt: TransferAttempt;
  readonly entry: Entry;
  readonly sha256: string | null;
  readonly sizeBytes: number;
  /** Position of the body's first byte in the value. */
  readonly start: number;
  readonly chunks: AsyncIterable<Uint8Array>;
}

/** The value that a download must deliver. Without a digest, only the revision identifies it. */
type Version = { readonly revision: string; readonly sha256: string | null };

/**
 * Begins to read the current value of a key, and resolves to null if there is none. For an entry,
 * reads the value of that entry, and rejects with `value_gone` if the key has another value now.
 */
export async function download(
  caller: Caller,
  what: Key | Entry,
  options: DownloadOptions,
): Promise<Download | null> {
  const { start, end } = checkRange(options.range);
  const reader = new DownloadReader(caller, what instanceof Entry ? what.keyBytes : what, options);
  const headers = options.range === undefined ? {} : rangeHeaders(start, end);
  const first = await (what instanceof Entry
    ? reader.openVersion({ revision: what.revision, sha256: what.large?.sha256 ?? null }, headers)
    : reader.open(headers));
  if (first === null) {
    return null;
  }
  const { sizeBytes, sha256, entry } = first;
  const range = {
    start: start < 0 ? Math.max(0, sizeBytes + start) : Math.min(start, sizeBytes),
    end: Math.min(end ?? sizeBytes, sizeBytes),
  };
  const cancel = (): void => reader.cancel();
  let chunks: AsyncGenerator<Uint8Array> | null = null;
  const take = (): AsyncGenerator<Uint8Array> => {
    if (chunks !== null) {
      throw new TypeError("a download can be read only once");
    }
    return (chunks = interruptible(reader.read(first, range), cancel));
  };
  const { key, contentType, revision, createRevision, version, expiresInMs } = entry;
  const stream = () => streamOf(take(), cancel);
  const fields = { key, contentType, revision, createRevision, version, expiresInMs };
  return {
    ...fields,
    keyBytes: entry.keyBytes,
    sizeBytes,
    sha256,
    range,
    stream,
    cancel,
    [Symbol.asyncIterator]: take,
    [Symbol.asyncDispose]: async () => cancel(),
  };
}

function checkRange(range: DownloadOptions["range"] = { start: 0 }) {
  const { start, end, ...others } = range;
  const isEndRight = end === undefined || (Number.isSafeInteger(end) && start >= 0 && end > start);
  if (!Number.isSafeInteger(start) || !isEndRight || Object.keys(others).length > 0) {
    throw new RangeError("a range has a whole number as start, and can have a larger one as end");
  }
  return { start, end };
}

function streamOf(chunks: AsyncIterator<Uint8Array>, cancel: () => void) {
  return new ReadableStream<Uint8Array>({
    async pull(controller) {
      const next = await chunks.next();
      return next.done === true ? controller.close() : controller.enqueue(next.value);
    },
    cancel,
  });
}

/** The requests of one download. After a failure, another node continues at the same byte. */
class DownloadReader {
  readonly #caller: Caller;
  readonly #key: Key;
  readonly #options: DownloadOptions;
  readonly #attempts: TransferAttempts;
  #consistency: ReadOptions["consistency"];
  #attempt: TransferAttempt | null = null;
  #isCancelled = false;

  constructor(caller: Caller, key: Key, options: DownloadOptions) {
    this.#caller = caller;
    this.#key = key;
    this.#options = options;
    this.#consistency =
      options.maxStaleness === undefined ? options.consistency : consistencyOf(options);
    this.#attempts = new TransferAttempts(caller, keyBytes(key), options);
  }

  cancel(): void {
    this.#isCancelled = true;
    this.#attempt?.end();
  }

  /** Resolves to the first successful answer, or to null if there is no such key. */
  async open(range: Readonly<Record<string, string>>): Promise<OpenAnswer | null> {
    for (let headers = range; ;) {
      this.#throwIfEnded();
      // A silent node must leave time for another one.
      const isLocal = isLocalRead({ consistency: this.#consistency ?? "linearizable" });
      const attempt = (this.#attempt = this.#attempts.begin(this.#attempts.timeoutMs / 2, isLocal));
      const outcome = await this.#send(attempt, headers).catch((error) => attempt.failureOf(error));
      if ("chunks" in outcome) {
        attempt.stopSilenceTimer();
        return outcome;
      }
      attempt.end();
      if (outcome.failure.code === "not_found") {
        return null;
      }
      // Proxies do not compress a range, so its answer has the size.
      headers = outcome.failure.status === 200 ? { ...rangeHeaders(0), ...range } : headers;
      await this.#retry(attempt, outcome);
    }
  }

  /** Like `open`, but rejects unless the key still has this value. */
  async openVersion(
    version: Version,
    range: Readonly<Record<string, string>>,
  ): Promise<OpenAnswer> {
    const opened = await this.open(range);
    const isSame =
      version.sha256 === null
        ? opened?.entry.revision === version.revision
        : opened?.sha256 === version.sha256;
    if (opened !== null && isSame) {
      return opened;
    }
    opened?.attempt.end();
    if ((this.#consistency ?? "linearizable") === "linearizable") {
      throw goneError(decodeUtf8(keyBytes(this.#key)), version.revision);
    }
    // This node may only be behind.
    this.#consistency = "linearizable";
    return this.openVersion(version, range);
  }

  /** Yields the bytes of a range. The last piece of a whole value comes only after its check. */
  async *read(first: OpenAnswer, { start, end }: Download["range"]): AsyncGenerator<Uint8Array> {
    const { sha256, sizeBytes, entry } = first;
    const isWhole = sha256 !== null && end - start === sizeBytes;
    const hash = isWhole ? this.#caller.transport.sha256() : null;
    let position = start;
    // The program may have waited before it began to read.
    this.#attempts.advanced();
    try {
      for (let opened = first; ; opened = await this.#resume(opened, position, end)) {
        for await (const piece of this.#receive(opened, position, end)) {
          hash?.update(piece);
          position += piece.length;
          if (position === end && hash !== null && hash.digest("hex") !== sha256) {
            const message = `the bytes that have arrived for ${entry.key} do not have its SHA-256 ${sha256}`;
            throw new NotDoneError({ code: "digest_mismatch", message });
          }
          this.#options.onProgress?.({ doneBytes: position - start, totalBytes: end - start });
          yield piece;
        }
        if (position === end) {
          return;
        }
      }
    } finally {
      this.#attempt?.end();
    }
  }

  async #resume({ entry, sha256 }: OpenAnswer, start: number, end: number): Promise<OpenAnswer> {
    const version = { revision: entry.revision, sha256 };
    const opened = await this.openVersion(version, rangeHeaders(start, end, entry.revision));
    if (opened.start === start || opened.entry.revision === entry.revision) {
      return opened;
    }
    // The same bytes have a new revision, for example after a `touch`.
    opened.attempt.end();
    return this.openVersion(version, rangeHeaders(start, end));
  }

  /** Yields the bytes of one answer. Ends early if another request may deliver the rest. */
  async *#receive(opened: OpenAnswer, from: number, end: number): AsyncGenerator<Uint8Array> {
    const { attempt } = opened;
    let at = opened.start;
    let error: unknown = new Error("the answer does not have all bytes that were asked for");
    try {
      attempt.startSilenceTimer();
      if (at <= from) {
        for await (const chunk of opened.chunks) {
          attempt.signal.throwIfAborted();
          // A node or a proxy may ignore the range.
          const piece = chunk.subarray(Math.max(0, from - at), Math.max(0, end - at));
          at += chunk.length;
          if (piece.length > 0) {
            attempt.stopSilenceTimer();
            yield piece;
            this.#attempts.advanced();
          }
          if (at >= end && end < opened.sizeBytes) {
            break;
          }
          attempt.startSilenceTimer();
        }
      }
    } catch (thrown) {
      error = thrown;
    }
    attempt.end();
    if (at < end || opened.start > from) {
      await this.#retry(attempt, attempt.failureOf(error));
    }
  }

  async #send(
    attempt: TransferAttempt,
    range: Readonly<Record<string, string>>,
  ): Promise<OpenAnswer | FailedAttempt> {
    const caller = this.#caller;
    const path = keyPath(this.#key, {
      ...consistencyQuery(this.#options),
      consistency: this.#consistency,
    });
    const session = sessionHeaders(caller, this.#options);
    const identity = await caller.credentials.headers(
      this.#attempts.signals,
      now() + this.#attempts.timeoutMs,
    );
    const headers = { ...currentNamesOnly, ...wantsDigest, ...session, ...range, ...identity };
    const request = { method: "GET", url: `${attempt.endpoint.url}${path}`, headers, body: null };
    const answer = await caller.transport.send({ ...request, mayTakeLong: true }, attempt.signal);
    // A short answer can be complete, and still hold its connection until it is read.
    attempt.signal.addEventListener("abort", () => answer.cancel());
    const header = (name: string): string | null => answer.header(name);
    caller.recordAnswer(attempt.endpoint, { key: keyBytes(this.#key), kind: "read" }, answer);
    if (answer.status >= 300) {
      const failed = failureOf(attempt.endpoint.url, answer, await answer.bytes());
      return caller.credentials.retryIfRenewed(failed, identity, [attempt.signal]);
    }
    const page = foreignPage(attempt.endpoint.url, answer, true);
    if (page !== null) {
      return page;
    }
    const extent = extentOf(header);
    if (extent === null) {
      const message = "the answer does not tell the size of the value";
      const failure = { code: "bad_answer", message, status: answer.status };
      return { applied: "no", isRetryable: !("range" in range), retryAfterMs: 0, failure };
    }
    const entry = entryOfAnswer(this.#key, new Uint8Array(), header);
    return { attempt, entry, sha256: digestOf(header), ...extent, chunks: answer.chunks() };
  }

  /** Resolves when the next request may begin. Rejects if the download gives up. */
  async #retry(attempt: TransferAttempt, failed: FailedAttempt): Promise<void> {
    this.#throwIfEnded();
    if (!(await this.#attempts.failed(attempt, failed))) {
      throw new NotDoneError(this.#attempts.failure);
    }
  }

  #throwIfEnded(): void {
    this.#attempts.throwIfEnded();
    if (this.#isCancelled) {
      throw new NotDoneError({ code: "aborted", message: "the download was cancelled" });
    }
  }
}
