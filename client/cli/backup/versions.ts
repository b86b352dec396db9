import {
  batchesOf,
  numbersOf,
  outlineOf,
  readSegments,
} from "../../../storage/backup/continuous/read-segments.ts";
import {
  type Base,
  firstSegmentAfter,
  type Stretch,
  takenAtMs,
} from "../../../storage/backup/timeline.ts";
import type { BackupKey } from "../../../storage/backup/encryption.ts";
import { BackupError } from "../../../storage/backup/failure.ts";
import { surveyTarget } from "../../../storage/backup/inventory.ts";
import { openTarget } from "../../../storage/backup/open-target.ts";
import { readBackup } from "../../../storage/backup/read.ts";
import type { BackupRecord } from "../../../storage/backup/records.ts";
import type { ChangeRecord } from "../../../storage/backup/segment-records.ts";
import type { Entry } from "../../values.ts";
import { Exit, exitCodes } from "../failure.ts";
import { keyArgument } from "../get.ts";
import { type Input, UsageError } from "../input.ts";
import { entryJson, formatOf, keyText, note, printTable, valueText, write } from "../output.ts";
import { startProgress } from "../progress.ts";
import { entryOf } from "../transfer/backup-entries.ts";
import { keyOf } from "./arguments.ts";
import { parseMoment } from "./moment.ts";
import { segmentsOf } from "./points.ts";

/** A state of the key. `backup`: a backup has it, and it may be much older than that. */
interface Version {
  readonly atMs: number;
  readonly change: string;
  readonly revision: number;
  /** Null if the key is gone. */
  readonly entry: Entry | null;
}

/** The key that is looked for. `namespace` is undefined for a native key. */
interface Sought {
  readonly key: Buffer;
  readonly namespace: string | undefined;
  readonly backupKey: BackupKey | null;
}

/** Lists the versions of a key in a continuous backup, oldest first. */
export async function history(input: Input): Promise<void> {
  const [from, since] = [input.text("from"), input.text("since")];
  if (from === undefined) {
    throw new UsageError("name the target of the nodes with --from; `flotilla backups` shows it");
  }
  const sinceMs = since === undefined ? 0 : parseMoment(since, "--since");
  const key = Buffer.from(keyArgument(input, input.argument(0)));
  const sought = { key, namespace: input.text("namespace"), backupKey: await keyOf(input) };
  const { chains, inventory } = await surveyTarget(await openTarget(from, note));
  const stretches = chains
    .flatMap((chain) => chain.stretches)
    .filter(
      ({ end, bases }) =>
        bases.length > 0 &&
        takenAtMs(end) >= sinceMs &&
        end.cluster_id.startsWith(input.text("cluster") ?? ""),
    )
    .sort((a, b) => takenAtMs(a.end) - takenAtMs(b.end));
  if (inventory.continuous === undefined) {
    throw new Exit(exitCodes.notFound, `${from} has no continuous backup; see --backup-continuous`);
  }
  const problems = [...inventory.continuous.problems];
  const rows: string[][] = [];
  let count = 0;
  for (const stretch of stretches) {
    for await (const { atMs, change, revision, entry } of versionsIn(
      stretch,
      sought,
      sinceMs,
      problems,
    )) {
      const [at, clusterId] = [new Date(atMs).toISOString(), stretch.end.cluster_id];
      count += 1;
      if (formatOf(input) === "json") {
        const line = {
          at,
          change,
          cluster_id: clusterId,
          ...(entry && entryJson(entry)),
          revision: String(revision),
          expires_in_ms: undefined,
        };
        await write(`${JSON.stringify(line)}\n`);
      } else {
        rows.push([at, change, String(revision), entry ? valueText(entry) : ""]);
      }
    }
  }
  if (rows.length > 0) {
    await printTable(["time", "change", "revision", "value"], rows);
  }
  if (problems.length > 0) {
    throw new Error(["the list may lack versions:", ...problems].join("\n"));
  }
  if (count === 0) {
    throw new Exit(exitCodes.notFound, `the continuous backup has no version of ${keyText(key)}`);
  }
}

async function* versionsIn(
  stretch: Stretch,
  sought: Sought,
  sinceMs: number,
  problems: string[],
): AsyncGenerator<Version> {
  const base =
    stretch.bases.findLast((it) => takenAtMs(it.manifest) <= sinceMs) ?? (stretch.bases[0] as Base);
  const first = await versionInBase(base, sought);
  yield* first === null ? [] : [first];
  const segments = segmentsOf(
    stretch,
    await firstSegmentAfter(stretch, base.manifest),
    sought.backupKey,
  );
  const progress = startProgress("Reading segments", segments.last - segments.first + 1);
  // After a damaged segment, the reading goes on with the next one.
  for (let next = segments.first; next <= segments.last; next++) {
    try {
      for await (const segment of readSegments(segments, numbersOf({ ...segments, first: next }))) {
        const found: ChangeRecord[] = [];
        const { state } = await outlineOf(segment.manifest, segment.records(), (record) => {
          if (record.type === "change" && sought.key.equals(record.change.key)) {
            found.push(record);
          }
        });
        const shard =
          sought.namespace === undefined
            ? 0
            : state.namespaces.find(({ name }) => name === sought.namespace)?.shard;
        const versions = found.filter(({ namespace }) => namespace === shard).flatMap(versionOf);
        yield* versions
          .filter((it) => it.revision !== first?.revision)
          .sort((a, b) => a.revision - b.revision);
        progress.advance(1);
        next += 1;
      }
    } catch (error) {
      if (!(error instanceof BackupError) || error.code === "key" || error.code === "target") {
        throw error;
      }
      problems.push(error.message);
    } finally {
      progress.end();
    }
  }
}

async function versionInBase(
  base: Base,
  { key, namespace, backupKey }: Sought,
): Promise<Version | null> {
  let section: string | undefined;
  const isSought = (record: BackupRecord): boolean =>
    section === namespace && "key" in record && key.equals(record.key);
  for await (const records of batchesOf(await readBackup(base.target, { key: backupKey }))) {
    for (const record of records) {
      section = record.type === "namespace" ? record.name : section;
      if ((record.type === "key" || record.type === "namespace_key") && isSought(record)) {
        const entry = entryOf(record, null);
        return {
          atMs: takenAtMs(base.manifest),
          change: "backup",
          revision: record.modRevision,
          entry,
        };
      }
    }
  }
  return null;
}

function versionOf({ atMs, change }: ChangeRecord): Version[] {
  const { key, revision } = change;
  if (change.type === "version") {
    const exists = change.version > 0;
    const entry = exists ? entryOf({ ...change, modRevision: revision }, null) : null;
    return [{ atMs, revision, change: exists ? "put" : "delete", entry }];
  }
  return change.type === "key" && change.kind !== "touch"
    ? [
        {
          atMs,
          revision,
          change: change.kind,
          entry: change.record && entryOf({ ...change.record, key }, null),
        },
      ]
    : [];
}
