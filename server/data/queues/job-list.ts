import type { Revision } from "../../../cluster/types.ts";
import { isDelayed, type QueueJobState, newJob } from "../../../storage/commands/job-state.ts";
import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import type { Call } from "../keyspace/call.ts";
import type { Keyspace } from "../keyspace/keyspace.ts";

/** A key of a queue, without its value. */
export interface ListedJob extends QueueJobState {
  readonly key: Uint8Array;
  readonly revision: Revision;
  readonly state: "waiting" | "delayed" | "taken";
}

/** Some jobs in byte order, and the key at which the next page begins. */
export interface JobPage {
  readonly jobs: readonly ListedJob[];
  readonly next: Uint8Array | null;
}

/** Lists the jobs of a queue from `start` on. Keys and claims are read one after the other. */
export async function listJobs(
  keyspace: Pick<Keyspace, "scan" | "listLocks" | "limits">,
  range: { readonly prefix: Uint8Array; readonly start: Uint8Array; readonly limit: number },
  call: Call,
): Promise<JobPage> {
  const common = { ...range, consistency: { type: "linearizable" } } as const;
  const { locks, next: end } = await keyspace.listLocks(common, call);
  const taken = new Set(locks.map(({ name }) => latin1Of(name)));
  const { pageBytesMax: bytesMax } = keyspace.limits;
  const request = { ...common, end, keysOnly: true, bytesMax, delimiter: null };
  const listing = await keyspace.scan(request, call);
  const jobs: ListedJob[] = [];
  let bytes = 0;
  await listing.forEach((item) => {
    if ("key" in item) {
      const { key, record } = item;
      const state = taken.has(latin1Of(key)) ? "taken" : isDelayed(record) ? "delayed" : "waiting";
      jobs.push({ ...(record.job ?? newJob), key, revision: record.modRevision, state });
      bytes += key.length + (record.job?.error.length ?? 0);
    }
    return jobs.length < range.limit && bytes < bytesMax;
  });
  return { jobs, next: (await listing.hasMore()) ? listing.position : end };
}
