import { randomName } from "./encoding.ts";
import { NotDoneError, type FlotillaError } from "./errors.ts";
import { hasOrigin, rememberDigits, respell } from "./json-spelling.ts";
import { shareClass } from "./package-copies.ts";

/**
 * A value to store. Text is stored as UTF-8, an ArrayBuffer or a view of one as its bytes, and
 * everything else as JSON. A value that JSON would change, such as a Map or NaN, is a TypeError. To
 * store a string as JSON, with quotes, use `putJson`.
 */
export type Value = string | Uint8Array | number | boolean | object | null;

/** A key. Most keys are text; a Uint8Array can contain any bytes. */
export type Key = string | Uint8Array;

/** Says what to do in place of giving several keys to a method for one. */
export const severalKeysAdvice = "for several keys, use Promise.all with a call for each, or batch";

const encoder = new TextEncoder();
// By default, a decoder drops U+FEFF from the start of a key or a value.
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const strictDecoder = new TextDecoder("utf-8", { fatal: true });

/** A value in the form in which requests contain it. */
export interface EncodedValue {
  readonly bytes: Uint8Array;
  readonly contentType: string;
}

/** Returns the bytes and the content type of a value. Later changes of it do not affect them. */
export function encodeValue(value: Value): EncodedValue {
  if (typeof value === "string") {
    return { bytes: utf8Of(value, "value"), contentType: "text/plain; charset=utf-8" };
  }
  const bytes = bytesOf(value);
  if (bytes !== null) {
    return { bytes: copyOf(bytes), contentType: "application/octet-stream" };
  }
  return { bytes: encoder.encode(stringify(value, undefined, refuseLoss)), contentType: jsonType };
}

/** The content type of JSON. */
export const jsonType = "application/json";

/**
 * Returns any value as JSON. Unlike `encodeValue`, it also refuses bytes and functions. `before` is
 * the JSON that it replaces, whose unchanged parts stay as they are written.
 */
export function jsonOf(value: unknown, before?: string): string {
  return stringify(value, before, function (name, json) {
    const isCode = typeof json === "function" || typeof json === "symbol";
    const given: unknown = Reflect.get(this as object, name);
    if (isCode || ArrayBuffer.isView(given)) {
      throw lossError(isCode ? `a ${typeof json}` : "bytes", name);
    }
    return refuseLoss.call(this, name, json);
  });
}

/** Returns the JSON that `encodeValue` stores for a value in place of the JSON `before`. */
export function jsonInPlaceOf(before: string, value: Value): string {
  return stringify(value, before, refuseLoss);
}

function stringify(value: unknown, before: string | undefined, check: typeof refuseLoss): string {
  let hasPast = before !== undefined;
  let mark = "";
  const json: unknown = JSON.stringify(value, function (this: unknown, name, each: unknown) {
    hasPast ||= hasOrigin(each);
    // JSON has these numbers, but `JSON.stringify` does not write them. A counter has no -0.
    const isZero = Object.is(each, -0) && (name !== "" || check !== refuseLoss);
    if (isZero || (hasPast && (each === Infinity || each === -Infinity))) {
      return (mark ||= randomName()) + (isZero ? "-0" : String(each).replace("Infinity", "1e999"));
    }
    return check.call(this, name, each);
  });
  if (typeof json !== "string") {
    throw new TypeError(`${typeof value} cannot be stored: it has no JSON form`);
  }
  const whole = mark === "" ? json : json.replace(new RegExp(`"${mark}(.*?)"`, "g"), "$1");
  return hasPast ? respell(whole, value, before) : whole;
}

/** Small copies share a block, because a buffer of their own would slow down a put. */
const blockBytes = 32 * 1024;
let block = new Uint8Array(0);
let blockUsed = 0;

function copyOf(bytes: Uint8Array): Uint8Array {
  if (bytes.length > blockBytes / 8) {
    return bytes.slice();
  }
  if (blockUsed + bytes.length > block.length) {
    block = new Uint8Array(blockBytes);
    blockUsed = 0;
  }
  block.set(bytes, blockUsed);
  return block.subarray(blockUsed, (blockUsed += bytes.length));
}

const adviceByLoss: Readonly<Record<string, string>> = {
  FileHandle: "pass its createReadStream({ start: 0 }) to put",
  Request: "pass its body to put",
  Response: "pass its body to put",
  Promise: "await it first",
};

/** A replacer for `JSON.stringify`, which would turn these values into `null` or `{}`. */
function refuseLoss(this: unknown, name: string, value: unknown): unknown {
  const lost = lossOf(Reflect.get(this as object, name), value, Array.isArray(this));
  if (lost !== null) {
    throw lossError(lost, name);
  }
  return value;
}

function lossError(lost: string, name: string): TypeError {
  const where = name === "" ? "" : ` in "${name}"`;
  const advice = adviceByLoss[lost.replace("a value of the type ", "")] ?? "convert it first";
  return new TypeError(`${lost}${where} cannot be stored as JSON: ${advice}`);
}

/** Names a value that has no JSON form. `json` is the value after its method `toJSON`. */
function lossOf(given: unknown, json: unknown, isInArray: boolean): string | null {
  if (typeof json === "number" || json instanceof Number) {
    return Number.isFinite(Number(json)) ? null : String(json);
  }
  if (typeof json === "bigint") {
    return "a bigint";
  }
  if (json === null) {
    return given instanceof Date ? "an invalid Date" : null;
  }
  if (typeof json !== "object") {
    // Members of an object that are undefined or methods are left out, and are no data.
    return isInArray && /undefined|function|symbol/.test(typeof json) ? typeof json : null;
  }
  const type = Object.prototype.toString.call(json).slice("[object ".length, -1);
  if (/^(Array|String|Number|Boolean)$/.test(type)) {
    return null;
  }
  // Frameworks add members to a request, and wrap it in classes of their own.
  if ("bodyUsed" in json && isFunction(Reflect.get(json, "arrayBuffer"))) {
    return `a value of the type ${"method" in json ? "Request" : "Response"}`;
  }
  const isOpaque =
    type !== "Object" &&
    (/^(Error|Promise|Blob|File)$/.test(type) || Symbol.iterator in json || !hasData(json));
  return isOpaque ? `a value of the type ${type}` : lossOfObject(json);
}

/** Names an object whose content is not in its members. */
function lossOfObject(object: object): string | null {
  const { then, next, pipe, getReader } = object as Readonly<Record<string, unknown>>;
  if (Symbol.asyncIterator in object || [pipe, getReader].some(isFunction)) {
    return "a stream";
  }
  if (isFunction(then)) {
    return "a promise";
  }
  if (Symbol.iterator in object && (isFunction(next) || !hasData(object))) {
    return "an iterator";
  }
  // An instance with methods or getters, but without data, keeps its state in private fields.
  return hasMethods(object) && !hasData(object)
    ? `a value of the type ${object.constructor?.name}`
    : null;
}

/** Returns whether JSON would have a member of an object, besides those of every EventEmitter. */
function hasData(object: object): boolean {
  return Object.keys(object).some(
    (name) => !/^_(events|maxListeners)/.test(name) && !isFunction(Reflect.get(object, name)),
  );
}

/** Returns whether an object inherits more than every object does. */
function hasMethods(object: object): boolean {
  const parent = Reflect.getPrototypeOf(object);
  if (parent === null || Reflect.getPrototypeOf(parent) === null) {
    return false;
  }
  return Reflect.ownKeys(parent).some((name) => name !== "constructor") || hasMethods(parent);
}

function isFunction(value: unknown): boolean {
  return typeof value === "function";
}

/** Returns the bytes of an ArrayBuffer or of a view of one. Returns null for any other value. */
export function bytesOf(value: unknown): Uint8Array | null {
  const isView = ArrayBuffer.isView(value);
  if (!isView && !/ArrayBuffer\]$/.test(Object.prototype.toString.call(value))) {
    return null;
  }
  try {
    if (!isView) {
      return new Uint8Array(value as ArrayBuffer);
    }
    if (value.byteLength === 0 && "at" in value) {
      // An array beyond the end of a buffer that has shrunk looks empty, but its methods throw.
      (value as Uint8Array).at(0);
    }
    return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  } catch (cause) {
    throw new TypeError("the bytes are gone: their buffer is detached or has shrunk", { cause });
  }
}

/** Returns the bytes of a key. */
export function keyBytes(key: Key): Uint8Array {
  const bytes = typeof key === "string" ? utf8Of(key, "key") : bytesOf(key);
  if (bytes === null) {
    const advice = typeof key === "object" && key !== null ? `; ${severalKeysAdvice}` : "";
    throw new TypeError(`a key must be a string or a Uint8Array, not ${typeof key}${advice}`);
  }
  return bytes;
}

/** Returns a key that the program cannot change any more. */
export function fixedKey(key: Key): Key {
  return typeof key === "string" ? key : keyBytes(key).slice();
}

/** Returns a key with a text before it. */
export function prefixedKey(prefix: string, key: Key): Key {
  return typeof key === "string"
    ? prefix + key
    : Uint8Array.from([...keyBytes(prefix), ...keyBytes(key)]);
}

function utf8Of(text: string, what: string): Uint8Array {
  if (/\p{Surrogate}/u.test(text)) {
    throw new TypeError(`the ${what} has a lone surrogate, which UTF-8 cannot represent`);
  }
  return encoder.encode(text);
}

/** Decodes UTF-8. */
export function decodeUtf8(bytes: Uint8Array): string {
  return decoder.decode(bytes);
}

/** Decodes JSON, without its byte order mark. */
function jsonTextOf(bytes: Uint8Array): string {
  try {
    return strictDecoder.decode(bytes);
  } catch (cause) {
    throw new SyntaxError("the value has bytes that are not UTF-8, so it is not JSON", { cause });
  }
}

/** The description of a value that the cluster stores in chunks. */
export interface LargeValue {
  readonly sizeBytes: number;
  /** In hexadecimal. */
  readonly sha256: string;
}

/** The fields of an `Entry`. */
export interface EntryFields {
  readonly keyBytes: Uint8Array;
  readonly value: Uint8Array;
  readonly contentType: string;
  readonly revision: string;
  readonly createRevision: string;
  readonly version: string;
  readonly expiresInMs: number | null;
  readonly ttlGroup?: Key | undefined;
  /** If this is set, the entry has no value before `settleValue`. */
  readonly large?: LargeValue | undefined;
}

/** A key with its value, as it was when a node answered. */
export class Entry {
  static {
    shareClass(this, "Entry");
  }

  /** The key as text. */
  readonly key: string;
  /** The key as bytes, for keys that are not UTF-8. */
  readonly keyBytes: Uint8Array;
  /** The value as it was stored. See also `text` and `json`. Throws `valueError` if that is set. */
  readonly value: Uint8Array;
  readonly contentType: string;
  /** Number of the last change of this key. It only grows. */
  readonly revision: string;
  /** Revision at which the key was created. */
  readonly createRevision: string;
  /** Number of changes since the key was created. */
  readonly version: string;
  /** Time until the key expires. Null if it does not expire. */
  readonly expiresInMs: number | null;
  /** The key's TTL group, as bytes if its name is not UTF-8. Only `list` gives it. */
  declare readonly ttlGroup?: Key;
  /** Set for a folder in a list with a `delimiter`. It has a key, but no value and no revision. */
  declare readonly isFolder?: true;
  /** Size and digest of the value, if it is large. */
  declare readonly large?: LargeValue;
  /**
   * The reason why the entry lacks its large value: the code `value_not_loaded` if it is above
   * `largeBytesMax`, `value_gone` if it was replaced or deleted, or the error of its download.
   */
  declare readonly valueError?: FlotillaError;

  constructor(fields: EntryFields) {
    this.key = decodeUtf8(fields.keyBytes);
    this.keyBytes = fields.keyBytes;
    this.value = fields.value;
    this.contentType = fields.contentType;
    this.revision = fields.revision;
    this.createRevision = fields.createRevision;
    this.version = fields.version;
    this.expiresInMs = fields.expiresInMs;
    if (fields.ttlGroup !== undefined) {
      this.ttlGroup = fields.ttlGroup;
    }
    if (fields.large !== undefined) {
      this.large = fields.large;
      const message = `the value of ${this.key} has ${fields.large.sizeBytes} bytes, and was not loaded: use download, or raise largeBytesMax`;
      settleValue(this, new NotDoneError({ code: "value_not_loaded", message }));
    }
  }

  /** Returns the value as text. */
  text(): string {
    return decodeUtf8(this.value);
  }

  /**
   * Parses the value as JSON. `check` can verify the type, for example `Settings.parse` of a schema
   * library. Without it, the type is only an assumption.
   */
  json<T = unknown>(check?: (value: unknown) => T): T {
    const text = jsonTextOf(this.value);
    const value: unknown = JSON.parse(text);
    rememberDigits(value, text);
    return check === undefined ? (value as T) : check(value);
  }
}

/** Gives an entry its large value, or the error that its `value` throws from now on. */
export function settleValue(entry: Entry, outcome: Uint8Array | FlotillaError): void {
  const plain = { value: outcome, enumerable: true, configurable: true };
  if (ArrayBuffer.isView(outcome)) {
    Reflect.deleteProperty(entry, "valueError");
    Object.defineProperty(entry, "value", plain);
    return;
  }
  const get = (): never => {
    throw outcome;
  };
  Object.defineProperties(entry, { valueError: plain, value: { get, enumerable: false } });
}

/** Returns the error for a value that a key no longer has. */
export function goneError(key: string, revision: string): NotDoneError {
  const message = `the value that ${key} had at revision ${revision} is gone: it has been replaced or deleted`;
  return new NotDoneError({ code: "value_gone", message });
}
