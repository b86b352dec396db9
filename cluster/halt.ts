/**
 * Why a replica has halted: applying a log entry has thrown an exception. It names no key and no
 * value, so every client may see it. See cluster/multiraft/replica/README.md.
 */
export interface Halt {
  readonly index: number;
  /** Kind of the command that has thrown, such as `increment`. */
  readonly command: string;
  /** Class and message of the exception. */
  readonly error: string;
}

/** Returns a phrase such as `entry 57 (increment), which throws "TypeError: …"`. */
export function haltText({ index, command, error }: Halt): string {
  return `entry ${index} (${command}), which throws "${error}"`;
}

/** The section of the manual about halted shards. */
export const haltManual = "docs/recovery.md#a-shard-has-halted";
