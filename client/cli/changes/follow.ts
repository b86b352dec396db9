import { sleep } from "../../base/time.ts";
import { hasEnded } from "../../calls/admin/cluster-jobs.ts";
import { callJson, type Caller } from "../../connection/caller.ts";
import { jobPath } from "../../connection/http/wire.ts";
import { advised, explainingSignals } from "../base/advice.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { formatOf, note, print, printJson, report } from "../base/output.ts";
import { startProgress } from "../base/progress.ts";
import {
  endText,
  movesArcs,
  planLines,
  reconfigurationOf,
  type PrintedReconfiguration,
} from "./reconfiguration-text.ts";

const pollMs = 500;
const endSignals = ["SIGINT", "SIGTERM"] as const;

/** Starts reconfigurations in order, and follows them. With `--dry-run`, prints their plans. */
export async function runReconfigurations(
  input: Input,
  caller: Caller,
  starts: readonly (() => Promise<PrintedReconfiguration | readonly PrintedReconfiguration[]>)[],
): Promise<void> {
  if (input.has("dryRun")) {
    for (const start of starts) {
      [await start()].flat().forEach((it) => printPlan(input, it));
    }
    return;
  }
  const open = new Set<PrintedReconfiguration>();
  await withAdvice(open, async () => {
    for (const start of starts) {
      [await start()].flat().forEach((it) => open.add(it));
    }
    let isDone = true;
    for (const current of open) {
      isDone = (await showProgress(input, caller, current)).state === "done" && isDone;
      open.delete(current);
    }
    if (!isDone) {
      throw new Exit(exitCodes.error);
    }
  });
}

/** Shows the progress of a reconfiguration until it ends. Interrupting this does not cancel it. */
export async function follow(
  input: Input,
  caller: Caller,
  current: PrintedReconfiguration,
): Promise<void> {
  await withAdvice(new Set(hasEnded(current) ? [] : [current]), () =>
    showProgress(input, caller, current),
  );
}

function printPlan(input: Input, current: PrintedReconfiguration): void {
  if (formatOf(input) === "json") {
    printJson(current.document);
  } else {
    planLines(current).forEach((line) => print(line));
  }
}

/** Runs `work`. If it fails or is interrupted, says that the `open` reconfigurations continue. */
async function withAdvice(
  open: ReadonlySet<PrintedReconfiguration>,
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

async function showProgress(
  input: Input,
  caller: Caller,
  first: PrintedReconfiguration,
): Promise<PrintedReconfiguration> {
  const countOf = (current: PrintedReconfiguration): number =>
    movesArcs(current)
      ? current.movedKeyCount
      : Math.round(current.progress * current.moves.length);
  const progress = startProgress(`Job ${first.id}${movesArcs(first) ? ", keys" : ""}`, 1);
  let current = first;
  let shown: string | null = null;
  try {
    while (!hasEnded(current)) {
      // The first state is old if this command has followed another reconfiguration meanwhile.
      await sleep(current === first ? 0 : pollMs, caller.closing);
      const next = reconfigurationOf(await callJson(caller, "GET", jobPath(String(current.id))));
      progress.advance(countOf(next) - (current === first ? 0 : countOf(current)), next.progress);
      current = next;
      if (current.waiting !== shown && current.waiting !== null && !hasEnded(current)) {
        progress.end();
        note(`job ${current.id} waits: ${current.waiting}`);
      }
      shown = current.waiting;
    }
  } finally {
    progress.end();
  }
  report(input, current.document, endText(current));
  return current;
}
