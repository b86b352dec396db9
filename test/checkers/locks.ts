/**
 * A lock that a client has acquired. `call` and `return` are positions in a common order of all
 * calls and returns.
 */
export interface Grant {
  readonly lock: string;
  readonly owner: string;
  /** The fencing token: the revision at which the lock was acquired. */
  readonly token: number;
  readonly call: number;
  readonly return: number;
}

/**
 * An accepted write that was protected by a fencing token. `revision` is its revision in the lock's
 * shard.
 */
export interface FencedWrite {
  readonly lock: string;
  readonly token: number;
  readonly revision: number;
}

/**
 * A wait that ended without the lock, and the state of the lock that the client read right
 * afterwards.
 */
export interface LostWait {
  readonly lock: string;
  readonly owner: string;
  /**
   * Whether the owner was still in the queue, or held the lock. Both are wrong after the wait has
   * ended.
   */
  readonly isThere: boolean;
}

/**
 * Returns a sentence for each violation in the history of locks:
 *
 * - a token was given to two clients, or is lower than an earlier token;
 * - a write was accepted although a later token had been given out before;
 * - an owner was still in the queue after its wait had ended.
 *
 * Tokens and revisions of one shard have a common order, so the second check needs no clock.
 */
export function checkLocks(
  grants: readonly Grant[],
  writes: readonly FencedWrite[],
  lostWaits: readonly LostWait[],
): readonly string[] {
  const wrong = lostWaits
    .filter(({ isThere }) => isThere)
    .map(({ lock, owner }) => `${owner} is still there after it has waited for ${lock} in vain`);
  const owners = new Map<string, string>();
  const tokens = new Map<string, Set<number>>();
  for (const { lock, owner, token } of grants) {
    const key = `${lock}=${token}`;
    const known = owners.get(key);
    owners.set(key, owner);
    tokens.set(lock, (tokens.get(lock) ?? new Set()).add(token));
    if (known !== undefined) {
      wrong.push(`${key} was given to ${known} and to ${owner}`);
    }
  }
  wrong.push(...tokensThatGoBack(grants));
  for (const { lock, token, revision } of writes) {
    for (const other of tokens.get(lock) ?? []) {
      if (other > token && other < revision) {
        wrong.push(`${lock}=${token} wrote at ${revision}, but ${other} had been given out before`);
      }
    }
  }
  return wrong;
}

/**
 * Returns a sentence for each token that is too low: a higher token had already been given out when
 * this token was requested.
 */
function tokensThatGoBack(grants: readonly Grant[]): readonly string[] {
  const wrong: string[] = [];
  for (const grant of grants) {
    for (const earlier of grants) {
      if (
        earlier.lock === grant.lock &&
        earlier.return < grant.call &&
        earlier.token > grant.token
      ) {
        wrong.push(`${grant.lock}=${grant.token} was given out after ${earlier.token}`);
      }
    }
  }
  return wrong;
}
