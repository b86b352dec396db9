import { createHash } from "node:crypto";
import {
  AbortMultipartUploadCommand,
  CompleteMultipartUploadCommand,
  CreateMultipartUploadCommand,
  DeleteObjectCommand,
  GetObjectCommand,
  HeadObjectCommand,
  ListObjectsV2Command,
  PutObjectCommand,
  UploadPartCommand,
  type CompletedPart,
  type S3Client,
} from "@aws-sdk/client-s3";
import { BackupError } from "./backup-error.ts";
import { inPieces } from "./chunk-queue.ts";
import { s3CauseOf, type S3Failure } from "./s3-client.ts";
import {
  type FilePart,
  pathOf,
  type TargetListing,
  type Target,
  unfitForChains,
} from "./target.ts";

/** Size of the parts of an upload. One part is sent while the next one is collected. */
const partBytes = 8 * 1024 * 1024;
/** Number of names in one answer of Amazon to a request for a list. */
const pageNames = 1000;
/** Number of times that a download continues without receiving anything. */
const resumesMax = 3;
/** Time limit for cancelling an upload, which often follows an outage. */
const cancelMs = 5000;
/** The statuses with which servers refuse a header that they do not support. */
const unsupported = [400, 405, 501];

/** The objects of a bucket whose keys begin with a path. */
export class S3Target implements Target {
  readonly name: string;
  readonly #client: S3Client;
  readonly #bucket: string;
  /** Empty, or ends with a slash. */
  readonly #prefix: string;

  constructor(client: S3Client, bucket: string, prefix: string) {
    this.name = `s3://${bucket}/${prefix}`.slice(0, -1);
    this.#client = client;
    this.#bucket = bucket;
    this.#prefix = prefix;
  }

  below(folder: string): Target {
    return new S3Target(this.#client, this.#bucket, `${this.#prefix}${folder}/`);
  }

  above(): Target | null {
    const prefix = this.#prefix.replace(/[^/]+\/$/, "");
    return this.#prefix === "" ? null : new S3Target(this.#client, this.#bucket, prefix);
  }

  async list(signal?: AbortSignal, after?: string): Promise<TargetListing | null> {
    const unfit = after === undefined ? null : unfitForChains(this.name);
    if (unfit !== null) {
      throw new BackupError("target", `${this.name} ${unfit}`);
    }
    const [files, folders] = [new Set<string>(), new Set<string>()];
    const where = { Bucket: this.#bucket, Prefix: this.#prefix, Delimiter: "/" };
    const start = this.#prefix.length;
    const from = after === undefined ? {} : { StartAfter: `${this.#prefix}${after}` };
    // Some servers have smaller pages, or begin at the first name anyway.
    const isFull = (): boolean =>
      after !== undefined && [...folders].filter((name) => name > after).length >= pageNames;
    let token: string | undefined;
    do {
      const page = await this.#client
        .send(
          new ListObjectsV2Command({ ...where, ...(token ? { ContinuationToken: token } : from) }),
          sendOptions(signal),
        )
        .catch(fail(this.name, "read", signal));
      page.Contents?.forEach(({ Key = "" }) => files.add(Key.slice(start)));
      page.CommonPrefixes?.forEach(({ Prefix = "" }) => folders.add(Prefix.slice(start, -1)));
      token = page.IsTruncated === true ? page.NextContinuationToken : undefined;
    } while (token !== undefined && !isFull());
    const listing = { files: [...files], folders: [...folders], ...(token && { isCut: true }) };
    return files.size + folders.size === 0 ? null : listing;
  }

  /** Continues a download whose connection breaks, as it does when the reader pauses for long. */
  async *read(file: string, signal?: AbortSignal, part?: FilePart): AsyncGenerator<Uint8Array> {
    const failed = fail(pathOf(this, file), "read", signal);
    let offset = part?.start ?? 0;
    for (let resumes = 0; ; resumes++) {
      const range =
        offset === 0 && !part ? {} : { Range: `bytes=${offset}-${part ? part.end - 1 : ""}` };
      const { Body, ContentLength = Infinity } = await this.#client
        .send(new GetObjectCommand({ ...this.#object(file), ...range }), sendOptions(signal))
        .catch(failed);
      const end = offset + ContentLength;
      try {
        for await (const chunk of Body as AsyncIterable<Uint8Array>) {
          offset += chunk.length;
          resumes = 0;
          yield chunk;
        }
        return;
      } catch (error) {
        if (offset === end) {
          return;
        }
        if (resumes === resumesMax || signal?.aborted === true) {
          failed(error);
        }
      }
    }
  }

  async sizeOf(file: string, signal?: AbortSignal): Promise<number> {
    const { ContentLength = 0 } = await this.#client
      .send(new HeadObjectCommand(this.#object(file)), sendOptions(signal))
      .catch(fail(pathOf(this, file), "read", signal));
    return ContentLength;
  }

  async write(
    file: string,
    chunks: AsyncIterable<Uint8Array>,
    signal?: AbortSignal,
  ): Promise<void> {
    const failed = fail(pathOf(this, file), "written", signal);
    const pieces = inPieces(chunks, partBytes);
    try {
      const next = await pieces.next();
      const first = next.done === true ? Buffer.alloc(0) : next.value;
      if (first.length < partBytes) {
        const put = new PutObjectCommand({ ...this.#object(file), ...bodyOf(first) });
        await this.#client.send(put, sendOptions(signal)).catch(failed);
      } else {
        await this.#upload(file, first, pieces, signal);
      }
    } finally {
      await pieces.return(undefined);
    }
  }

  async publish(file: string, content: Uint8Array): Promise<boolean> {
    if (await this.#putOnce(file, content, { IfNoneMatch: "*" })) {
      return true;
    }
    // The server has no conditional puts. Checking before and after leaves only a short race.
    const path = pathOf(this, file);
    const isTaken = (await this.list())?.files.includes(file) === true;
    if (!isTaken) {
      await this.#putOnce(file, content, null);
    }
    const isOwn = await this.#holds(file, content);
    if (isOwn === false || (isTaken && isOwn === null)) {
      throw new BackupError("exists", `${path} exists`);
    }
    return false;
  }

  async replace(file: string, content: Uint8Array, signal?: AbortSignal): Promise<void> {
    await this.#client
      .send(
        new PutObjectCommand({ ...this.#object(file), ...bodyOf(content) }),
        sendOptions(signal),
      )
      .catch(fail(pathOf(this, file), "written", signal));
  }

  async remove(file: string, signal?: AbortSignal): Promise<void> {
    try {
      await this.#client.send(new DeleteObjectCommand(this.#object(file)), sendOptions(signal));
    } catch (error) {
      // Amazon confirms the deletion of a missing object, but Google Cloud Storage does not.
      if (!isMissing(error)) {
        fail(pathOf(this, file), "deleted", signal)(error);
      }
    }
  }

  /** Does nothing, because a path exists only through its objects. */
  prune(): Promise<void> {
    return Promise.resolve();
  }

  #object(file: string): { readonly Bucket: string; readonly Key: string } {
    return { Bucket: this.#bucket, Key: `${this.#prefix}${file}` };
  }

  /** Stores a small object. Returns false if the server refuses the condition as unknown. */
  async #putOnce(
    file: string,
    content: Uint8Array,
    condition: { readonly IfNoneMatch: string } | null,
  ): Promise<boolean> {
    const path = pathOf(this, file);
    const put = { ...this.#object(file), ...bodyOf(content), ...condition };
    try {
      await this.#client.send(new PutObjectCommand(put));
    } catch (error) {
      const { httpStatusCode: status = 500, attempts = 1 } = (error as S3Failure).$metadata ?? {};
      if (condition !== null && unsupported.includes(status)) {
        return false;
      }
      const isRefused = (status < 500 || status === 501) && attempts === 1;
      if (isRefused && status !== 409 && status !== 412) {
        fail(path, "written")(error);
      }
      // An attempt whose answer was lost may have stored the object.
      const isOwn = await this.#holds(file, content);
      if (isOwn === false || (isOwn === null && isRefused)) {
        throw new BackupError("exists", `${path} exists`, error);
      }
      if (isOwn === null) {
        const message = `${path} may have been written: ${s3CauseOf(error)}`;
        throw new BackupError("unknown", message, error);
      }
    }
    return true;
  }

  /** Returns whether a file has this content, or null if it is missing or cannot be read. */
  async #holds(file: string, content: Uint8Array): Promise<boolean | null> {
    let offset = 0;
    try {
      for await (const chunk of this.read(file)) {
        if (Buffer.compare(chunk, content.subarray(offset, (offset += chunk.length))) !== 0) {
          return false;
        }
      }
    } catch {
      return null;
    }
    return offset === content.length;
  }

  /** Stores an object in several parts. It becomes visible only with its last request. */
  async #upload(
    file: string,
    first: Buffer,
    rest: AsyncIterable<Buffer>,
    signal?: AbortSignal,
  ): Promise<void> {
    const client = this.#client;
    const failed = fail(pathOf(this, file), "written", signal);
    const { UploadId } = await client
      .send(new CreateMultipartUploadCommand(this.#object(file)), sendOptions(signal))
      .catch(failed);
    const upload = { ...this.#object(file), UploadId };
    const parts: CompletedPart[] = [];
    const send = (piece: Buffer): Promise<unknown> => {
      const PartNumber = parts.length + 1;
      const sent = client
        .send(
          new UploadPartCommand({ ...upload, PartNumber, ...bodyOf(piece) }),
          sendOptions(signal),
        )
        .then(({ ETag }) => parts.push({ PartNumber, ETag }), failed);
      // A failure is thrown when the next part is ready.
      sent.catch(() => {});
      return sent;
    };
    let sending = send(first);
    try {
      for await (const piece of rest) {
        await sending;
        sending = send(piece);
      }
      await sending;
      const complete = { ...upload, MultipartUpload: { Parts: parts } };
      await client
        .send(new CompleteMultipartUploadCommand(complete), sendOptions(signal))
        .catch(async (error: unknown) => {
          // An attempt whose answer was lost may have stored the object, whose name is unique.
          const head = new HeadObjectCommand(this.#object(file));
          await client.send(head, sendOptions(signal)).catch(() => failed(error));
        });
    } catch (error) {
      await sending.catch(() => {});
      // If this fails too, the parts stay invisible until a lifecycle rule deletes them.
      await client
        .send(new AbortMultipartUploadCommand(upload), sendOptions(AbortSignal.timeout(cancelMs)))
        .catch(() => {});
      throw error;
    }
  }
}

function bodyOf(Body: Uint8Array): { readonly Body: Uint8Array; readonly ContentMD5: string } {
  return { Body, ContentMD5: createHash("md5").update(Body).digest("base64") };
}

function sendOptions(signal: AbortSignal | undefined): { readonly abortSignal?: AbortSignal } {
  return signal === undefined ? {} : { abortSignal: signal };
}

/** Checks the status, because an answer without a body has no error name. */
function isMissing(error: unknown): boolean {
  const { name, $metadata } = error as S3Failure;
  return $metadata?.httpStatusCode === 404 && name !== "NoSuchBucket";
}

/** Returns a function that throws an error of the library as a `BackupError`. */
function fail(
  path: string,
  action: "read" | "written" | "deleted",
  signal?: AbortSignal,
): (error: unknown) => never {
  return (error) => {
    signal?.throwIfAborted();
    const code = action === "read" && isMissing(error) ? "missing" : "target";
    throw new BackupError(code, `${path} cannot be ${action}: ${s3CauseOf(error)}`, error);
  };
}
