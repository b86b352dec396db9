import { shellWord } from "../../../cluster/diagnosis/shell-word.ts";
import type { Caller } from "../../connection/caller.ts";
import { sleep } from "../../base/time.ts";
import { contextMembers } from "../connect/context-file.ts";
import type { Input } from "../base/input.ts";
import { commandFor } from "./arguments.ts";
import { readBackups } from "./history.ts";

/** The clocks of two nodes may differ by this without putting a deletion before its moment. */
const skewMs = 250;

/**
 * Returns the lines that say how to undo a deletion which begins after this call. Returns null
 * unless continuous backup works, and if the client may not ask.
 */
export async function undoOfDeletion(
  input: Input,
  caller: Caller,
  prefix: string,
): Promise<string | null> {
  const timeout = input.duration("timeout") ?? "2s";
  const { schedule, continuous } = (await readBackups(caller, { timeout })) ?? {};
  if (!schedule || !continuous?.pointAt || continuous.waiting !== null) {
    return null;
  }
  await sleep(skewMs, caller.closing);
  const restore = commandFor("restore")(schedule.target, continuous.isEncrypted);
  const command = `${restore} --at ${continuous.now.toISOString()} --prefix=${shellWord(prefix)}`;
  // A restore takes no bounds, so `--exact` would destroy later writes outside of them.
  const isRange = input.isTyped("start") || input.isTyped("end");
  const words = [command, isRange ? "--on-conflict skip" : "--exact", ...connectionWords(input)];
  const also = isRange ? "deletions" : "changes";
  return `This undoes it, and all later ${also} with this prefix:\n  ${words.join(" ")}`;
}

/** Returns the typed options that choose the cluster. A token stays out of terminals and logs. */
function connectionWords(input: Input): string[] {
  return ["context", ...contextMembers]
    .filter((name) => input.isTyped(name))
    .map((name) => {
      const value = input.text(name) ?? "";
      const isSecret = name === "token" && !value.startsWith("@");
      return `--${name}=${isSecret ? "TOKEN" : shellWord(value)}`;
    });
}
