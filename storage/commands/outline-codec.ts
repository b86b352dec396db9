import type {
  EntryId,
  LogOutline,
  TermStart,
} from "../../cluster/multiraft/interfaces/term-history.ts";
import { type Field, list, struct, uint } from "../codec/fields.ts";

const id = { index: uint, term: uint };

/** The index and the term of an entry. */
export const entryIdField: Field<EntryId> = struct<EntryId>(id);

/** The outline of a log, as nodes send it to each other. */
export const outlineField: Field<LogOutline> = struct<LogOutline>({
  last: entryIdField,
  starts: list(struct<TermStart>({ ...id, previousTerm: uint })),
});
