/**
 * The format of combined requests and their answers. Each part is a line of JSON, its head. If the
 * head has `body_bytes`, that many bytes and a line feed follow.
 */
import { decodeUtf8 } from "../../base/values.ts";
import { documentOf, headerNames, type Document } from "../http/wire.ts";

/** The route of combined requests. */
export const combinedPath = "/v1/combined";
/** Content type of combined requests and answers. */
export const combinedType = "application/vnd.flotilla.combined";

/** Maximum size of the head of a part. A node takes 8 KiB. */
const headBytesMax = 4 * 1024;
/** Maximum size of the body of a part. Larger values gain little, and would delay other calls. */
const bodyBytesMax = 16 * 1024;
/** Maximum size of the body of an answer. It is more than any node sends for one key. */
const answerBytesMax = 2 ** 30;
const answerHeadBytesMax = 64 * 1024;
const lineFeed = 0x0a;
const encoder = new TextEncoder();

/** A request without the address of a node and without a token. */
export interface PlainRequest {
  readonly method: string;
  readonly path: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array | null;
}

/** A complete answer. */
export interface WholeAnswer {
  readonly status: number;
  readonly body: Uint8Array;
  /** Returns a header by its name in lower case. */
  header(name: string): string | null;
}

/** A request as a part of a combined request. The head is ASCII. */
export interface Frame {
  readonly head: string;
  readonly body: Uint8Array | null;
  /** Size of the whole part. */
  readonly bytes: number;
}

/**
 * Returns a request as a part, or null if it must travel alone. A node recognises the retry of a
 * write only if its path and headers are the same. So a part may contain only text that HTTP
 * libraries send unchanged: they escape `'` in a query, and trim or refuse some headers.
 */
export function frameOf({ method, path, headers, body: given }: PlainRequest): Frame | null {
  const body = given === null || given.length === 0 ? null : given;
  if (!/^[\w.~:@/?=&%!*()-]+$/.test(path) || (body?.length ?? 0) > bodyBytesMax) {
    return null;
  }
  for (const name in headers) {
    const value: unknown = headers[name];
    if (typeof value !== "string" || !/^(?! )[\x20-\x7e]*[\x21-\x7e]$/.test(value)) {
      return null;
    }
  }
  const length = body?.length ?? 0;
  const head = `{"method":"${method}","path":"${path}","headers":${JSON.stringify(headers)},"body_bytes":${length}}\n`;
  const bytes = head.length + (body === null ? 0 : length + 1);
  return head.length > headBytesMax ? null : { head, body, bytes };
}

/** Returns the body of a combined request. */
export function joinFrames(frames: readonly Frame[]): Uint8Array {
  const joined = new Uint8Array(frames.reduce((sum, { bytes }) => sum + bytes, 0));
  let at = 0;
  for (const { head, body, bytes } of frames) {
    encoder.encodeInto(head, joined.subarray(at, at + head.length));
    if (body !== null) {
      joined.set(body, at + head.length);
      joined[at + bytes - 1] = lineFeed;
    }
    at += bytes;
  }
  return joined;
}

/** Returns whether an answer is a stream of answers to parts. */
export function isCombined(answer: Pick<WholeAnswer, "status" | "header">): boolean {
  const type = answer.header(headerNames.contentType) ?? "";
  return answer.status === 200 && type.startsWith(combinedType);
}

/** The answer to one part. */
export class PartAnswer implements WholeAnswer {
  /** Position of the part in its request. */
  readonly part: number;
  readonly status: number;
  /** Has memory of its own, so a value that a program keeps does not keep its neighbours. */
  readonly body: Uint8Array;
  readonly #headers: Document;

  constructor(line: string) {
    const { part, status, headers, body_bytes: bytes } = documentOf(JSON.parse(line));
    if (!isCount(part) || !isCount(status) || !isCount(bytes) || bytes > answerBytesMax) {
      throw new TypeError("the head of a combined answer is malformed");
    }
    this.part = part;
    this.status = status;
    this.body = new Uint8Array(bytes);
    this.#headers = documentOf(headers);
  }

  header(name: string): string | null {
    const value = this.#headers[name];
    return typeof value === "string" ? value : null;
  }
}

function isCount(value: unknown): value is number {
  return Number.isSafeInteger(value) && Number(value) >= 0;
}

/** Reads the answers to parts from chunks that may end anywhere. */
export class AnswerReader {
  readonly #onAnswer: (answer: PartAnswer) => void;
  /** The beginning of a head whose end has not arrived. */
  #line: Uint8Array | null = null;
  /** The answer whose body is arriving. */
  #answer: PartAnswer | null = null;
  #filled = 0;

  constructor(onAnswer: (answer: PartAnswer) => void) {
    this.#onAnswer = onAnswer;
  }

  /** Calls `onAnswer` for each answer that `chunk` completes. Throws if the bytes are malformed. */
  add(chunk: Uint8Array): void {
    for (let at = 0; at < chunk.length;) {
      const answer = this.#answer;
      at = answer === null ? this.#readHead(chunk, at) : this.#readBody(answer, chunk, at);
    }
  }

  #readHead(chunk: Uint8Array, at: number): number {
    const end = chunk.indexOf(lineFeed, at);
    const piece = chunk.subarray(at, end < 0 ? chunk.length : end);
    const line = this.#line === null ? piece : Uint8Array.from([...this.#line, ...piece]);
    if (line.length > answerHeadBytesMax) {
      throw new TypeError("the head of a combined answer is too long");
    }
    this.#line = end < 0 ? line : null;
    if (end < 0) {
      return chunk.length;
    }
    const answer = new PartAnswer(decodeUtf8(line));
    if (answer.body.length === 0) {
      this.#onAnswer(answer);
    } else {
      this.#answer = answer;
      this.#filled = 0;
    }
    return end + 1;
  }

  #readBody(answer: PartAnswer, chunk: Uint8Array, at: number): number {
    const end = Math.min(chunk.length, at + answer.body.length - this.#filled);
    answer.body.set(chunk.subarray(at, end), this.#filled);
    this.#filled += end - at;
    if (end === chunk.length) {
      return end;
    }
    if (chunk[end] !== lineFeed) {
      throw new TypeError("a body in a combined answer has the wrong length");
    }
    this.#answer = null;
    this.#onAnswer(answer);
    return end + 1;
  }
}
