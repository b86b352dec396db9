import { Buffer } from "node:buffer";
import type { FastifyRequest } from "fastify";
import type { AccessControl } from "../../../base/access/access-control.ts";
import type { AuditLog } from "../../../base/access/audit-log.ts";
import {
  authorizeCluster,
  type Denial,
  forbidden,
  notConfirmed,
  notSureYet,
  refusalOf,
} from "../../../base/access/authorize.ts";
import type { NodeToken } from "../../../base/access/node-token.ts";
import { RefusalWait } from "../../../base/access/refusal-wait.ts";
import { isSuspended, suspended } from "../../../base/access/revocation-bound.ts";
import type { MonitoredGrant, RightsMonitor } from "../../../data/keyspace/rights-monitor.ts";
import { nodeTokenHolder, type Principal } from "../../../base/api/principal.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { decodePercent, splitTarget } from "../forms/percent.ts";
import type { RouteAccess } from "./route-access.ts";

const bearer = /^bearer +([^ ]+) *$/i;
const basic = /^basic +([^ ]+) *$/i;
const readingMethods = new Set(["GET", "HEAD"]);

/** Identifies the client of a request, and checks the route's rule before the body is read. */
export class AccessGate {
  readonly #access: AccessControl;
  readonly #rightsMonitor: RightsMonitor;
  readonly #audit: AuditLog;
  readonly #changes = new WeakMap<FastifyRequest, object>();
  readonly #tokenWait: RefusalWait;
  readonly #rightsWait: RefusalWait;
  readonly #nodeToken: NodeToken | null;

  constructor(
    access: AccessControl,
    rightsMonitor: RightsMonitor,
    audit: AuditLog,
    nodeToken: NodeToken | null = null,
  ) {
    this.#nodeToken = nodeToken;
    this.#access = access;
    this.#rightsMonitor = rightsMonitor;
    this.#audit = audit;
    this.#tokenWait = new RefusalWait(access, "clients");
    this.#rightsWait = new RefusalWait(access, "rights");
  }

  /**
   * Sets the principal of a request. Returns an error if `rule`, the rule of the route, refuses the
   * client.
   *
   * A token or a right can be so new that this node has not received it yet. So the node asks the
   * meta shard before it refuses one, and the result is then a promise. After a start, it also asks
   * before it accepts a client without a token.
   */
  refusal(
    request: FastifyRequest,
    rule: RouteAccess,
  ): ServiceError | null | Promise<ServiceError | null> {
    if (rule === "public") {
      return null;
    }
    const token = tokenOf(request);
    const principal = this.#access.principalOf(token);
    const login =
      principal === null && !this.#isNodeToken(request, token)
        ? this.#access.logIn(token, request.exchange.client, this.#tokenWait)
        : null;
    if (login !== null) {
      return login.then((result) => this.#checkLogin(request, rule, result));
    }
    const isDecided =
      principal === null
        ? !this.#access.isUnsure && !this.#access.mayLearn(token)
        : this.#passes(request, rule, principal);
    if (isDecided) {
      return this.#check(request, rule, principal);
    }
    if (this.#isNodeToken(request, token)) {
      return this.#check(request, rule, nodeTokenHolder);
    }
    if (principal?.login !== undefined) {
      return this.#checkLogin(request, rule, principal);
    }
    return (principal === null ? this.#tokenWait : this.#rightsWait)
      .next()
      .then((isCurrent) => this.#check(request, rule, this.#access.principalOf(token), isCurrent));
  }

  /**
   * Returns an error if the client has lost the right to use a route for administrators since
   * `refusal` was called. Call this function directly before the handler. A client can delay the
   * handler by sending the body slowly.
   */
  lateRefusal(request: FastifyRequest): ServiceError | null {
    if (this.#access.isUnsure) {
      return notSureYet();
    }
    const { exchange } = request;
    if (this.#isSuspended(request, exchange.principal)) {
      return suspended();
    }
    const present = this.#access.renewed(exchange.principal);
    return refusalOf(present, (principal) => objection("admin", principal));
  }

  /**
   * Rejects if the meta shard knows that the client has lost the right to use a route for
   * administrators. Call this function before a change of the cluster. A node that was cut off from
   * the others may still accept a token that was revoked in the meantime.
   */
  async confirmAdministrator(request: FastifyRequest): Promise<void> {
    if (this.#access.isOn) {
      await this.#access.confirm();
    }
    const refusal = this.lateRefusal(request);
    if (refusal !== null) {
      throw refusal;
    }
  }

  /**
   * Like `confirmAdministrator`, but trusts the users that this node knows if the meta shard does
   * not answer. Only for a recovery, which must work without a majority of the meta shard.
   */
  async confirmIfPossible(request: FastifyRequest): Promise<void> {
    await this.#access.catchUp();
    const refusal = this.lateRefusal(request);
    if (refusal !== null) {
      throw refusal;
    }
  }

  /** Adds JSON to the line that the audit log writes about a request of an administrator. */
  noteChange(request: FastifyRequest, change: object): void {
    this.#changes.set(request, { ...this.#changes.get(request), ...change });
  }

  /** Opens the grant of a stream. It ends when the route's rule refuses the client. */
  grant(request: FastifyRequest): MonitoredGrant {
    const rule = request.routeOptions.config.access;
    return this.#rightsMonitor.begin(
      request.exchange.principal,
      (principal) => objection(rule, principal),
      { isForOutages: isForOutages(request) },
    );
  }

  /** Returns whether a client may use a route without a question to the meta shard. */
  #passes(request: FastifyRequest, rule: RouteAccess, principal: Principal): boolean {
    return objection(rule, principal) === null && !this.#isSuspended(request, principal);
  }

  #isSuspended(request: FastifyRequest, principal: Principal): boolean {
    return isSuspended(this.#access, principal) && !isForOutages(request);
  }

  #isNodeToken(request: FastifyRequest, token: string | null): boolean {
    const { path } = splitTarget(request.raw.url ?? "");
    return token !== null && this.#nodeToken?.allows(token, request.method, path) === true;
  }

  async #checkLogin(request: FastifyRequest, rule: RouteAccess, result: Principal | ServiceError) {
    if (result instanceof ServiceError) {
      this.#audit.denied({ ...entryOf(request, null), outcome: result.code });
      return result;
    }
    const isCurrent = this.#passes(request, rule, result) || (await this.#rightsWait.next());
    return this.#check(request, rule, this.#access.renewed(result), isCurrent);
  }

  #check(
    request: FastifyRequest,
    rule: RouteAccess,
    principal: Principal | null,
    isCurrent = true,
  ): ServiceError | null {
    const denial = principal === null ? null : objection(rule, principal);
    if (principal !== null && denial === null) {
      if (this.#isSuspended(request, principal)) {
        return suspended();
      }
      request.exchange.principal = principal;
      if (rule === "admin" && !readingMethods.has(request.method)) {
        this.#recordAnswer(request, principal);
      }
      return null;
    }
    const token = tokenOf(request);
    if (token !== null && !this.#access.knowsUsers) {
      // The token may be valid, so the client should try again.
      return new ServiceError("starting", "this node does not know the users of its cluster yet");
    }
    const refusal =
      principal === null || denial === null ? unauthenticated(token) : forbidden(principal, denial);
    const error = isCurrent || token === null ? refusal : notConfirmed(refusal);
    this.#audit.denied({ ...entryOf(request, principal), outcome: error.code });
    return error;
  }

  /** Records a change of the cluster when its outcome is known. */
  #recordAnswer(request: FastifyRequest, principal: Principal): void {
    const entry = entryOf(request, principal);
    const { exchange } = request;
    exchange.afterAnswer(() =>
      this.#audit.record({
        ...entry,
        change: this.#changes.get(request),
        outcome: exchange.outcome,
      }),
    );
  }
}

function isForOutages({ routeOptions: { config } }: FastifyRequest): boolean {
  return config.access === "metrics" || config.isForOutages === true;
}

function objection(rule: RouteAccess, principal: Principal): Denial | null {
  return rule === "metrics" || rule === "admin" ? authorizeCluster(principal, rule) : null;
}

/** Returns the token in `Authorization`, or null if the request has none. */
function tokenOf(request: FastifyRequest): string | null {
  const { authorization } = request.headers;
  return authorization === undefined
    ? null
    : (bearer.exec(authorization)?.[1] ?? passwordOf(request, authorization));
}

/** Returns the password of basic authentication if the route takes one. Any user name will do. */
function passwordOf(request: FastifyRequest, authorization: string): string | null {
  if (request.routeOptions.config.takesPassword !== true) {
    return null;
  }
  const pair = Buffer.from(basic.exec(authorization)?.[1] ?? "", "base64").toString();
  return /^[^:]*:(.+)$/.exec(pair)?.[1] ?? null;
}

function unauthenticated(token: string | null): ServiceError {
  return new ServiceError(
    "unauthenticated",
    token === null
      ? "this cluster needs a token: send it as Authorization: Bearer"
      : "the token is unknown, was revoked or has expired",
  );
}

function entryOf(request: FastifyRequest, principal: Principal | null) {
  const { path } = splitTarget(request.raw.url ?? "");
  return {
    principal,
    operation: `${request.method} ${request.routeOptions.url}`,
    targets: [{ type: "path", name: decodePercent(path, false) ?? Buffer.from(path) } as const],
    client: request.exchange.client,
    requestId: request.id,
  };
}
