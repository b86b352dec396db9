import type { deleteOf } from "./key-requests.ts";
import type { Method } from "./methods.ts";
import type { Rpc } from "./rpc.ts";

/** The methods that only describe the cluster. */
const uncounted = new Set(["Status", "Alarm", "MemberList", "AuthStatus"]);
/** The methods that renew or end something that a user holds. */
const free = new Set(["LeaseKeepAlive", "LeaseRevoke", "Unlock", "Resign"]);
/** The key of a lock ends with the id of its lease. The node's own ids are this long. */
const lockKey = /\/[0-9a-f]{12,16}$/;

/**
 * Charges a call to its user, and resolves to its message. A stream has none. A call over the limit
 * waits before its message is read, so that it holds little memory.
 */
export function chargedMessage(rpc: Rpc, method: Method): Promise<object | null> | null {
  const receive = () => (method.isStream ? null : rpc.receiveOnly(method.requestType));
  if (rpc.call.principal.user === null || uncounted.has(method.name)) {
    return receive();
  }
  if (method.name === "DeleteRange") {
    return chargedDeletion(rpc, method);
  }
  return rpc.charge(free.has(method.name))?.then(receive) ?? receive();
}

/** The libraries of etcd release a lock by deleting its key. */
async function chargedDeletion(rpc: Rpc, method: Method): Promise<object> {
  const message = await rpc.receiveOnly(method.requestType);
  const { key, range_end: end } = message as Parameters<typeof deleteOf>[0];
  await rpc.charge(end.length === 0 && lockKey.test(Buffer.from(key).toString("latin1")));
  rpc.call.countIn(key.length + end.length);
  return message;
}
