/** The JSON documents of locks. */
import { decodeUtf8, type Value } from "../../base/values.ts";
import { documentOf, text, ttlText, valueJson, valueOf, type Document } from "./wire.ts";

/** Returns the document of a request that acquires or renews a lock. */
export function lockJson(lock: {
  readonly owner: string;
  readonly ttlMs: number;
  readonly token?: string;
  readonly value?: Value | undefined;
}): object {
  const { owner, ttlMs, token, value } = lock;
  return {
    owner,
    ttl: ttlText(ttlMs),
    ...(token === undefined ? {} : { token }),
    ...(value === undefined ? {} : valueJson(value)),
  };
}

/** Reads the holder in the description of a lock. Returns null if the lock is free. */
export function holderOf(document: Document) {
  if (document["holder"] === null || document["holder"] === undefined) {
    return null;
  }
  const holder = documentOf(document["holder"]);
  return {
    owner: text(holder["owner"]),
    token: text(holder["token"]),
    value: decodeUtf8(valueOf(holder)),
  };
}
