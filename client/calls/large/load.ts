/** Loads large values into the entries that calls return. Answers have only their descriptions. */
import { pause } from "../../base/cancellation.ts";
import { FlotillaError, hasCode, NotDoneError } from "../../base/errors.ts";
import type { Duration } from "../../base/time.ts";
import { Entry, settleValue, type Key } from "../../base/values.ts";
import type { Caller } from "../../connection/caller.ts";
import type { ReadOptions } from "../shared/options.ts";
import { consistencyOf, peekEntry } from "../shared/read.ts";
import { withTransferSlot } from "./attempts.ts";
import { download } from "./download.ts";

/** Number of times that a read follows a key that is replaced while its value is loaded. */
const readsMax = 8;
const pauseMs = 1000;

/** Returns an entry with its value, or null if there is no such key. */
export async function getEntry(
  caller: Caller,
  key: Key,
  options: ReadOptions & { readonly wait?: Duration },
): Promise<Entry | null> {
  const entry = await peekEntry(caller, key, options);
  return entry?.large === undefined ? entry : loadNewest(caller, entry, options);
}

/**
 * Loads the value of an entry. If it is gone, reads the key again, and resolves to the newer entry,
 * or to null. Rejects if the value cannot be read.
 */
export async function loadNewest(
  caller: Caller,
  first: Entry,
  { wait: _, ...options }: ReadOptions & { readonly wait?: Duration },
): Promise<Entry | null> {
  let entry: Entry | null = first;
  for (let reads = 1; entry !== null; reads++) {
    try {
      await load(caller, entry, options);
      break;
    } catch (error) {
      if (!hasCode(error, "value_gone") || reads === readsMax) {
        throw error;
      }
      entry = await peekEntry(caller, entry.keyBytes, options);
    }
  }
  return entry;
}

/**
 * Loads the values of the entries among some results, as long as they fit into the limit together.
 * A failure becomes the `valueError` of its entry, because the call has had its effects by now.
 */
export async function loadAll(
  caller: Caller,
  results: readonly unknown[],
  { consistency: _, ...options }: ReadOptions,
): Promise<void> {
  let largeBytesMax = options.largeBytesMax ?? caller.largeBytesMax;
  for (const entry of results) {
    if (entry instanceof Entry && entry.large !== undefined) {
      await load(caller, entry, { ...options, largeBytesMax }).catch((error: unknown) => {
        if (!(error instanceof FlotillaError)) {
          throw error;
        }
        settleValue(entry, error);
      });
      largeBytesMax -= entry.valueError === undefined ? entry.large.sizeBytes : 0;
    }
  }
}

/**
 * Loads the value of an event. Like a watch, it keeps trying while the cluster is away. It resolves
 * early if `signal` is aborted or the client is closed.
 */
export async function loadWithRetries(
  caller: Caller,
  entry: Entry,
  options: Pick<ReadOptions, "signal" | "largeBytesMax">,
): Promise<void> {
  const { signal = caller.closing } = options;
  while (!signal.aborted && !caller.closing.aborted) {
    try {
      return await load(caller, entry, options);
    } catch (error) {
      if (error instanceof FlotillaError && !isTemporary(error)) {
        return settleValue(entry, error);
      }
      if (!(error instanceof FlotillaError) && error !== signal.reason) {
        throw error;
      }
      await pause(pauseMs, [signal, caller.closing]);
    }
  }
}

function isTemporary({ code, problem, status = 0 }: FlotillaError): boolean {
  return (
    ["unreachable", "timeout"].includes(code) || (problem["retryable"] ?? status >= 500) === true
  );
}

/** Loads exactly the value of an entry, unless it is there already or is above the limit. */
export async function load(caller: Caller, entry: Entry, options: ReadOptions): Promise<void> {
  const { large, valueError } = entry;
  const { timeout = caller.timeoutMs, signal } = options;
  const consistency = consistencyOf(options);
  const bytesMax = options.largeBytesMax ?? caller.largeBytesMax;
  if (large === undefined || valueError === undefined || large.sizeBytes > bytesMax) {
    return;
  }
  await withTransferSlot(caller, options, async () => {
    const value = allocate(entry.key, large.sizeBytes);
    let at = 0;
    const pieces = await download(caller, entry, { timeout, signal, consistency });
    for await (const piece of pieces ?? []) {
      value.set(piece, at);
      at += piece.length;
    }
    settleValue(entry, value);
  });
}

function allocate(key: string, sizeBytes: number): Uint8Array {
  try {
    return new Uint8Array(sizeBytes);
  } catch (cause) {
    const message = `the ${sizeBytes} bytes of ${key} do not fit into memory: use download`;
    throw new NotDoneError({ code: "value_not_loaded", message, cause });
  }
}
