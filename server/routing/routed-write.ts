import { lightBytesMax } from "../../cluster/multiraft/replica/turn-limits.ts";
import type { ShardId } from "../../cluster/types.ts";
import { batchReadBytesMax } from "../../storage/commands/batch-command.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { shareOf } from "../../storage/commands/command-table.ts";
import type { Command, CommandEnvelope, RequestId } from "../../storage/commands/commands.ts";
import type { ReadEstimate } from "../../storage/machine/stored-bytes.ts";
import type { RequestWindow } from "./request-window.ts";

/** A command up to this size is covered by the memory that every request reserves. */
const freeBytes = 8 * 1024;
/** Copies of a command in memory: request, log entry, messages to followers, and new state. */
const formsOfCommand = 4;

/**
 * Maximum number of bytes that may wait for the connection to another node before large requests
 * and answers are refused. Raft's messages use the same connection.
 */
export const backlogBytesMax = 8 * 1024 * 1024;

/**
 * Returns the number of bytes that a leader reserves for a command until it is applied. `weight` is
 * the number of bytes that applying the command reads and writes.
 */
export function bytesHeldFor(weight: number): number {
  return weight <= freeBytes ? 0 : formsOfCommand * weight;
}

/**
 * Returns the weight with which a leader proposes a command of `bytes`; see `TurnBudget`.
 *
 * A batch counts as light, like the small writes that it replaces. Returns null if its writes are
 * not small, because they change large values. The leader then refuses it, and gets each alone.
 */
export function weightOf(command: Command, bytes: number, estimate: ReadEstimate): number | null {
  const weight = bytes + estimate.storedBytes + estimate.sharedBytes;
  const share = shareOf(command);
  if (share !== null) {
    return share === "heavy"
      ? Math.max(weight, lightBytesMax + 1)
      : Math.min(weight, lightBytesMax);
  }
  if (command.type !== "batch") {
    return weight;
  }
  const isLight =
    estimate.storedBytes <= batchReadBytesMax && weight <= command.writes.length * lightBytesMax;
  return isLight ? Math.min(weight, lightBytesMax) : null;
}

/** Encodes a command, with or without a request id. */
export type CommandEncoder<Envelope> = (
  envelope: Envelope,
  request: RequestId | null,
) => Uint8Array;

type KeyEnvelope = Omit<CommandEnvelope, "request">;

/** The `CommandEncoder` for data shards. */
export const encodeForKeys: CommandEncoder<KeyEnvelope> = (
  { level, idempotency, command },
  request,
) => encodeCommandEnvelope({ level, request, idempotency, command });

/**
 * One write and its encoded command. A write that only this node proposes needs no request id,
 * because its position in the log reveals its outcome. A forwarded write gets a request id, which
 * all its retries share.
 */
export class RoutedWrite<Envelope = KeyEnvelope> {
  readonly #window: RequestWindow;
  readonly #encoder: CommandEncoder<Envelope>;
  readonly envelope: Envelope;
  /** The request id, and the shard for which it counts. Null until the write is forwarded. */
  #request: { readonly shard: ShardId; readonly id: RequestId } | null = null;
  #bytes: Uint8Array | null = null;

  constructor(window: RequestWindow, envelope: Envelope, encoder: CommandEncoder<Envelope>) {
    this.#window = window;
    this.#encoder = encoder;
    this.envelope = envelope;
  }

  /**
   * Returns the encoded command for a proposal on this node. If the write was forwarded before, the
   * command keeps its request id, because the forwarded copy may still be applied.
   */
  localBytes(shard: ShardId): Uint8Array {
    this.#follow(shard);
    return this.#bytes ?? this.#encoder(this.envelope, null);
  }

  /** The request id in the last encoded command, or null. */
  get request(): RequestId | null {
    return this.#request?.id ?? null;
  }

  forwardedBytes(shard: ShardId): Uint8Array {
    this.#follow(shard);
    this.#request ??= { shard, id: this.#window.open(shard) };
    this.#bytes ??= this.#encoder(this.envelope, this.#request.id);
    return this.#bytes;
  }

  close(): void {
    if (this.#request !== null) {
      this.#window.close(this.#request.shard, this.#request.id);
    }
    this.#request = null;
    this.#bytes = null;
  }

  /** Gives up the request id if the key has moved to another shard, which has its own numbers. */
  #follow(shard: ShardId): void {
    if (this.#request?.shard !== shard) {
      this.close();
    }
  }
}
