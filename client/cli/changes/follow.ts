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

/**
 * Starts one reconfiguration after the other, and follows them. With `--dry-run`, prints their
 * plans.
 */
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
    for (const reconfiguration of open) {
      isDone = (await showProgress(input, caller, reconfiguration)).state === "done" && isDone;
      open.delete(reconfiguration);
    }
    if (!isDone) {
      throw new Exit(exitCodes.error);
    }
  });
}

/**
 * Shows the progress of a reconfiguration until it ends. The reconfiguration goes on if this
 * command is interrupted.
 */
export async function follow(
  input: Input,
  caller: Caller,
  reconfiguration: PrintedReconfiguration,
): Promise<void> {
  await withAdvice(new Set(hasEnded(reconfiguration) ? [] : [reconfiguration]), () =>
    showProgress(input, caller, reconfiguration),
  );
}

function printPlan(input: Input, reconfiguration: PrintedReconfiguration): void {
  if (formatOf(input) === "json") {
    printJson(reconfiguration.document);
  } else {
    planLines(reconfiguration).forEach((line) => print(line));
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
  const countOf = (reconfiguration: PrintedReconfiguration): number =>
    movesArcs(reconfiguration)
      ? reconfiguration.movedKeyCount
      : Math.round(reconfiguration.progress * reconfiguration.moves.length);
  const progress = startProgress(`Job ${first.id}${movesArcs(first) ? ", keys" : ""}`, 1);
  let reconfiguration = first;
  let shown: string | null = null;
  try {
    while (!hasEnded(reconfiguration)) {
      // The first state is old if this command has followed another reconfiguration meanwhile.
      await sleep(reconfiguration === first ? 0 : pollMs, caller.closing);
      const next = reconfigurationOf(
        await callJson(caller, "GET", jobPath(String(reconfiguration.id))),
      );
      progress.advance(
        countOf(next) - (reconfiguration === first ? 0 : countOf(reconfiguration)),
        next.progress,
      );
      reconfiguration = next;
      if (
        reconfiguration.waiting !== shown &&
        reconfiguration.waiting !== null &&
        !hasEnded(reconfiguration)
      ) {
        progress.end();
        note(`job ${reconfiguration.id} waits: ${reconfiguration.waiting}`);
      }
      shown = reconfiguration.waiting;
    }
  } finally {
    progress.end();
  }
  report(input, reconfiguration.document, endText(reconfiguration));
  return reconfiguration;
}
