import type { IncomingHttpHeaders } from "node:http";
import type { AccessControl } from "../../base/access/access-control.ts";
import type { AuditLog } from "../../base/access/audit-log.ts";
import {
  authorizeCluster,
  noLongerValid,
  notConfirmed,
  notSureYet,
} from "../../base/access/authorize.ts";
import { RefusalWait } from "../../base/access/refusal-wait.ts";
import { suspended } from "../../base/access/revocation-bound.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Principal } from "../../base/api/principal.ts";
import type { Call } from "../../data/keyspace/call.ts";
import { type EtcdError, etcdErrors } from "./errors.ts";

/** The proof of who a client is. A token takes precedence over a certificate. */
export interface Credentials {
  readonly token: string | null;
  /** The common name in a verified client certificate. */
  readonly certified: string | null;
}

/** Returns the token of a call. gRPC has it in `token`, and the gateway in `Authorization`. */
export function tokenOf(headers: IncomingHttpHeaders): string | null {
  const written = headers["token"] ?? headers.authorization;
  return typeof written === "string" && written !== "" ? written.replace(/^bearer +/i, "") : null;
}

/** Finds out which client has made a call, and records refusals in the audit log. */
export class Identities {
  readonly #access: AccessControl;
  readonly #audit: AuditLog;
  readonly #namespace: string;
  readonly #wait: RefusalWait;

  constructor(access: AccessControl, audit: AuditLog, namespace: string) {
    this.#namespace = namespace;
    this.#access = access;
    this.#audit = audit;
    this.#wait = new RefusalWait(access, "clients");
  }

  /** Returns the client, or null if this node does not accept it at the moment. */
  known({ token, certified }: Credentials): Principal | null {
    if (this.#access.isLapsed) {
      return null;
    }
    return token === null && certified !== null && this.#access.isOn
      ? this.#access.certified(certified)
      : this.#access.principalOf(token);
  }

  /**
   * Like `known`, after this node has asked for users that are new. Resolves to the reason for
   * `refuse` if it does not accept the client. Rejects while it starts, or its users have lapsed.
   */
  async confirmed(credentials: Credentials, call: Call): Promise<Principal | ServiceError> {
    if (this.#access.isLapsed) {
      await this.#wait.next();
    }
    const found = this.#access.isLapsed ? null : await this.#find(credentials, call);
    if (found === null || this.#access.isLapsed) {
      throw suspended();
    }
    return found;
  }

  async #find(credentials: Credentials, call: Call): Promise<Principal | ServiceError> {
    const { token, certified } = credentials;
    const login = this.#access.logIn(token, call.client, this.#wait);
    if (login !== null) {
      return login;
    }
    const isDoubtful = token === null ? certified !== null : this.#access.mayLearn(token);
    const isCurrent = !(isDoubtful || this.#access.isUnsure) || (await this.#wait.next());
    const principal = this.known(credentials);
    if (principal === null && (this.#access.isUnsure || !this.#access.knowsUsers)) {
      throw notSureYet();
    }
    return (
      principal ?? (isCurrent || !isDoubtful ? noLongerValid() : notConfirmed(noLongerValid()))
    );
  }

  /** Rejects unless the client may read the metrics. */
  async checkScraper(credentials: Credentials, call: Call): Promise<void> {
    const operation = "GET /metrics";
    const isDenied = (it: Principal): boolean => authorizeCluster(it, "metrics") !== null;
    const found = this.known(credentials) ?? (await this.confirmed(credentials, call));
    if (found instanceof ServiceError) {
      throw this.refuse(found, operation, call, etcdErrors.invalidToken);
    }
    const isCurrent = !isDenied(found) || (await this.#wait.next());
    const principal = this.#access.renewed(found);
    if (principal === null || isDenied(principal)) {
      const origin = { principal: found, client: call.client, requestId: call.id };
      const entry = { ...origin, operation: `etcd ${operation}`, targets: [] };
      this.#audit.denied({ ...entry, outcome: isCurrent ? "forbidden" : "no_leader" });
      throw isCurrent ? etcdErrors.denied : notConfirmed();
    }
  }

  /** Resolves to the owner of the token that a client gives as its password. */
  async login(password: string, call: Call): Promise<Principal> {
    const credentials = { token: password, certified: null };
    const known = this.#access.isUnsure ? null : this.known(credentials);
    const principal = known ?? (await this.confirmed(credentials, call));
    if (principal instanceof ServiceError) {
      throw this.refuse(principal, "Authenticate", call, etcdErrors.wrongPassword);
    }
    if (principal.kind === "open") {
      // Clients continue without a token after this error.
      throw etcdErrors.accessIsOff;
    }
    return principal;
  }

  /** Records that a client was not accepted. Returns `final`, unless the client may be valid. */
  refuse(reason: ServiceError, method: string, call: Call, final: EtcdError): Error {
    this.#audit.denied({
      principal: null,
      operation: `etcd ${method}`,
      targets: [{ type: "prefix", name: Buffer.from(`namespaces/${this.#namespace}/`) }],
      outcome: reason.code,
      client: call.client,
      requestId: call.id,
    });
    return reason.code === "unauthenticated" ? final : reason;
  }
}
