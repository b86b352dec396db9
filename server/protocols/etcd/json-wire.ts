import { STATUS_CODES } from "node:http";
import type { Readable, Writable } from "node:stream";
import type protobuf from "protobufjs";
import type { ListForm } from "../../data/keyspace/namespace-service.ts";
import { codes, EtcdError, etcdErrors } from "./errors.ts";
import { fromJson, parseJson, toJson } from "./json-form.ts";
import { kvMessage } from "./key-answers.ts";
import { requestBytesMax, schema } from "./messages.ts";
import { jsonPieces } from "./pieces/json-pieces.ts";
import { listLimits } from "./pieces/lists.ts";
import { type MessageReader, smallBytes, type CallWire } from "./wire.ts";

const keyValue = schema.lookupType("KeyValue");

/** Lists as objects with a comma before each. */
const jsonLists: ListForm = {
  ...listLimits,
  sizeOf: () => 0,
  encode: (kvs) =>
    Buffer.from(kvs.map((kv) => `,${JSON.stringify(toJson(keyValue, kvMessage(kv)))}`).join("")),
};

/** Leaves room for base64 and for the names of the fields. */
const textBytesMax = 2 * requestBytesMax;
/** Allows the deepest transaction, in which each level has two objects and a list. */
const depthMax = 110;
/** Allows the largest transaction. Parsing many small objects takes much time and memory. */
const containersMax = 16_384;
const jsonType = "application/json";
const [quote, backslash, openBrace, closeBrace, openBracket, closeBracket] = Buffer.from('"\\{}[]');

/** A request of HTTP/1.1 or HTTP/2, and its answer. */
export interface HttpExchange {
  readonly input: Readable;
  readonly output: Writable;
  /** The value of Content-Length, or Infinity. */
  readonly bodyBytes: number;
  /** Sends the status and the headers. Returns false if the client has gone. */
  begin(status: number, contentType: string): boolean;
}

/** Reads JSON objects that follow each other, with or without white space between them. */
export class JsonMessageReader implements MessageReader {
  bufferedBytes = 0;
  readonly #type: protobuf.Type;
  readonly #bodyBytes: number;
  readonly #unread: Buffer[] = [];
  /** The beginning of the current object. The following members describe its end. */
  #read: Buffer[] = [];
  #readBytes = 0;
  #depth = 0;
  #containers = 0;
  #isInText = false;
  #isEscaped = false;

  /** `bodyBytes` is the length of the whole body, if the client has stated it. */
  constructor(type: protobuf.Type, bodyBytes = Infinity) {
    this.#type = type;
    this.#bodyBytes = bodyBytes;
  }

  get announcedBytes(): number {
    const isShort = this.bufferedBytes <= smallBytes;
    return isShort ? this.bufferedBytes : Math.min(this.#bodyBytes, textBytesMax);
  }

  push(chunk: Buffer): void {
    this.#unread.push(chunk);
    this.bufferedBytes += chunk.length;
  }

  next(): Buffer | null {
    for (let chunk = this.#unread.shift(); chunk !== undefined; chunk = this.#unread.shift()) {
      const end = this.#scan(chunk);
      if (end === -1 && this.#depth === 0) {
        this.bufferedBytes -= chunk.length;
        continue;
      }
      const part = end === -1 ? chunk : chunk.subarray(0, end);
      this.#read.push(part);
      this.#readBytes += part.length;
      if (this.#readBytes > textBytesMax) {
        throw etcdErrors.tooLarge;
      }
      if (end !== -1) {
        this.#unread.unshift(chunk.subarray(end));
        return this.#take();
      }
    }
    return null;
  }

  #take(): Buffer {
    const text = Buffer.concat(this.#read).toString();
    this.bufferedBytes -= this.#readBytes;
    this.#read = [];
    this.#readBytes = 0;
    this.#containers = 0;
    // In Node.js, the writer returns a Buffer.
    return this.#type.encode(fromJson(this.#type, parseJson(text))).finish() as Buffer;
  }

  /** Returns the offset after the end of the current object, or -1 if it is not in the chunk. */
  #scan(chunk: Buffer): number {
    for (let at = 0; at < chunk.length; at++) {
      const byte = chunk[at] ?? 0;
      if (this.#isInText) {
        this.#isInText = this.#isEscaped || byte !== quote;
        this.#isEscaped = !this.#isEscaped && byte === backslash;
      } else if (this.#depth === 0 && byte !== openBrace && byte > 32) {
        throw new EtcdError("InvalidArgument", "the body must be a JSON object");
      } else if (byte === quote) {
        this.#isInText = true;
      } else if (byte === openBrace || byte === openBracket) {
        if (++this.#depth > depthMax || ++this.#containers > containersMax) {
          throw etcdErrors.tooManyOperations;
        }
      } else if ((byte === closeBrace || byte === closeBracket) && --this.#depth === 0) {
        return at + 1;
      }
    }
    return -1;
  }
}

/** Answers a request with one JSON object, or with a line of text. */
export function answerPlainly(exchange: HttpExchange, status: number, body: object | string): void {
  const isText = typeof body === "string";
  if (exchange.begin(status, isText ? "text/plain; charset=utf-8" : jsonType)) {
    exchange.output.end(isText ? `${body}\n` : JSON.stringify(body));
  }
}

/** A call of the JSON gateway. A stream has one object on each line. */
export class JsonWire implements CallWire {
  readonly input: Readable;
  readonly output: Writable;
  readonly reader: JsonMessageReader;
  readonly absentMessage = Buffer.alloc(0);
  readonly lists = jsonLists;
  readonly #exchange: HttpExchange;
  readonly #isStream: boolean;
  #hasBegun = false;

  constructor(exchange: HttpExchange, requestType: protobuf.Type, isStream: boolean) {
    this.input = exchange.input;
    this.output = exchange.output;
    this.reader = new JsonMessageReader(requestType, exchange.bodyBytes);
    this.#exchange = exchange;
    this.#isStream = isStream;
  }

  encode(type: protobuf.Type, message: object): Buffer {
    const result = toJson(type, message);
    return Buffer.from(this.#isStream ? `${JSON.stringify({ result })}\n` : JSON.stringify(result));
  }

  pieces(type: protobuf.Type, message: object): AsyncIterable<Uint8Array> {
    return jsonPieces(type, message, toJson);
  }

  write(bytes: Uint8Array, onSent?: () => void): boolean {
    return !this.#begin(200) || this.output.write(bytes, onSent);
  }

  end(bytes: Buffer | null): void {
    if (this.#begin(200)) {
      this.output.end(bytes ?? undefined);
    }
  }

  fail({ code, message }: EtcdError): void {
    if (this.#hasBegun && !this.#isStream) {
      // The status 200 has been sent, so only a broken transfer tells the client.
      this.output.destroy(new Error(message));
      return;
    }
    const { grpc, http } = codes[code];
    const inStream = { grpc_code: grpc, http_code: http, message, http_status: STATUS_CODES[http] };
    const body = this.#isStream ? { error: inStream } : { error: message, code: grpc, message };
    if (this.#begin(http)) {
      this.output.end(`${JSON.stringify(body)}\n`);
    }
  }

  #begin(status: number): boolean {
    this.#hasBegun ||= this.#exchange.begin(status, jsonType);
    return this.#hasBegun && !this.output.destroyed;
  }
}
