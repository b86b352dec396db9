import { randomName } from "../../base/encoding.ts";
import { keyBytes, type Value } from "../../base/values.ts";
import { putValue } from "../../calls/keys/put.ts";
import type { StreamedValue } from "../../calls/large/source.ts";
import type { PutOptions } from "../../calls/shared/options.ts";
import type { Caller } from "../../connection/caller.ts";
import { parseDocument, queuePath, text } from "../../connection/http/wire.ts";

/** Adds a job to a queue, and returns its key. */
export async function enqueue(
  caller: Caller,
  prefix: string,
  value: Value | StreamedValue,
  options: PutOptions,
): Promise<string> {
  // A generated idempotency key has the name of the job, so a repetition needs no further request.
  const generated = /^job:(\d{15}-.*)$/.exec(options.idempotencyKey ?? "")?.[1];
  const name = generated ?? jobName();
  const key =
    options.idempotencyKey && generated === undefined
      ? await firstKey(caller, prefix, name, options)
      : `${prefix}${name}`;
  await putValue(caller, key, value, options, { name: `job:${name}` });
  return key;
}

/** Proposes a name, and returns the key that the first call with this idempotency key has got. */
async function firstKey(caller: Caller, prefix: string, name: string, options: PutOptions) {
  const path = queuePath(prefix, { name_only: true });
  const request = { method: "PUT", path, kind: "write", key: keyBytes(prefix) } as const;
  const answer = await caller.call({ ...request, body: keyBytes(name) }, options);
  return text(parseDocument(answer.body)["key"]);
}

let latestMs = 0;
let count = 0;

/**
 * Returns a name for a new job that sorts after the earlier ones: the time, a counter for jobs of
 * the same millisecond, and a random part, because other programs add jobs, too.
 */
function jobName(): string {
  const timeMs = Date.now();
  count = timeMs > latestMs ? 0 : count + 1;
  latestMs = Math.max(timeMs, latestMs);
  const parts = [String(latestMs).padStart(15, "0"), String(count).padStart(6, "0")];
  return `${parts.join("-")}-${randomName().slice(0, 8)}`;
}
