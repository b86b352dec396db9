import { type Caller, callJson } from "../../connection/caller.ts";
import { hasEnded } from "../../calls/admin/cluster-jobs.ts";
import { sleep } from "../../base/time.ts";
import { jobPath } from "../../connection/http/wire.ts";
import { advised, explainingSignals } from "../base/advice.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { formatOf, note, print, printJson, report } from "../base/output.ts";
import { startProgress } from "../base/progress.ts";
import { endText, jobOf, movesArcs, planLines, type PrintedJob } from "./job-text.ts";

const pollMs = 500;
const endSignals = ["SIGINT", "SIGTERM"] as const;

/** Starts one job after the other, and follows them. With `--dry-run`, prints their plans. */
export async function runJobs(
  input: Input,
  caller: Caller,
  starts: readonly (() => Promise<PrintedJob | readonly PrintedJob[]>)[],
): Promise<void> {
  if (input.has("dryRun")) {
    for (const start of starts) {
      [await start()].flat().forEach((job) => printPlan(input, job));
    }
    return;
  }
  const open = new Set<PrintedJob>();
  await withAdvice(open, async () => {
    for (const start of starts) {
      [await start()].flat().forEach((job) => open.add(job));
    }
    let isDone = true;
    for (const job of open) {
      isDone = (await showProgress(input, caller, job)).state === "done" && isDone;
      open.delete(job);
    }
    if (!isDone) {
      throw new Exit(exitCodes.error);
    }
  });
}

/** Shows the progress of a job until it ends. The job goes on if this command is interrupted. */
export async function follow(input: Input, caller: Caller, job: PrintedJob): Promise<void> {
  await withAdvice(new Set(hasEnded(job) ? [] : [job]), () => showProgress(input, caller, job));
}

function printPlan(input: Input, job: PrintedJob): void {
  if (formatOf(input) === "json") {
    printJson(job.document);
  } else {
    planLines(job).forEach((line) => print(line));
  }
}

/** Runs `work`. If it fails or is interrupted, says that the `open` jobs continue. */
async function withAdvice(
  open: ReadonlySet<PrintedJob>,
  work: () => Promise<unknown>,
): Promise<void> {
  const advice = (): string => {
    const ids = [...open].map(({ id }) => id);
    const [id] = ids;
    if (ids.length > 1) {
      return `Jobs ${ids.join(", ")} continue without this command: see \`flotilla jobs\` and \`flotilla cancel\`.`;
    }
    return id === undefined
      ? "A job may have started, and continues without this command: see `flotilla jobs`."
      : `Job ${id} continues without this command. \`flotilla jobs ${id}\` follows it, and \`flotilla cancel ${id}\` cancels it.`;
  };
  await explainingSignals(endSignals, advice, work).catch((error: unknown) => {
    throw open.size === 0 ? error : advised(error, advice());
  });
}

async function showProgress(input: Input, caller: Caller, first: PrintedJob): Promise<PrintedJob> {
  const countOf = (job: PrintedJob): number =>
    movesArcs(job) ? job.movedKeyCount : Math.round(job.progress * job.moves.length);
  const progress = startProgress(`Job ${first.id}${movesArcs(first) ? ", keys" : ""}`, 1);
  let job = first;
  let shown: string | null = null;
  try {
    while (!hasEnded(job)) {
      // The first state is old if this command has followed another job meanwhile.
      await sleep(job === first ? 0 : pollMs, caller.closing);
      const next = jobOf(await callJson(caller, "GET", jobPath(String(job.id))));
      progress.advance(countOf(next) - (job === first ? 0 : countOf(job)), next.progress);
      job = next;
      if (job.waiting !== shown && job.waiting !== null && !hasEnded(job)) {
        progress.end();
        note(`job ${job.id} waits: ${job.waiting}`);
      }
      shown = job.waiting;
    }
  } finally {
    progress.end();
  }
  report(input, job.document, endText(job));
  return job;
}
