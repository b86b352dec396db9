/** Ends the calls of an adapter early while the cluster keeps refusing them. */
import type { FailureDetails } from "../base/errors.ts";
import { now } from "../base/time.ts";
import { givesUpOption } from "../connection/backoff.ts";
import { outageMs, silenceMsDefault } from "./circuit-breaker.ts";

/**
 * The methods that give up, with the position of their options. Deletions keep their time limit,
 * because a lost one leaves a stale value or a session behind.
 */
const optionsAt = new Map<string | symbol, number>([
  ["get", 1],
  ["increment", 1],
  ["txn", 1],
  ["put", 2],
  ["touch", 2],
  ["cas", 3],
]);

/**
 * Returns a client whose calls fail when they have been refused with `overloaded` for `limitMs`.
 * While such refusals go on, further calls fail as soon as each node has been asked. Every call is
 * still sent, so those that a node accepts succeed.
 */
export function givingUpAtOverload<Client extends object>(
  client: Client,
  limitMs: number = silenceMsDefault,
): Client {
  let overloadEndMs = -Infinity;
  const ruleOfCall = (): ((failure: FailureDetails) => boolean) => {
    let firstMs: number | undefined;
    return ({ code }) => {
      if (code !== "overloaded") {
        return false;
      }
      firstMs ??= now();
      const isLasting = now() <= overloadEndMs || now() - firstMs >= limitMs;
      if (isLasting) {
        overloadEndMs = now() + outageMs;
      }
      return isLasting;
    };
  };
  return new Proxy(client, {
    get(_, name) {
      const member: unknown = Reflect.get(client, name);
      if (typeof member !== "function") {
        return member;
      }
      return (...given: unknown[]): unknown => {
        const at = optionsAt.get(name);
        if (at !== undefined) {
          given[at] = { ...(given[at] as object), [givesUpOption]: ruleOfCall() };
        }
        return Reflect.apply(member, client, given);
      };
    },
  });
}
