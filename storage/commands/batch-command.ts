import * as field from "../codec/fields.ts";
import type { BatchCommand, BatchedWrite, Command, IdempotencyKey } from "./commands.ts";
import type { CommandDescription } from "./description.ts";
import { rowOf, singleDescriptions } from "./key-descriptions.ts";

/** Returns whether a command can be part of a `BatchCommand`. */
export function isBatched(command: Command): command is BatchedWrite["command"] {
  return command.type in singleDescriptions;
}

/** Size of the stored rows above which a leader refuses a `BatchCommand`. */
export const batchReadBytesMax = 256 * 1024;

/** Returns the description of a batch. `commands` returns the binary form of any command. */
export function describeBatch(
  commands: () => field.Field<Command>,
): CommandDescription<BatchCommand> {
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
  return {
    code: 25,
    fields: { writes: field.list(write) },
    targets: ({ writes }) => writes.flatMap(({ command }) => rowOf(command).targets(command)),
    fences: ({ writes }) => writes.flatMap(({ command }) => rowOf(command).fences(command)),
    joins: ({ writes }) => writes.flatMap(({ command }) => rowOf(command).joins(command)),
    hasResource: false,
    grows: ({ writes }, shard) =>
      writes.some(({ command }) => rowOf(command).grows(command, shard)),
    deadline: ({ writes }, shard) =>
      writes.some(({ command }) => rowOf(command).deadline(command, shard) !== null) ? "key" : null,
    uses: ({ writes }, shard) =>
      writes.flatMap(({ command }) => rowOf(command).uses(command, shard)),
    // One locked key must not delay the other writes. So the batch is refused, and each write is
    // sent again by itself.
    waits: () => false,
    // Stop at the limit, because finding a length can read the whole value.
    reads: ({ writes }, sizes) =>
      writes.reduce(
        (sum, { command }) =>
          sum > batchReadBytesMax ? sum : sum + rowOf(command).reads(command, sizes),
        0,
      ),
    needs: ({ writes }) => writes.flatMap(({ command }) => rowOf(command).needs(command)),
  };
}
