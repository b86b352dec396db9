import { Revision } from "../../../cluster/types.ts";
import type { RestoreRequest } from "../../../server/base/api/restores.ts";
import type { BackupRecord, KeyBackupRecord } from "../../../storage/backup/records/records.ts";
import { on } from "./going-back.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { bytes } from "./transaction-operations.ts";

/** The keys of a small backup. */
export const names: readonly string[] = Array.from({ length: 20 }, (_, at) => `k${at}`);

export function recordOf(name: string): KeyBackupRecord {
  const revisions = { version: 1, createRevision: Revision(1), modRevision: Revision(1) };
  const time = { ttlMs: null, remainingMs: null, group: null };
  const content = { key: bytes(name), value: bytes("old"), contentType: "" };
  return { type: "key", ...content, ...time, ...revisions };
}

/** Returns the request for that backup, with `more` in its outline. */
export function requestOf(
  run: string,
  more: readonly BackupRecord[] = [],
  revision = 9,
): RestoreRequest {
  const source = { clusterId: "c", takenAtMs: 0, featureLevel: 3, revision: Revision(revision) };
  const outline: BackupRecord[] = [
    { type: "begin", backupId: "b1", ...source, shards: [] },
    ...more,
    { type: "end", roles: 0, users: 0, groups: 0, keys: names.length, answers: 0 },
  ];
  return { run, outline, keepsTokens: false, administratorHash: null, isDryRun: false };
}

/** Makes all requests of a restore through one node. */
export function restoreAll(
  cluster: ScriptedCluster,
  via: string,
  request: RestoreRequest,
): Promise<void> {
  return on(cluster, via, async ({ restorer }, context) => {
    if ((await restorer.begin(request, context)).needsRecords) {
      await restorer.load(request.run, names.map(recordOf), context);
    }
    await restorer.finish(request, context);
  });
}
