import type { ArcCommand } from "../../../storage/commands/arc-commands.ts";
import type { Protocol } from "../transactions/steps.ts";

/** The commands of arc moves. All must be harmless when they are repeated. */
export const arcSteps: Protocol<ArcCommand> = {
  isStep: (command): command is ArcCommand => command.type.startsWith("arcs_"),
  needsId: () => false,
};

/** The steps that every complete move has in the logs of its two shards. */
export const usualSteps = ["open", "copy", "release", "activate", "purge"] as const;

/** A step as storage/arcs/README.md names it. */
export type StepName = (typeof usualSteps)[number] | "pace" | "cancel" | "publish";

export function nameOf(command: ArcCommand): StepName {
  if (command.type === "arcs_store") {
    return command.released === null ? "copy" : "activate";
  }
  return command.type.slice("arcs_".length) as StepName;
}

/** Returns the id of the move to which a command belongs. */
export function moveOf(command: ArcCommand): number {
  if (command.type === "arcs_align") {
    return command.lastMove;
  }
  return command.type === "arcs_open" ? command.move.id : command.id;
}
