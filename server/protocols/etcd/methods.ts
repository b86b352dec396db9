import type protobuf from "protobufjs";
import { type KeyRequest, namespaceLimits, mayWrite } from "../../../storage/namespace/requests.ts";
import { etcdErrors, unimplemented } from "./errors.ts";
import { answerMessage, isLong } from "./key-answers.ts";
import { deleteOf, putOf, rangeOf, txnOf } from "./key-requests.ts";
import { idOf } from "./members.ts";
import { bigintOf, etcdVersion, type Int64, int64Of, numberOf, schema } from "./messages.ts";
import type { ServedCall } from "./served-call.ts";
import { EtcdWatchStream } from "./watch-stream.ts";

/** A method of the protocol. */
export interface EtcdMethod {
  readonly name: string;
  readonly requestType: protobuf.Type;
  readonly responseType: protobuf.Type;
  readonly isStream: boolean;
  /** Resolves to the answer. A stream gets no message, and resolves to null at its end. */
  readonly run: (served: ServedCall, message: never) => Promise<object | null>;
}

interface LeaseMessage {
  readonly ID: Int64;
}

/** Number of renewals of one stream that may be in progress. */
const renewalsMax = 64;
const alarmNoSpace = 1;

/** The methods by their paths in gRPC. */
export const grpcMethods = new Map<string, EtcdMethod>();
/** The methods by their paths in the JSON gateway, without the version. */
export const gatewayMethods = new Map<string, EtcdMethod>();

/** Adds a method to both tables. `fullName` is `SERVICE/METHOD`. */
export function define(
  fullName: string,
  paths: readonly string[],
  run: EtcdMethod["run"],
  protoPackage = "etcdserverpb",
): EtcdMethod {
  const [service = "", name = ""] = fullName.split("/");
  const declared = schema.lookupService(`.${protoPackage}.${service}`).methods[name];
  if (!declared?.resolvedRequestType || !declared.resolvedResponseType) {
    throw new Error(`the files in proto/ do not have ${fullName}`);
  }
  const { resolvedRequestType: requestType, resolvedResponseType: responseType } = declared;
  const method = {
    name,
    requestType,
    responseType,
    isStream: declared.responseStream === true,
    run,
  };
  grpcMethods.set(`/${protoPackage}.${fullName}`, method);
  paths.forEach((path) => gatewayMethods.set(path, method));
  return method;
}

const responseTypes = {
  range: schema.lookupType("RangeResponse"),
  put: schema.lookupType("PutResponse"),
  delete: schema.lookupType("DeleteRangeResponse"),
  txn: schema.lookupType("TxnResponse"),
} as const;

function onKeys<Message>(requestOf: (message: Message) => KeyRequest) {
  return async (
    { namespace, rpc, header }: ServedCall,
    message: Message,
  ): Promise<object | null> => {
    const request = requestOf(message);
    if (request.type === "txn") {
      rpc.call.meter?.countTransaction(request);
    }
    const answer = await namespace.run(request, rpc.call, rpc.lists);
    const reply = answerMessage(answer, header(answer.revision));
    if (!isLong(answer)) {
      return reply;
    }
    await rpc.answerInPieces(responseTypes[answer.type], reply, mayWrite(request));
    return null;
  };
}

define("KV/Range", ["kv/range"], onKeys(rangeOf));
define("KV/Put", ["kv/put"], onKeys(putOf));
define("KV/DeleteRange", ["kv/deleterange"], onKeys(deleteOf));
define("KV/Txn", ["kv/txn"], onKeys(txnOf));
define("KV/Compact", ["kv/compaction"], compact);
define("Watch/Watch", ["watch"], (served) => new EtcdWatchStream(served).run().then(() => null));
define("Lease/LeaseGrant", ["lease/grant"], grant);
define("Lease/LeaseRevoke", ["lease/revoke", "kv/lease/revoke"], revoke);
const renewal = define("Lease/LeaseKeepAlive", ["lease/keepalive"], keepAlive);
define("Lease/LeaseTimeToLive", ["lease/timetolive", "kv/lease/timetolive"], timeToLive);
define("Lease/LeaseLeases", ["lease/leases", "kv/lease/leases"], leases);
define("Maintenance/Status", ["maintenance/status"], status);
define("Maintenance/Alarm", ["maintenance/alarm"], alarms);
define("Maintenance/Defragment", ["maintenance/defragment"], defragment);
define("Auth/AuthStatus", ["auth/status"], authStatus);

/** The method `MemberList`. Clients call it before they authenticate, too. */
export const memberList: EtcdMethod = define(
  "Cluster/MemberList",
  ["cluster/member/list"],
  members,
);

/** The method `Authenticate`. It runs after the password has been accepted as a token. */
export const authenticate: EtcdMethod = define("Auth/Authenticate", ["auth/authenticate"], login);

async function compact(
  { namespace, rpc, header }: ServedCall,
  message: { readonly revision: Int64; readonly physical: boolean },
): Promise<object> {
  const wanted = numberOf(message.revision);
  if (wanted < 0) {
    throw etcdErrors.compacted;
  }
  return { header: header((await namespace.compact(wanted, message.physical, rpc.call)).revision) };
}

async function grant(
  { namespace, rpc, header }: ServedCall,
  { ID, TTL }: LeaseMessage & { readonly TTL: Int64 },
): Promise<object> {
  const seconds = Math.max(namespaceLimits.ttlSecondsMin, numberOf(TTL));
  const { revision, id, ttlSeconds } = await namespace.grant(bigintOf(ID), seconds, rpc.call);
  return { header: header(revision), ID: int64Of(id), TTL: ttlSeconds };
}

async function revoke(
  { namespace, rpc, header }: ServedCall,
  { ID }: LeaseMessage,
): Promise<object> {
  return { header: header((await namespace.revoke(bigintOf(ID), rpc.call)).revision) };
}

/** Renews several leases at a time, and answers in the order of the requests. */
async function keepAlive({ namespace, rpc, header, fail }: ServedCall): Promise<null> {
  rpc.call.becomeWatcher();
  const answered: Promise<unknown>[] = [];
  for (let next; (next = await rpc.receive(renewal.requestType)) !== null;) {
    const { ID } = next as LeaseMessage;
    const renewed = Promise.all([namespace.renew(bigintOf(ID), rpc.call), answered.at(-1)]);
    const sent = renewed.then(([{ revision, ttlSeconds }]) =>
      rpc.send(renewal.responseType, { header: header(revision), ID, TTL: ttlSeconds }),
    );
    if (answered.push(sent.catch(fail)) >= renewalsMax) {
      await answered.shift();
    }
    await rpc.room;
  }
  await answered.at(-1);
  return null;
}

async function timeToLive(
  { namespace, rpc, header }: ServedCall,
  { ID, keys }: LeaseMessage & { readonly keys: boolean },
): Promise<object> {
  const lease = await namespace.lease(bigintOf(ID), keys, rpc.call);
  const times = { TTL: lease.remainingSeconds, grantedTTL: lease.grantedSeconds };
  return { header: header(lease.revision), ID, ...times, keys: lease.keys };
}

async function leases({ namespace, rpc, header }: ServedCall): Promise<object> {
  const { revision, ids } = await namespace.leases(rpc.call);
  return { header: header(revision), leases: ids.map((id) => ({ ID: int64Of(id) })) };
}

async function status({ namespace, rpc, header, members }: ServedCall): Promise<object> {
  const { revision, usedBytes } = await namespace.status(false, rpc.call);
  const leader = members.view.leaderOf(namespace.shard);
  const indexes = members.view.indexesOf(namespace.shard);
  // etcdctl divides by the size, which is never 0 in etcd.
  const size = Math.max(1, usedBytes);
  return {
    header: header(revision),
    version: etcdVersion,
    dbSize: size,
    dbSizeInUse: size,
    leader: leader === null ? 0 : idOf(leader),
    raftIndex: indexes?.committed,
    raftAppliedIndex: indexes?.applied,
    raftTerm: members.view.termOf(namespace.shard),
    errors: [
      ...(leader === null ? [etcdErrors.noLeader.message] : []),
      ...(namespace.isFull(usedBytes) ? ["alarm:NOSPACE"] : []),
    ],
  };
}

async function alarms(
  { namespace, rpc, header, members }: ServedCall,
  { action, alarm }: { readonly action: number; readonly alarm: number },
): Promise<object> {
  if (action !== 0) {
    throw unimplemented("raising or clearing an alarm");
  }
  const { revision, usedBytes } = await namespace.status(true, rpc.call);
  const isListed = namespace.isFull(usedBytes) && (alarm === 0 || alarm === alarmNoSpace);
  const noSpace = { memberID: members.ownId, alarm: alarmNoSpace };
  return { header: header(revision), alarms: isListed ? [noSpace] : [] };
}

async function defragment({ namespace, rpc, header }: ServedCall): Promise<object> {
  return { header: header((await namespace.swept(rpc.call)).revision) };
}

async function members(
  served: ServedCall,
  message: { readonly linearizable: boolean },
): Promise<object> {
  const { namespace, rpc, header, address } = served;
  if (message.linearizable) {
    await namespace.status(true, rpc.call);
  }
  return { header: header(0), members: await served.members.list(namespace.name, address()) };
}

async function authStatus({ namespace, rpc, header }: ServedCall): Promise<object> {
  const { revision } = await namespace.status(false, rpc.call);
  const { kind, epoch } = rpc.call.principal;
  // etcd counts the changes of users and roles from 1.
  return { header: header(revision), enabled: kind !== "open", authRevision: epoch + 1 };
}

async function login(
  { namespace, rpc, header }: ServedCall,
  { password }: { readonly password: string },
): Promise<object> {
  return { header: header((await namespace.status(false, rpc.call)).revision), token: password };
}
