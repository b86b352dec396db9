import type { Namespace } from "../../data/keyspace/namespace-service.ts";
import type { EtcdMembers } from "./members.ts";
import type { ResponseHeader } from "./messages.ts";
import type { Rpc } from "./rpc.ts";

/** A call whose client is known and whose namespace is open. */
export interface ServedCall {
  readonly rpc: Rpc;
  readonly namespace: Namespace;
  readonly members: EtcdMembers;
  /** Returns the `host:port` at which clients reach the port of the call. */
  readonly address: () => string;
  readonly header: (revision: number) => ResponseHeader;
  /** Ends the call with the error for an exception. */
  readonly fail: (thrown: unknown) => void;
}
