import { NotDoneError } from "../../base/errors.ts";
import type { Operation } from "../../base/operations.ts";
import { decodeUtf8, encodeValue, Entry, keyBytes } from "../../base/values.ts";
import { operationJson, text, valueOf, type Document } from "../../connection/http/wire.ts";

/** An operation that changes a key. */
export type WriteOperation = Exclude<Operation, { op: "get" }>;

/** A write that waits for the commit. Later changes of its arguments do not affect it. */
export interface BufferedWrite {
  readonly op: WriteOperation["op"];
  readonly json: Document;
  /** The content type that the key gets if this write creates or replaces it. */
  readonly contentType: string;
}

/** Encodes a write. Throws a TypeError if its key or its value cannot be stored. */
export function bufferedWriteOf(write: WriteOperation): BufferedWrite {
  const json = operationJson(write);
  const implied = write.op === "append" ? encodeValue(write.value).contentType : "text/plain";
  return { op: write.op, json, contentType: text(json["content_type"] ?? implied) };
}

/** Returns whether the key after this write is independent of the key before it. */
export function replaces({ op }: BufferedWrite): boolean {
  return op === "put" || op === "delete";
}

/** Returns the entry as the commit will leave it, without the properties that the commit sets. */
export function entryAfter(
  key: Uint8Array,
  before: Entry | null,
  pending: BufferedWrite,
): Entry | null {
  if (pending.op === "delete" || (pending.op === "touch" && before === null)) {
    return null;
  }
  return new Entry({
    keyBytes: key,
    value: valueAfter(key, before, pending),
    contentType: before === null || pending.op === "put" ? pending.contentType : before.contentType,
    revision: "",
    createRevision: "",
    version: "",
    expiresInMs: null,
  });
}

function valueAfter(
  key: Uint8Array,
  before: Entry | null,
  { op, json }: BufferedWrite,
): Uint8Array {
  if (op === "increment") {
    const number = before?.text() ?? "0";
    if (!/^-?\d+$/.test(number)) {
      const message = `the value of ${decodeUtf8(key)} is not a decimal integer`;
      throw new NotDoneError({ code: "not_a_number", message });
    }
    return keyBytes(String(BigInt(number) + BigInt(text(json["by"]))));
  }
  if (op === "touch" && before !== null) {
    return before.value;
  }
  const tail = valueOf(json);
  if (op === "put" || before === null) {
    return tail;
  }
  const joined = new Uint8Array(before.value.length + tail.length);
  joined.set(before.value);
  joined.set(tail, before.value.length);
  return joined;
}
