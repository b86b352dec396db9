import { resolve } from "node:path";
import type { StandbyBody } from "../../../cluster/health/cluster-body.ts";
import { type Chain, chainIn, segmentManifest } from "../../../storage/backup/chains.ts";
import { openSegment } from "../../../storage/backup/continuous/open-segment.ts";
import type { BackupKey } from "../../../storage/backup/encryption.ts";
import { BackupError } from "../../../storage/backup/failure.ts";
import { chooseHistory, surveyArchive } from "../../../storage/backup/archive.ts";
import { nextStep } from "../../../storage/backup/continuous/next-step.ts";
import { newestPoint } from "../../../storage/backup/continuous/points.ts";
import { openTarget, parseTarget } from "../../../storage/backup/open-target.ts";
import type { Target } from "../../../storage/backup/target.ts";
import type { Caller } from "../../caller.ts";
import { askCluster } from "../../calls/cluster-view.ts";
import { randomName } from "../../encoding.ts";
import { hasCode } from "../../errors.ts";
import { after, sleep } from "../../time.ts";
import { paths, pathWith } from "../../wire.ts";
import { advised } from "../advice.ts";
import { keyOf, targetOf } from "../backup/arguments.ts";
import { momentText } from "../backup/moment.ts";
import { describeFailure, Exit, exitCodes } from "../failure.ts";
import type { Input } from "../input.ts";
import { formatOf, note, print, report, timeText } from "../output.ts";
import type { Connection } from "../settings.ts";
import { abandon } from "./abandon.ts";
import { Follower } from "./follower.ts";
import { asExit, withPoint } from "./point.ts";
import { post } from "./requests.ts";
import { beginWhole, finishWhole, loadWhole } from "./whole.ts";

/** The cluster and the target of a command. */
interface Ends {
  readonly input: Input;
  readonly caller: Caller;
  readonly target: Target;
  readonly key: BackupKey | null;
}

const lookMs = 1000;
/** Number of looks without a new segment after which the follower looks for a newer chain. */
const looksPerSearch = 10;
const beatMs = 10_000;
/** Number of segments that are applied together, unless more have begun. */
const segmentsAtOnce = 100;

/** Makes an empty cluster a standby, or continues one, and keeps it up to date for ever. */
export async function follow(input: Input, caller: Caller): Promise<void> {
  const ends = { input, caller, target: await targetOf(input, "read"), key: await keyOf(input) };
  let [chain, follower] = await attach(ends, false);
  let [mustSearch, mustLoad] = [false, false];
  for (let [looks, complaint] = [0, ""]; ; await sleep(lookMs, caller.closing)) {
    try {
      mustLoad ||= mustSearch && (await isOvertaken(ends, chain, follower));
      if (mustLoad) {
        note("The continuous backup has a gap, so the standby is loaded anew.");
        [chain, follower] = await attach(ends, true);
        mustLoad = false;
      }
      looks = (await catchUp(input, chain, follower)) ? 0 : looks + 1;
      mustSearch = looks % looksPerSearch === looksPerSearch - 1;
      await follower.report();
      complaint = "";
    } catch (error) {
      const { code, text } = describeFailure(error);
      if (hasCode(error, "cluster_refuses")) {
        throw advised(
          error,
          "Perhaps `flotilla promote` or another follower has taken the standby over.",
        );
      }
      if (
        code !== exitCodes.unavailable &&
        !(error instanceof BackupError && error.code !== "key")
      ) {
        throw error;
      }
      if (text !== complaint) {
        note(`Trying again: ${(complaint = text)}`);
      }
      // A segment that stays damaged is overtaken by the next base.
      mustSearch = error instanceof BackupError && error.code !== "target";
    }
  }
}

/** Applies what the target has, and opens the standby to clients. */
export async function promote(input: Input, { caller }: Connection): Promise<void> {
  const { standby } = await askCluster(caller);
  if (standby === undefined || standby.applied === 0) {
    const why = standby
      ? "the first load of this standby is not complete"
      : "this cluster is no standby";
    throw new Error(`${why}; see \`flotilla restore TARGET --follow\`. Nothing was changed.`);
  }
  const target =
    input.args[0] === undefined
      ? await openTarget(standby.target, note)
      : await targetOf(input, "read");
  const ends = { input, caller, target, key: await keyOf(input) };
  await openStandby(ends, await takeOver(ends, standby)).catch((error: unknown) => {
    const again = "Unless `flotilla status` shows it open, run `promote` or `--follow` again.";
    throw advised(error, `Nothing follows the standby now. ${again}`);
  });
}

/** Completes a promotion that has ended the follower. */
async function openStandby(ends: Ends, taken: Awaited<ReturnType<typeof takeOver>>): Promise<void> {
  const { input, caller } = ends;
  const { chain, follower, run, needsRecords } = taken;
  if (needsRecords) {
    await catchUp(null, chain, follower).catch((error: unknown) => {
      if (
        !(error instanceof BackupError) ||
        error.code === "target" ||
        follower.applying > follower.applied
      ) {
        throw error;
      }
      note(`Warning: the standby ends before a segment that cannot be read: ${error.message}`);
    });
    if (!input.has("allowOlder") && (await isOvertaken(ends, chain, follower))) {
      throw new Error(
        `the standby has the state of ${momentText(follower.pointMs)}, but the target has a newer one after a gap. Run \`flotilla restore TARGET --follow\` again until it has that, or add --allow-older.`,
      );
    }
    await follower.report();
  }
  const rest = await finishWhole(input, caller, { run, outline: follower.outline });
  const document = { taken_at: new Date(follower.pointMs).toISOString(), ...rest };
  report(
    input,
    document,
    `The cluster serves clients, with the state of ${momentText(follower.pointMs)}.`,
  );
}

/** Continues the standby, or loads the newest state into the cluster. */
async function attach(ends: Ends, mustLoad: boolean): Promise<readonly [Chain, Follower]> {
  const { input, caller, key } = ends;
  const { standby, cluster_id: ownId } = await askCluster(caller);
  if (standby !== undefined && standby.applied > 0 && !mustLoad) {
    const taken = await takeOver(ends, standby).catch((error: unknown) =>
      // Retention has deleted the place of a follower that was away for too long.
      error instanceof BackupError && error.code === "missing" ? null : Promise.reject(error),
    );
    if (taken?.needsRecords === false) {
      throw new Error("a promotion has begun: run `flotilla promote` again to complete it");
    }
    if (taken !== null) {
      printPoint(input, taken.follower);
      return [taken.chain, taken.follower];
    }
  }
  const source = standby && chainIn(ends.target, standby.chain)?.cluster;
  const choice = { given: input.text("cluster") ?? source, ownId, isWhole: true };
  const point = await surveyArchive(ends.target)
    .then((archive) => newestPoint(chooseHistory(archive, choice), { needsChain: true }))
    .catch((error: unknown) => Promise.reject(asExit(error)));
  if (!point?.chain) {
    const why = `${ends.target.name} has no continuous backup${source ? ` of the cluster ${source}` : ""} with a base`;
    throw new Exit(exitCodes.notFound, `${why}; see --backup-continuous. Nothing was changed.`);
  }
  const { chain, last } = point;
  return withPoint(point, key ? [key] : [], async (backup) => {
    if (standby !== undefined) {
      await abandon(caller);
    }
    const { run } = await beginWhole(input, caller, backup);
    const follower = await followerOf(ends, chain, run, { applied: last, applying: last });
    await follower.report(false);
    let beat = after(beatMs, function again() {
      void follower.report(false).catch(() => {});
      beat = after(beatMs, again);
    });
    await loadWhole(caller, backup, run).finally(() => beat.cancel());
    await follower.report();
    printPoint(input, follower);
    return [chain, follower] as const;
  });
}

/** Ends the run that has followed so far. A wrong target or key fails before that. */
async function takeOver(ends: Ends, standby: StandbyBody) {
  const [run, chain] = [randomName(), chainIn(ends.target, standby.chain)];
  if (chain === null) {
    throw new Error(`the standby follows ${JSON.stringify(standby.chain)}, which is no chain`);
  }
  await openSegment(chain, standby.applied, ends);
  const answer = await post(
    ends.caller,
    pathWith(`${paths.restores}/standby`, { run }),
    new Uint8Array(0),
  );
  const place = { applied: Number(answer["applied"]), applying: Number(answer["applying"]) };
  const follower = await followerOf(ends, chain, run, place);
  return { chain, follower, run, needsRecords: answer["needs_records"] === true };
}

function followerOf(
  { caller, target, key }: Ends,
  chain: Chain,
  run: string,
  place: Parameters<typeof Follower.at>[1],
): Promise<Follower> {
  const name = parseTarget(target.name) === null ? resolve(target.name) : target.name;
  const open = (number: number) => openSegment(chain, number, { key });
  return Follower.at({ caller, run, target: name, chain, open }, place);
}

/** Applies all segments that the chain has now. Returns whether there were any. */
async function catchUp(input: Input | null, chain: Chain, follower: Follower): Promise<boolean> {
  const start = follower.applied;
  for (;;) {
    let last = follower.applying;
    while (last < follower.applied + segmentsAtOnce) {
      const next = await segmentManifest(chain, last + 1);
      if (next instanceof BackupError && next.code !== "missing" && last === follower.applied) {
        throw next;
      }
      if (next instanceof BackupError) {
        break;
      }
      last += 1;
    }
    if (last === follower.applied) {
      return last > start;
    }
    await follower.advance(last);
    printPoint(input, follower);
  }
}

/** Returns whether the target has a newer state of the source, which this chain does not reach. */
async function isOvertaken(ends: Ends, chain: Chain, follower: Follower): Promise<boolean> {
  const position = { chain: chain.name, applied: follower.applied };
  const step = await nextStep(ends.target, position, { keys: ends.key ? [ends.key] : [] });
  return step.type === "gap";
}

function printPoint(input: Input | null, { pointMs, applied }: Follower): void {
  const [at, lagMs] = [new Date(pointMs).toISOString(), Math.max(0, Date.now() - pointMs)];
  if (input !== null) {
    const line = `The standby has the state of ${at}, ${timeText(lagMs)} ago.`;
    print(
      formatOf(input) === "json"
        ? JSON.stringify({ point_at: at, lag_ms: lagMs, segment: applied })
        : line,
    );
  }
}
