/**
 * Thrown when the program breaks one of its own invariants. Do not catch it: the process must stop,
 * because its state can no longer be trusted. Within a log entry, only that replica halts.
 */
export class InvariantViolation extends Error {
  override readonly name = "InvariantViolation";
}

/**
 * Throws `InvariantViolation` if an invariant does not hold, in production too. The process then
 * stops. Use it for programmer errors only. Input from clients, peers and disks may be wrong, so
 * check it and refuse it instead.
 *
 * @param whatBroke the sentence that an operator sees. Cite the number of the invariant if it has
 *   one.
 */
export function assert(condition: boolean, whatBroke: string): asserts condition {
  if (!condition) {
    throw new InvariantViolation(whatBroke);
  }
}

/**
 * Marks a `default` branch that never runs, because the switch above it handles all cases. The
 * compiler checks this. The exception catches a value whose type was cast wrongly.
 */
export function unreachable(value: never): never {
  throw new InvariantViolation(`unreachable case: ${JSON.stringify(value)}`);
}
