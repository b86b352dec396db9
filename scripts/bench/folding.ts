import { randomBytes, randomInt } from "node:crypto";
import { rm } from "node:fs/promises";
import { Revision } from "../../cluster/types.ts";
import {
  chainIn,
  chainName,
  segmentId,
  segmentTarget,
} from "../../storage/backup/archive/chains.ts";
import { noRecords } from "../../storage/backup/records/counts.ts";
import { DirectoryTarget } from "../../storage/backup/targets/directory-target.ts";
import { type BackupRecord, RecordWriter } from "../../storage/backup/records/records.ts";
import { writeBackup } from "../../storage/backup/write.ts";

const clusterId = "0123456789abcdef";
const changesOfSegment = 10_000;

/**
 * Writes the archive of a cluster that takes 1,000 writes of 256 bytes in a second, to as many
 * random keys as there are changes. It has an empty base. This is much faster than a real cluster.
 */
export async function writeArchive(folder: string, changes: number): Promise<void> {
  await rm(folder, { recursive: true, force: true });
  const target = new DirectoryTarget(folder);
  const chain = chainIn(target, chainName(clusterId, 1));
  const startMs = Date.now() - changes - 60_000;
  await writeBackup(target.below("base"), [encode("base", startMs, 1, [])]);
  for (let number = 1; chain !== null && number <= 1 + changes / changesOfSegment; number++) {
    const revision = 1 + (number - 1) * changesOfSegment;
    const afterRevision = Math.max(1, revision - changesOfSegment);
    const records = Array.from({ length: revision - afterRevision }, (_, at) =>
      put(`key/${randomInt(changes)}`, Revision(afterRevision + at + 1), startMs),
    );
    records.push({
      type: "segment",
      ...{ afterRevision, firstRevision: 1, era: 0, accessEpoch: 0, lastMove: 0 },
      ...{ shards: [1], nextShard: 2, baseRevision: 1, changesSinceBase: 0, namespaces: [] },
    });
    const block = encode(segmentId(chain.name, number), startMs + revision, revision, records);
    await writeBackup(segmentTarget(chain, number), [block]);
  }
}

function put(name: string, revision: Revision, startMs: number): BackupRecord {
  const record = {
    ...{ value: randomBytes(256), contentType: "text/plain", version: 1, ttlMs: null },
    ...{ createRevision: revision, modRevision: revision },
  };
  const key = Buffer.from(name);
  return {
    type: "change",
    namespace: 0,
    atMs: startMs + revision,
    change: { type: "key", key, revision, kind: "put", home: null, group: null, record },
  };
}

function encode(
  backupId: string,
  takenAtMs: number,
  revision: number,
  records: readonly BackupRecord[],
): Uint8Array {
  const writer = new RecordWriter();
  const head = { backupId, clusterId, takenAtMs, featureLevel: 4, revision: Revision(revision) };
  writer.add({ type: "begin", ...head, shards: [] });
  writer.add({ type: "access", isOn: false, epoch: 0 });
  records.forEach((record) => writer.add(record));
  writer.add({ type: "end", ...noRecords });
  return writer.take();
}
