import { hash } from "node:crypto";
import { assert } from "../../../cluster/assert.ts";
import { type IdempotencyKey, isMet } from "../../../storage/commands/commands.ts";
import { type LargeValue, uploadIdLength } from "../../../storage/commands/large-manifest.ts";
import { Semaphore } from "../../base/runtime/semaphore.ts";
import type { Call } from "../keyspace/call.ts";
import type { Gatekeeper } from "../keyspace/gatekeeper.ts";
import type {
  DownloadRequest,
  LargeValues,
  UploadResult,
  UploadRequest,
} from "../keyspace/large-values.ts";
import { anyValueBytesMax, checkSizes, type SizeLimits } from "../keyspace/limits.ts";
import { conditionFailed } from "../keyspace/results.ts";
import { Download } from "./download.ts";
import type { TransferOptions } from "./retries.ts";
import { tooLarge, Upload } from "./upload.ts";
import { requireStored } from "../keyspace/long-keys.ts";

type SharedOptions = Omit<TransferOptions, "startedMs">;

interface TransfersOptions extends Omit<SharedOptions, "gatekeeper" | "bytesMax" | "chunkSlots"> {
  readonly sizes: SizeLimits;
  /** A name that no other process has or will have. The ids of uploads derive from it. */
  readonly origin: string;
  /** Rejects if the disks cannot take a value of this size. */
  readonly checkRoom: (bytes: number) => Promise<void>;
}

/** A smaller upload begins without asking the nodes for their free space. */
const checkedBytesMin = 2 * 1024 * 1024;

/** Checks the requests for large values, and starts their uploads and downloads. */
export class Transfers implements LargeValues {
  readonly #gatekeeper: Gatekeeper;
  readonly #options: TransfersOptions & SharedOptions;
  #ids = 0;

  constructor(gatekeeper: Gatekeeper, options: TransfersOptions) {
    this.#gatekeeper = gatekeeper;
    const chunkSlots = new Semaphore(options.limits.nodeChunksInFlight);
    this.#options = {
      ...options,
      gatekeeper,
      chunkSlots,
      bytesMax: anyValueBytesMax(options.sizes),
    };
  }

  async upload(
    request: UploadRequest,
    call: Call,
    idempotency: IdempotencyKey | null = null,
  ): Promise<UploadResult> {
    return (await this.#prepare(request, call, idempotency)).run(this.#newId, idempotency);
  }

  async stage<T>(
    request: UploadRequest,
    call: Call,
    commit: (large: LargeValue) => Promise<T>,
  ): Promise<T> {
    return (await this.#prepare(request, call, null)).stage(this.#newId, commit);
  }

  readonly #newId = (): string =>
    hash("sha256", `${this.#options.origin}/${this.#ids++}`, "hex").slice(0, uploadIdLength);

  async #prepare(
    request: UploadRequest,
    call: Call,
    idempotency: IdempotencyKey | null,
  ): Promise<Upload> {
    const { bytesMax, checkRoom } = this.#options;
    const announcedBytes = request.announcedBytes ?? 0;
    if (announcedBytes > bytesMax) {
      throw tooLarge(bytesMax);
    }
    await this.check(request.put, call, idempotency);
    if (announcedBytes >= checkedBytesMin) {
      await checkRoom(announcedBytes);
    }
    return new Upload(this.#optionsOfNew(), request, call);
  }

  async check(
    head: UploadRequest["put"],
    call: Call,
    idempotency: IdempotencyKey | null,
  ): Promise<void> {
    const gatekeeper = this.#gatekeeper;
    const put = { ...head, value: new Uint8Array(0) };
    const { sizes } = this.#options;
    await requireStored(gatekeeper, checkSizes(put, sizes), sizes, call);
    await gatekeeper.readiness.wait(call.step());
    await gatekeeper.check(put, call.step());
    // A retry must get its first answer, and a lost lock is reported before a condition.
    if (put.condition !== null && put.fence === null && idempotency === null) {
      const query = { type: "get", key: put.key } as const;
      const { value, shard } = await gatekeeper.queryStep(
        query,
        { type: "linearizable" },
        call.step(),
      );
      if (!isMet(put.condition, value.record)) {
        throw conditionFailed(value.record, shard);
      }
    }
  }

  download(request: DownloadRequest, call: Call): AsyncGenerator<Uint8Array, void> {
    const { start, end, large } = request;
    assert(start >= 0 && start <= end && end <= large.sizeBytes, "a range is outside its value");
    return new Download(this.#optionsOfNew(), request, call).pieces();
  }

  #optionsOfNew(): TransferOptions {
    return { ...this.#options, startedMs: this.#options.clock() };
  }
}
