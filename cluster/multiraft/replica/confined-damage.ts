/** The error of a read that has met damage in one state. The store still works. */
export interface ConfinedDamage {
  readonly isConfined: true;
}

/** Returns whether an error is a `ConfinedDamage`. */
export function isConfinedDamage(error: unknown): boolean {
  return error instanceof Error && "isConfined" in error;
}

/** Returns the result of a read, or null if it meets confined damage, which the store records. */
export function unlessDamaged<T>(read: () => T): T | null {
  try {
    return read();
  } catch (error) {
    if (isConfinedDamage(error)) {
      return null;
    }
    throw error;
  }
}
