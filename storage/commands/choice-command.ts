import * as field from "../codec/fields.ts";
import { type CommandDescriptions, never, none, nothing, plain } from "./description.ts";

/**
 * Binds an Idempotency-Key to the keys that a node has chosen for a request on a prefix. The result
 * repeats the choice, so its kept answer gives every repetition the first one. A command without a
 * choice only asks for that answer, and is not kept.
 */
export interface ChoiceCommand {
  readonly type: "keep_choice";
  readonly prefix: Uint8Array;
  readonly choice: readonly Uint8Array[] | null;
}

/** The result of this command. */
export interface ChoiceResult {
  readonly type: "choice";
  readonly choice: readonly Uint8Array[] | null;
}

const choice = field.optional(field.list(field.bytes));

/** The description of this command, for the command table. */
export const choiceDescriptions: CommandDescriptions<ChoiceCommand> = {
  keep_choice: {
    ...plain,
    code: 90,
    fields: { prefix: field.bytes, choice },
    targets: ({ prefix }) => [prefix],
    hasResource: true,
    // Takes and deletions must work on full disks, and kept answers have a limit of their own.
    grows: never,
    deadline: nothing,
    uses: none,
    reads: () => 0,
    // A user only gets its own answers, and the commands that act on a choice need rights.
    needs: none,
  },
};

/** The form of its result. */
export const choiceResultForms: field.Forms<ChoiceResult> = {
  choice: { code: 90, fields: { choice } },
};
