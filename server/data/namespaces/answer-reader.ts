import type { AnswerTo, NamespaceQuery } from "../../../storage/namespace/messages.ts";
import type { KeyValue } from "../../../storage/namespace/requests.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { RequestContext } from "../../base/api/service.ts";
import type { Call, WaitingPart } from "../keyspace/call.ts";
import type { ListForm, ListKind, LongList } from "../keyspace/namespace-service.ts";
import type { RequiredState, NamespaceShard } from "./namespace-shard.ts";

/** The request whose answer is being read. */
export interface ReadingOptions {
  readonly shard: NamespaceShard;
  readonly call: Call;
  readonly context: RequestContext;
  /** Null if the caller needs each list whole. */
  readonly form: ListForm | null;
  readonly clock: () => number;
  /** Returns the context with the client's present rights. Throws if they do not suffice. */
  readonly admit: (context: RequestContext) => RequestContext;
  /** Returns the error for the client when a list fails after its answer has begun. */
  readonly explain: (error: unknown) => unknown;
}

/** Keys that can be read more than once, with the same result. */
export interface RereadablePages {
  /** Size of all that has been read. The keys may be views of it. */
  readonly readBytes: number;
  pages(): AsyncIterable<readonly KeyValue[]>;
}

const MiB = 1024 * 1024;
/** A response up to this size needs no memory beyond what every request reserves. */
const freeBytes = 8 * 1024;
/** Memory for one page and its encoded form. */
const pageBytes = 3 * MiB;
const sortBytesMax = 16 * MiB;
/** Memory for a sort that the memory of a page covers. */
const sortBytesMin = MiB / 4;

/** Aborts a read that must wait for memory, so that it holds no page while it waits. */
class MustWaitForMemory extends Error {
  readonly room: Promise<void>;

  constructor(room: Promise<void>) {
    super("the answer waits for memory");
    this.room = room;
  }
}

/**
 * Reads the pages of one response within the client's memory budget. Lists that fit stay in memory.
 * Larger ones are read twice: first to measure their size, and again to stream them.
 */
export class AnswerPageReader {
  readonly #options: ReadingOptions;
  #context: RequestContext;
  #hasAsked = false;
  #working: WaitingPart | null = null;
  #workingBytes = 0;
  #keeping: WaitingPart | null = null;
  #keptBytes = 0;
  #plainBytes = 0;
  #kept: Map<RereadablePages, Uint8Array[]> | null = null;
  /** Whether long lists are only measured now, and read again when they are sent. */
  #readsTwice = false;
  /** Whether the first pass has ended. The second cannot be restarted to wait for memory. */
  #isMeasured = false;

  constructor(options: ReadingOptions) {
    this.#options = options;
    this.#context = options.context;
  }

  /** Resolves to the result of `read`, which runs again if it had to wait for memory. */
  async run<T>(read: () => Promise<T>): Promise<T> {
    for (;;) {
      try {
        const result = await read();
        this.#isMeasured = true;
        if (!this.#readsTwice) {
          this.#working?.release();
        }
        return result;
      } catch (error) {
        this.#keeping?.release();
        [this.#kept, this.#keptBytes, this.#plainBytes, this.#readsTwice] = [null, 0, 0, false];
        if (!(error instanceof MustWaitForMemory)) {
          this.#working?.release();
          throw error;
        }
        await error.room;
      }
    }
  }

  /** Each query gets a fresh timeout, so a long response fails only if it stops making progress. */
  ask<Type extends NamespaceQuery["type"]>(
    query: NamespaceQuery & { readonly type: Type },
    freshness: RequiredState,
  ): Promise<AnswerTo<Type>> {
    const { shard, call, clock } = this.#options;
    if (this.#hasAsked) {
      this.#context = { ...this.#context, deadlineMs: clock() + call.timeoutMs };
    }
    this.#hasAsked = true;
    return shard.ask<Type>(query, freshness, this.#context);
  }

  /** Yields between queries and reserves memory. Throws if the client is gone or unauthorized. */
  async pause(bytes = pageBytes): Promise<void> {
    const { shard, call, admit } = this.#options;
    this.#reserve(bytes);
    await (call.nextSlice() ?? shard.pause());
    if (!call.isOpen) {
      throw new ServiceError("request_timeout", "the client has left before its range was read");
    }
    this.#context = admit(this.#context);
  }

  /** Reserves the memory for a large sort, and returns its size. The second pass gets no more. */
  reserveSort(): number {
    if (this.#isMeasured) {
      return Math.max(sortBytesMin, this.#workingBytes - pageBytes);
    }
    const bytes = Math.min(sortBytesMax, Math.floor(this.#options.call.largestBytes / 4));
    this.#reserve(pageBytes + bytes);
    return bytes;
  }

  /** Reads a list to its end. */
  async list(source: RereadablePages, kind: ListKind): Promise<readonly KeyValue[] | LongList> {
    const { form } = this.#options;
    let plain: KeyValue[] | null = [];
    let [bytes, counted] = [0, 0];
    for await (const page of source.pages()) {
      if (plain !== null && this.#staysPlain(source.readBytes - counted)) {
        plain.push(...page);
        counted = source.readBytes;
      } else if (form !== null && page.length > 0) {
        const kvs = plain === null ? page : [...plain, ...page];
        bytes += this.#readsTwice
          ? form.sizeOf(kvs)
          : this.#keep(source, form.encode(kvs, kind), form);
        plain = null;
      }
    }
    return plain ?? { bytes, pieces: () => this.#pieces(source, kind) };
  }

  #staysPlain(bytes: number): boolean {
    const { form, context } = this.#options;
    this.#plainBytes += bytes;
    if (form !== null) {
      const isSmall = this.#plainBytes <= form.plainBytesMax;
      return isSmall && (this.#plainBytes <= freeBytes || this.#holdSpare(bytes));
    }
    const refusal = this.#plainBytes > freeBytes ? context.hold(bytes) : null;
    if (refusal !== null) {
      throw refusal;
    }
    return true;
  }

  /** Keeps a piece in memory, or drops all pieces if it does not fit. Returns its size. */
  #keep(source: RereadablePages, piece: Uint8Array, { keptBytesMax }: ListForm): number {
    this.#keptBytes += piece.length;
    if (this.#keptBytes <= keptBytesMax && this.#holdSpare(piece.length)) {
      this.#kept ??= new Map();
      const pieces = this.#kept.get(source) ?? [];
      pieces.push(piece);
      this.#kept.set(source, pieces);
    } else {
      this.#keeping?.release();
      [this.#kept, this.#readsTwice] = [null, true];
      this.#reserve(pageBytes);
    }
    return piece.length;
  }

  #holdSpare(bytes: number): boolean {
    const { call } = this.#options;
    return bytes <= call.spareBytes && (this.#keeping ??= call.part()).hold(bytes) === null;
  }

  #reserve(bytes: number): void {
    if (bytes > this.#workingBytes) {
      this.#working ??= this.#options.call.part();
      this.#working.release();
      this.#workingBytes = bytes;
      // The wait ends with the call. The answers ahead of it end if their clients do not read.
      const room = this.#working.wait(bytes, Infinity);
      if (room !== null) {
        throw new MustWaitForMemory(room);
      }
    }
  }

  async *#pieces(source: RereadablePages, kind: ListKind): AsyncGenerator<Uint8Array> {
    const { form, admit, explain } = this.#options;
    try {
      if (!this.#readsTwice || form === null) {
        for (const piece of this.#kept?.get(source) ?? []) {
          this.#context = admit(this.#context);
          yield piece;
        }
        return;
      }
      for await (const page of source.pages()) {
        if (page.length > 0) {
          yield form.encode(page, kind);
        }
      }
    } catch (error) {
      throw explain(error);
    }
  }
}
