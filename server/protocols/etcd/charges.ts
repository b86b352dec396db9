import { type GrpcCode, etcdErrorOf } from "./errors.ts";
import type { DeleteMessage, TxnMessage } from "./key-requests.ts";
import type { EtcdMethod } from "./methods.ts";
import type { Rpc } from "./rpc.ts";

/** The methods that only describe the cluster. */
const uncounted = new Set(["Status", "Alarm", "MemberList", "AuthStatus"]);
/** The methods that renew or end something that a user holds. */
const free = new Set(["LeaseKeepAlive", "LeaseRevoke", "Unlock", "Resign"]);
/** The methods that are free with some messages. */
const releases = new Map<string, (message: never) => boolean>([
  ["DeleteRange", isUnlock],
  ["Txn", isResignation],
]);
const clientsFaults = new Set<GrpcCode | undefined>([
  "InvalidArgument",
  "NotFound",
  "PermissionDenied",
]);
/** The key of a lock ends with the id of its lease. The node's own ids are this long. */
const lockKey = /\/[0-9a-f]{12,16}$/;

/**
 * Charges a call to its user, and resolves to its message. A stream has none. A call over the limit
 * waits before its message is read, so that it holds little memory.
 */
export function chargedMessage(rpc: Rpc, method: EtcdMethod): Promise<object | null> | null {
  const receive = () => (method.isStream ? null : rpc.receiveOnly(method.requestType));
  if (rpc.call.principal.user === null || uncounted.has(method.name)) {
    return receive();
  }
  const charged = () => rpc.charge(free.has(method.name))?.then(receive) ?? receive();
  const isRelease = releases.get(method.name);
  return isRelease !== undefined && rpc.call.userMeter?.hasLimit === true
    ? rpc.isSmall().then((isSmall) => (isSmall ? chargedLate(rpc, method, isRelease) : charged()))
    : charged();
}

/** Reads a message before it charges the call, because only the message shows if that is free. */
async function chargedLate(
  rpc: Rpc,
  method: EtcdMethod,
  isRelease: (message: never) => boolean,
): Promise<object> {
  const message = await rpc.receiveOnly(method.requestType);
  // The message was decoded with the type that the method declares.
  await rpc.charge(isRelease(message as never));
  rpc.call.meter?.countIn(rpc.input.receivedBytes);
  return message;
}

/** The libraries of etcd release a lock by deleting its key. */
function isUnlock({ key, range_end: end }: DeleteMessage): boolean {
  return end.length === 0 && lockKey.test(Buffer.from(key).toString("latin1"));
}

/** Go's `Election.Resign` deletes the leader's key if a comparison holds. */
function isResignation({ compare, success, failure }: TxnMessage): boolean {
  const [deletion, ...others] = [...success, ...failure].map((it) => it.request_delete_range);
  const isSingle =
    compare.length === 1 && compare[0]?.range_end.length === 0 && others.length === 0;
  return isSingle && !!deletion && isUnlock(deletion);
}

/** Charges a free call that has failed; see `CallMeter.chargeFailure`. */
export function chargeFailure(rpc: Rpc, thrown: unknown): Promise<void> | null {
  const isClientsFault = rpc.outcome === null && clientsFaults.has(etcdErrorOf(thrown)?.code);
  return isClientsFault ? (rpc.call.meter?.chargeFailure() ?? null) : null;
}
