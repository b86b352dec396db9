import * as field from "../codec/fields.ts";
import type { BatchCommand, BatchedWrite, Command, IdempotencyKey } from "./commands.ts";

const batchedTypes = ["put", "delete", "increment", "append", "touch", "acknowledge"] as const;

/** Returns whether a command can be part of a `BatchCommand`. */
export function isBatched(command: Command): command is BatchedWrite["command"] {
  return batchedTypes.some((type) => type === command.type);
}

/** Size of the stored rows above which a leader refuses a `BatchCommand`. */
export const batchReadBytesMax = 256 * 1024;

/** Returns the fields of a batch. `commands` returns the form of any command, even this one. */
export function batchFields(
  commands: () => field.Field<Command>,
): field.Fields<Omit<BatchCommand, "type">> {
  const { text } = field;
  const idempotency = field.optional(
    field.struct<IdempotencyKey>({ key: text, fingerprint: text, client: text }),
  );
  const write = new field.Field<BatchedWrite>(
    (writer, each) => {
      commands().write(writer, each.command);
      idempotency.write(writer, each.idempotency);
    },
    (reader) => {
      const command = commands().read(reader);
      return isBatched(command)
        ? { command, idempotency: idempotency.read(reader) }
        : field.refuse("malformed", `a batch cannot contain a ${command.type}`);
    },
  );
  return { writes: field.list(write, 3) };
}
