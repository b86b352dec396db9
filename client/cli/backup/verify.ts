import { basename } from "node:path";
import { counted } from "../../../cluster/plural.ts";
import { scanArchive } from "../../../storage/backup/archive/archive.ts";
import {
  type Chain,
  chainIn,
  firstNonEmptyFolder,
  listSegmentPage,
  readHead,
} from "../../../storage/backup/archive/chains.ts";
import {
  openSegment,
  batchesOf,
  checkSuccessor,
  numbersOf,
  outlineOf,
} from "../../../storage/backup/continuous/read-segments.ts";
import { BackupError, hasCode } from "../../../storage/backup/targets/backup-error.ts";
import { type Manifest, storedBytesOf } from "../../../storage/backup/files/manifest.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import { explainMissingStart } from "../../../storage/backup/archive/timeline.ts";
import type { Input } from "../base/input.ts";
import { note, report } from "../base/output.ts";
import { startProgress } from "../base/progress.ts";
import { keyOf, openBackup, targetOf } from "./arguments.ts";
import { printSummary } from "./summary.ts";

/** Checks every byte of a backup, and prints what it contains. */
export async function verify(input: Input): Promise<void> {
  input.refuse(["key"], "is for TLS: give the key of a backup with --key-file");
  const folder = await targetOf(input, "read");
  const parent = folder.above();
  const chain = parent && chainIn(parent, basename(folder.name));
  if (parent !== null && chain !== null) {
    return verifyChain(input, parent, { ...chain, target: folder });
  }
  const { target, backup } = await openBackup(input, "verify");
  const progress = startProgress("Verifying", storedBytesOf(backup.manifest));
  try {
    for await (const { records, position } of backup.batches()) {
      progress.advance(
        records.filter(({ type }) => type === "key" || type === "namespace_key").length,
        position,
      );
    }
  } finally {
    progress.end();
  }
  printSummary(input, `${target.name} is a complete and intact backup`, target, backup.manifest);
}

/** Checks every segment of a chain, and names all that are missing, damaged or out of place. */
async function verifyChain(input: Input, parent: Target, chain: Chain): Promise<void> {
  const key = await keyOf(input);
  const { numbers } = await listSegmentPage(chain, 0);
  const known = (await readHead(chain, {}))?.number ?? 0;
  const first = await firstNonEmptyFolder(chain, numbers[0] ?? 1, known - 1);
  const last = (await listSegmentPage(chain, known)).numbers.at(-1) ?? known;
  const problems = first > 1 ? await lostStart(parent, chain) : [];
  const progress = startProgress("Verifying", last - first + 1);
  let [before, count]: [Manifest | null, number] = [null, 0];
  for (const number of numbersOf({ first, last })) {
    try {
      const segment = await openSegment(chain, number, { key });
      checkSuccessor(before, segment.manifest);
      before = (await outlineOf(segment.manifest, batchesOf(segment))).manifest;
      count += 1;
    } catch (error) {
      if (!(error instanceof BackupError) || error.code === "key" || error.code === "target") {
        throw error;
      }
      // The last segment may be on its way.
      problems.push(...(error.code === "missing" && number > known ? [] : [error.message]));
      before = null;
    }
    progress.advance(1);
  }
  progress.end();
  if (problems.length > 0 || count === 0) {
    throw new Error(
      [...problems, `${chain.target.name} has ${counted(count, "intact segment")}`].join("\n"),
    );
  }
  const sentence = `${chain.target.name} has ${counted(count, "segment")}, which are intact and follow each other`;
  report(input, { target: chain.target.name, segments: count }, sentence);
}

/** Only the bases beside a chain tell whether its oldest segments have expired or are lost. */
async function lostStart(parent: Target, { name, cluster }: Chain): Promise<string[]> {
  try {
    const { chains, backups } = await scanArchive(parent, { cluster });
    return chains.flatMap((it) => (it.chain.name === name ? explainMissingStart(it, backups) : []));
  } catch (error) {
    if (!hasCode(error, "target")) {
      throw error;
    }
    note(`Warning: it is unknown whether a base needs earlier segments: ${error.message}`);
    return [];
  }
}
