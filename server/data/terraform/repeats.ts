/** Recognises the repetition of a change, before its lock is checked: the lock may be gone. */
import { createHash } from "node:crypto";
import { ServiceError } from "../../base/api/errors.ts";
import type { KeyedRequest } from "../keyspace/keyed-request.ts";
import type { StateKeys } from "./state-keys.ts";
import type { StateParts } from "./state-writer.ts";

/**
 * Resolves to whether an earlier attempt has stored a state. The fingerprint of `keyed` lacks the
 * state. Parts are read only if the key has been used.
 */
export async function wasStored(
  keyed: KeyedRequest,
  { lock }: StateKeys,
  state: Uint8Array | StateParts,
): Promise<boolean> {
  if (!(state instanceof Uint8Array) && !(await keyed.hasSucceeded(lock).catch(isMismatch))) {
    return false;
  }
  const digest = createHash("sha256");
  for await (const part of state instanceof Uint8Array ? [state] : state.body) {
    digest.update(part);
  }
  return keyed.withContent(digest.digest("hex")).hasSucceeded(lock);
}

function isMismatch(error: unknown): true {
  if (error instanceof ServiceError && error.code === "idempotency_mismatch") {
    return true;
  }
  throw error;
}
