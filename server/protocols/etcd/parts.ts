import type { LiveCertificate } from "../../../cluster/transport/certificate.ts";
import type { AccessControl } from "../../base/access/access-control.ts";
import type { AuditLog } from "../../base/access/audit-log.ts";
import type { Budget } from "../../base/budget/budget.ts";
import type { Config } from "../../base/config/config.ts";
import type { Keyspace } from "../../data/keyspace/keyspace.ts";
import type { Namespaces } from "../../data/keyspace/namespace-service.ts";
import type { Log } from "../../base/runtime/log.ts";
import type { Instruments } from "../../telemetry/instruments.ts";
import type { Credentials, Identities } from "./identities.ts";
import type { MemberView } from "./members.ts";
import type { PendingCalls } from "./port-call.ts";
import type { Rpc } from "./rpc.ts";

/** The answer to a request of HTTP that is not a method. */
export type PlainAnswer = readonly [status: number, body: object | string];

/** A method of gRPC that needs neither a token nor an open namespace. */
export interface PublicMethod {
  readonly name: string;
  readonly isStream: boolean;
  readonly serve: (rpc: Rpc) => Promise<void>;
}

/** The part of a port that monitoring uses. */
export interface Probes {
  /** The methods by their paths. */
  readonly methods: ReadonlyMap<string, PublicMethod>;
  /** The paths that `answer` serves for GET. */
  readonly paths: readonly string[];
  answer(path: string, query: string, credentials: Credentials, rpc: Rpc): Promise<PlainAnswer>;
}

/** The parts of a node that its etcd ports use. */
export interface EtcdParts {
  readonly config: Config;
  readonly log: Log;
  readonly namespaces: Namespaces;
  readonly keyspace: Pick<Keyspace, "listener">;
  readonly view: MemberView;
  /** Certificate for clients. Null if they use no TLS. */
  readonly certificate: LiveCertificate | null;
  readonly access: AccessControl;
  readonly audit: AuditLog;
  readonly budget: Budget;
  readonly pendingCalls: PendingCalls;
  readonly instruments: Instruments;
  /** Creates the probes for the port of a namespace. */
  readonly probesOf: (parts: EtcdParts, name: string, identities: Identities) => Probes;
}
