import { lowestServedLevel } from "../../../cluster/feature-level.ts";
import { isShort, revisionOfClock, shortRevisionOf } from "../../../cluster/jumps.ts";
import type { RevisionJump } from "../../../cluster/multiraft/interfaces/options.ts";
import { Revision } from "../../../cluster/types.ts";
import { encodeWith } from "../../../storage/codec/wire-codec.ts";
import { encodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import { envelopeField } from "../../../storage/namespace/message-codec.ts";

/** The facts from which a leader decides how to raise the revisions of its shard. */
export interface RaiseOptions {
  readonly nowMs: number;
  /** The revision of the shard if it is a namespace that can take a command, otherwise null. */
  readonly namespaceRevision: number | null;
  readonly acceptsOldCopy: boolean;
}

/**
 * Returns how a shard raises its revisions after an outage. Its voters may have been started from
 * copies of their directories, and would then reuse the revisions of lost writes. That cannot be
 * detected, so the raise must also be harmless after an ordinary outage.
 */
export function raiseOf({ nowMs, namespaceRevision, acceptsOldCopy }: RaiseOptions): RevisionJump {
  const floor = Revision(revisionOfClock(nowMs));
  if (namespaceRevision === null || namespaceRevision >= floor) {
    return { floor, commands: [] };
  }
  const envelope = { level: lowestServedLevel, request: null };
  // Unlike a skip, this ends the history and the chance of an import. So it needs an operator.
  if (acceptsOldCopy && namespaceRevision === 1) {
    const command = { type: "revive" } as const;
    return {
      floor,
      commands: [encodeCommandEnvelope({ ...envelope, idempotency: null, command })],
    };
  }
  // A copy may be from before a jump, so only the whole clock is sure to pass its lost revisions.
  const revision = isShort(namespaceRevision) && !acceptsOldCopy ? shortRevisionOf(floor) : floor;
  const command = { type: "skip", revision } as const;
  return { floor, commands: [encodeWith(envelopeField.write, { ...envelope, command })] };
}
