import {
  batchesOf,
  numbersOf,
  outlineOf,
  readSegments,
  segmentsOf,
} from "../../../storage/backup/continuous/read-segments.ts";
import {
  type BaseBackup,
  type ScannedChain,
  firstSegmentAfter,
  periodsOf,
  type Stretch,
  takenAtMs,
} from "../../../storage/backup/archive/timeline.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import { BackupError, hasCode } from "../../../storage/backup/targets/backup-error.ts";
import {
  type Archive,
  candidatesOf,
  chooseHistory,
  type ClusterHistory,
  parentOf,
  revisionOf,
  scanArchive,
} from "../../../storage/backup/archive/archive.ts";
import { openTarget } from "../../../storage/backup/targets/open-target.ts";
import { readBackup } from "../../../storage/backup/read.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { ChangeRecord } from "../../../storage/backup/records/segment-records.ts";
import type { Entry } from "../../base/values.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { type Input, UsageError, keyArgument } from "../base/input.ts";
import {
  entryJson,
  formatOf,
  keyText,
  note,
  printTable,
  valueText,
  write,
} from "../base/output.ts";
import { startProgress } from "../base/progress.ts";
import { entryOf } from "../formats/backup-entries.ts";
import { keysOf, asExit } from "./arguments.ts";
import { parseMoment } from "./moment.ts";

/**
 * A state of the key. `backup`: a backup has it, and it may be much older than that. `absent`: the
 * backup after a gap lacks it.
 */
interface Version {
  readonly atMs: number;
  readonly change: string;
  readonly revision: number;
  /** Null if the key is gone. */
  readonly entry: Entry | null;
}

/** The key that is looked for. `namespace` is undefined for a native key. */
interface KeyQuery {
  readonly key: Buffer;
  readonly namespace: string | undefined;
  readonly keys: readonly BackupKey[];
}

/** Lists the versions of a key in a continuous backup, oldest first. */
export async function history(input: Input): Promise<void> {
  const [from, since] = [input.text("from"), input.text("since")];
  if (from === undefined) {
    throw new UsageError("name the target of the nodes with --from; `flotilla backups` shows it");
  }
  const sinceMs = since === undefined ? 0 : parseMoment(since, "--since");
  const key = Buffer.from(keyArgument(input, input.argument(0)));
  const query = { key, namespace: input.text("namespace"), keys: await keysOf(input) };
  const cluster = input.text("cluster");
  const archive = await scanArchive(await openTarget(from, note), { keys: query.keys, cluster });
  if (archive.chains.length === 0) {
    const whose = cluster === undefined ? "" : ` of the cluster ${cluster}`;
    const why = `${from} has no continuous backup${whose}`;
    throw new Exit(exitCodes.notFound, `${why}; see --backup-continuous`);
  }
  const line = lineOf(archive, cluster);
  const problems = line.flatMap(({ problems }) => problems);
  const rows: string[][] = [];
  let count = 0;
  const stretches = line.flatMap(({ stretches }) => stretches);
  const versions = versionsSince(stretches, query, sinceMs, problems);
  for await (const [{ atMs, change, revision, entry }, clusterId] of versions) {
    const at = new Date(atMs).toISOString();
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

/** Yields the versions with the ids of their clusters, and notes the times that it cannot show. */
async function* versionsSince(
  all: ChainPart["stretches"],
  query: KeyQuery,
  sinceMs: number,
  problems: string[],
): AsyncGenerator<readonly [Version, string]> {
  const isoTime = (ms: number): string => new Date(ms).toISOString();
  // A stretch after one that reaches the time is later, even if its clock denies that.
  const reaching = all.findIndex(({ untilMs }) => untilMs >= sinceMs);
  const stretches = all.slice(reaching);
  if (reaching === -1 && stretches[0] !== undefined) {
    problems.push(`the continuous backup ends at ${isoTime(stretches[0].untilMs)}, before --since`);
  }
  let exists = false;
  for (const stretch of stretches) {
    const [before, base] = [all[all.indexOf(stretch) - 1], stretch.bases[0]?.manifest];
    if (before && base && (stretch !== stretches[0] || takenAtMs(base) > sinceMs)) {
      const times = `from ${isoTime(before.untilMs)} to ${base.taken_at}`;
      problems.push(`the continuous backup has a gap ${times}; a later --since avoids it`);
    }
    try {
      for await (const version of versionsIn(stretch, query, sinceMs, problems)) {
        if (exists || version.change !== "absent") {
          yield [version, stretch.end.cluster_id];
        }
        exists = version.entry !== null;
      }
    } catch (error) {
      if (!hasCode(error, "key") || stretches.length === 1) {
        throw error;
      }
      problems.push(error.message);
    }
  }
}

/** Returns the stretches that lead to the end of the history which is meant, oldest first. */
function lineOf(archive: Archive, given: string | undefined) {
  const choice = { given, isWhole: true };
  let history: ClusterHistory;
  try {
    history = chooseHistory(archive, choice);
  } catch (error) {
    throw asExit(error);
  }
  const ancestry = (end: ClusterHistory, fork = { chain: Infinity, number: 0 }): ChainPart[] => {
    const parent = parentOf(archive, end);
    const parts = end.chains
      .filter(({ chain }) => chain.number <= fork.chain)
      .map((it) => partOf(it, it.chain.number === fork.chain ? fork.number : Infinity));
    return [...(parent ? ancestry(parent.history, parent.fork) : []), ...parts];
  };
  // The clusters from which this one was restored have lower revisions.
  const earlier = candidatesOf(archive, choice)
    .filter(({ clusterId }) => clusterId !== history.clusterId)
    .sort((a, b) => revisionOf(a) - revisionOf(b));
  const ends = new Map([...earlier, history].map((it) => [it.clusterId, it]));
  return [...ends.values()].flatMap((it) => ancestry(it));
}

/** The stretches of a chain that have a base, each with its latest time. */
interface ChainPart {
  readonly stretches: readonly (Stretch & { readonly untilMs: number })[];
  readonly problems: readonly string[];
}

function partOf(survey: ScannedChain, last: number): ChainPart {
  const periods = periodsOf(survey);
  const stretches = survey.stretches
    .filter(({ first, bases }) => first <= last && bases.length > 0)
    .map((stretch) => {
      const times = periods.filter((it) => it.stretch === stretch).map(({ span }) => span.until_ms);
      const named = survey.head?.manifest.lineage?.bases ?? [];
      const bases = stretch.bases.filter(
        ({ manifest }) =>
          !named.some(({ id, segment }) => id === manifest.backup_id && segment > last),
      );
      return {
        ...stretch,
        bases,
        last: Math.min(last, stretch.last),
        untilMs: Math.max(0, ...times),
      };
    });
  const damaged = [...survey.problems].flatMap(([number, text]) => (number <= last ? text : []));
  const unreached = survey.stretches
    .filter(({ first, bases }) => first <= last && bases.length === 0)
    .map(
      ({ chain, first, last }) =>
        `no base reaches the segments ${first} to ${last} of ${chain.name}`,
    );
  const problems = [...damaged, ...unreached];
  return { stretches: stretches.filter(({ bases }) => bases.length > 0), problems };
}

/** Returns the last usable base before a time, or else the first, and its version of the key. */
async function startOf({ bases }: Stretch, query: KeyQuery, sinceMs: number) {
  const later = bases.findIndex(({ manifest }) => takenAtMs(manifest) > sinceMs);
  const count = later === -1 ? bases.length : later;
  let failure: unknown;
  for (const base of [...bases.slice(0, count).reverse(), ...bases.slice(count)]) {
    try {
      return { base, first: await versionInBase(base, query) };
    } catch (error) {
      if (!(error instanceof BackupError) || error.code === "target") {
        throw error;
      }
      failure ??= error;
    }
  }
  throw failure;
}

async function* versionsIn(
  stretch: Stretch,
  query: KeyQuery,
  sinceMs: number,
  problems: string[],
): AsyncGenerator<Version> {
  const { base, first } = await startOf(stretch, query, sinceMs);
  if (base !== stretch.bases[0] && takenAtMs(base.manifest) > sinceMs) {
    problems.push(`the bases before ${base.target.name} cannot be read`);
  }
  yield first;
  const range = { ...stretch, first: await firstSegmentAfter(stretch, base.manifest) };
  const segments = segmentsOf(range, query.keys);
  const progress = startProgress("Reading segments", segments.last - segments.first + 1);
  // After a damaged segment, the reading goes on with the next one.
  for (let next = segments.first; next <= segments.last; next++) {
    try {
      for await (const segment of readSegments(segments, numbersOf({ ...segments, first: next }))) {
        const found: ChangeRecord[] = [];
        const { state } = await outlineOf(segment.manifest, segment.records(), (record) => {
          if (record.type === "change" && query.key.equals(record.change.key)) {
            found.push(record);
          }
        });
        const shard =
          query.namespace === undefined
            ? 0
            : state.namespaces.find(({ name }) => name === query.namespace)?.shard;
        const versions = found.filter(({ namespace }) => namespace === shard).flatMap(versionOf);
        yield* versions
          .filter((it) => first.entry === null || it.revision !== first.revision)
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
  base: BaseBackup,
  { key, namespace, keys }: KeyQuery,
): Promise<Version> {
  let section: string | undefined;
  const isWanted = (record: BackupRecord): boolean =>
    section === namespace && "key" in record && key.equals(record.key);
  for await (const records of batchesOf(await readBackup(base.target, { keys }))) {
    for (const record of records) {
      section = record.type === "namespace" ? record.name : section;
      if ((record.type === "key" || record.type === "namespace_key") && isWanted(record)) {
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
  const { revision } = base.manifest;
  return { atMs: takenAtMs(base.manifest), change: "absent", revision, entry: null };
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
