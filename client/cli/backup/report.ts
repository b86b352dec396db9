import { allKeysOf } from "../../../storage/backup/counts.ts";
import { resolve } from "node:path";
import { storedBytesOf, type Manifest } from "../../../storage/backup/manifest.ts";
import type { Target } from "../../../storage/backup/target.ts";
import type { Caller } from "../../caller.ts";
import { jsonBody } from "../../wire.ts";
import { describeFailure } from "../failure.ts";
import { note } from "../output.ts";

/** Tells the cluster of a complete backup. A failure is only noted, because the backup is good. */
export async function reportBackup(
  caller: Caller,
  { name }: Target,
  manifest: Manifest,
): Promise<void> {
  const body = jsonBody({
    target: name.startsWith("s3://") ? name : resolve(name),
    cluster_id: manifest.cluster_id,
    taken_at: manifest.taken_at,
    size_bytes: storedBytesOf(manifest),
    key_count: allKeysOf(manifest.counts),
  });
  try {
    await caller.call(
      { method: "PUT", path: "/v1/backups/manual", kind: "repeatable", ...body },
      { timeout: "5s" },
    );
  } catch (error) {
    note(`\`flotilla status\` may not show this backup: ${describeFailure(error).text}`);
  }
}
