/* Adds the Lock and Election services to the table of methods. */
import type { KeyRequest } from "../../../../storage/namespace/requests.ts";
import { Contenders, onlyIf, removal } from "../../../data/namespaces/contenders.ts";
import { EtcdError } from "../errors.ts";
import { kvMessage } from "../key-answers.ts";
import { keyOf } from "../key-requests.ts";
import {
  bigintOf,
  type Bytes,
  bytesOf,
  type Int64,
  int64Of,
  numberOf,
  schema,
} from "../messages.ts";
import { define } from "../methods.ts";
import type { ServedCall } from "../served-call.ts";

interface NameMessage {
  readonly name: Bytes;
}

interface LockMessage extends NameMessage {
  readonly lease: Int64;
}

interface ValueMessage {
  readonly value: Bytes;
}

interface LeaderMessage {
  readonly leader: { readonly key: Bytes; readonly rev: Int64 } | null;
}

const leaderRequest = schema.lookupType("LeaderRequest");
const leaderResponse = schema.lookupType("LeaderResponse");

// Clients compare these texts.
const expired = new EtcdError("Unknown", "mutex: session is expired");
const noLeader = new EtcdError("Unknown", "election: no leader");
const notLeader = new EtcdError("Unknown", "election: not leader");
const noLeaderKey = new EtcdError("Unknown", '"leader" field must be provided');

define("Lock/Lock", ["lock/lock"], lock, "v3lockpb");
define("Lock/Unlock", ["lock/unlock"], unlock, "v3lockpb");
define("Election/Campaign", ["election/campaign"], campaign, "v3electionpb");
define("Election/Proclaim", ["election/proclaim"], proclaim, "v3electionpb");
define("Election/Resign", ["election/resign"], resign, "v3electionpb");
define("Election/Leader", ["election/leader"], leader, "v3electionpb");
define("Election/Observe", ["election/observe"], observe, "v3electionpb");

/** Waits for a lock, and answers with the key that holds it. */
async function lock(served: ServedCall, { name, lease }: LockMessage): Promise<object> {
  const won = await contendersOf(served, name).win(bigintOf(lease), new Uint8Array(0));
  if (won === null) {
    throw expired;
  }
  return { header: served.header(won.revision), key: won.kv.key };
}

/** Deletes the key that holds a lock. */
async function unlock(
  { namespace, rpc, header }: ServedCall,
  { key }: { readonly key: Bytes },
): Promise<object> {
  return { header: header((await namespace.run(removal(keyOf(key)), rpc.call)).revision) };
}

/** Waits until the client leads, and answers with the proof that `proclaim` and `resign` need. */
async function campaign(
  served: ServedCall,
  { name, lease, value }: LockMessage & ValueMessage,
): Promise<object> {
  const kv = (await contendersOf(served, name).win(bigintOf(lease), bytesOf(value)))?.kv;
  if (kv === undefined) {
    throw expired;
  }
  const proof = { name: bytesOf(name), key: kv.key, rev: kv.createRevision };
  return { header: served.header(kv.modRevision), leader: { ...proof, lease: int64Of(kv.lease) } };
}

/** Changes the value of the leader. */
async function proclaim(
  { namespace, rpc, header }: ServedCall,
  message: LeaderMessage & ValueMessage,
): Promise<object> {
  const value = bytesOf(message.value);
  const request = asLeader(message, (key) => ({
    type: "put",
    key,
    value,
    lease: null,
    wantPrevious: false,
  }));
  const answer = await namespace.run(request, rpc.call);
  if (answer.type !== "txn" || !answer.succeeded) {
    throw notLeader;
  }
  return { header: header(answer.revision) };
}

/** Ends a leadership. Succeeds, too, if it has ended already. */
async function resign(
  { namespace, rpc, header }: ServedCall,
  message: LeaderMessage,
): Promise<object> {
  return { header: header((await namespace.run(asLeader(message, removal), rpc.call)).revision) };
}

/** Answers with the key and the value of the leader. */
async function leader(served: ServedCall, { name }: NameMessage): Promise<object> {
  const { kv, revision } = await contendersOf(served, name).first(0);
  if (kv === undefined) {
    throw noLeader;
  }
  return { header: served.header(revision), kv: kvMessage(kv) };
}

/** Sends each leader and each of its values, in their order, until the call is over. */
async function observe(served: ServedCall): Promise<null> {
  const { rpc, header } = served;
  const { name } = (await rpc.receiveOnly(leaderRequest)) as NameMessage;
  await contendersOf(served, name).observe(
    (kv, revision) => rpc.send(leaderResponse, { header: header(revision), kv: kvMessage(kv) }),
    () => rpc.room,
  );
  return null;
}

function contendersOf({ namespace, rpc, fail }: ServedCall, name: Bytes): Contenders {
  return new Contenders({ namespace, call: rpc.call, fail }, bytesOf(name));
}

/** Returns a transaction that changes the key of a leader, if that key still exists. */
function asLeader(message: LeaderMessage, change: (key: Uint8Array) => KeyRequest): KeyRequest {
  if (!message.leader) {
    throw noLeaderKey;
  }
  const key = keyOf(message.leader.key);
  // The revision 0 would match a key that does not exist.
  return onlyIf(key, "createRevision", numberOf(message.leader.rev) || -1, change(key));
}
