import type { Revision } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { type CommandDescriptions, ofNodes } from "./description.ts";

/**
 * Raises the revision of a shard to `revision`. From then on, only the parts that it has prepared
 * before can make a change at or below it. The result is `done`.
 */
export interface CloseCommand {
  readonly type: "revision_close";
  readonly revision: Revision;
}

/** The description of this command, for the command table. */
export const closeDescriptions: CommandDescriptions<CloseCommand> = {
  revision_close: {
    ...ofNodes,
    code: 58,
    fields: { revision: field.floor },
  },
};
