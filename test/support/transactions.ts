import assert from "node:assert/strict";
import type { Answer, Client, Request } from "./client.ts";

/** The part of the answer to POST /v1/txn that tests use. */
export interface TransactionBody {
  readonly succeeded: boolean;
  readonly revision: string;
  readonly shards: readonly number[];
  readonly transaction_id?: string;
  readonly results: readonly {
    readonly key: string;
    readonly record?: { readonly value: string; readonly revision: string } | null;
    readonly record_omitted?: boolean;
  }[];
}

/** Sends a transaction once, through the node with this index. */
export function transact(
  client: Client,
  node: number,
  json: object,
  request: Pick<Request, "headers" | "signal"> = {},
): Promise<Answer> {
  return client.send(node, "/v1/txn", { method: "POST", json, ...request });
}

/** Returns the answer to a transaction. Throws unless its status is 200. */
export function bodyOf({ status, text }: Answer): TransactionBody {
  assert.equal(status, 200, text);
  return JSON.parse(text) as TransactionBody;
}

/** Returns a transaction that reads these keys. */
export function reading(keys: readonly string[]): object {
  return { success: keys.map((key) => ({ op: "get", key })) };
}

/** Returns the values that a transaction has read, and null for each missing key. */
export function valuesOf({ results }: TransactionBody): readonly (string | null)[] {
  return results.map(({ record }) => record?.value ?? null);
}
