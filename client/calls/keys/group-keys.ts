/** Finds out which keys a function writes into a TTL group. No route lists the keys of a group. */
import { keyBytes, type Key } from "../../base/values.ts";
import type { Caller } from "../../connection/caller.ts";

interface Recording {
  readonly ttl: string;
  readonly keys: Uint8Array[];
}

const recordings = new WeakMap<Caller, Set<Recording>>();

/** Runs `write`. Resolves to the keys that the client has written meanwhile with this `ttl`. */
export async function recordGroupKeys(
  caller: Caller,
  ttl: string,
  write: () => Promise<void>,
): Promise<readonly Uint8Array[]> {
  const recording: Recording = { ttl, keys: [] };
  const running = recordings.get(caller) ?? new Set();
  recordings.set(caller, running.add(recording));
  try {
    await write();
  } finally {
    running.delete(recording);
  }
  return recording.keys;
}

/** Must be called after each write of a key that has succeeded. */
export function noteWritten(caller: Caller, key: Key, ttl: unknown): void {
  for (const recording of recordings.get(caller) ?? []) {
    if (recording.ttl === ttl) {
      recording.keys.push(keyBytes(key));
    }
  }
}
