import { randomBytes } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";
import type { ServerHttp2Stream } from "node:http2";
import { Refused } from "../../../storage/namespace/requests.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { schemeOf } from "../../base/config/access.ts";
import { isAddress } from "../../base/config/addresses.ts";
import { BrowserFilter } from "../shared/browsers.ts";
import { schedulerOf } from "../shared/fair-scheduler.ts";
import { ClientAccounts } from "../shared/client-accounts.ts";
import { TrustedProxies } from "../shared/proxies.ts";
import type { Call } from "../../data/keyspace/call.ts";
import type { Namespace } from "../../data/keyspace/namespace-service.ts";
import { chargedMessage, chargeFailure } from "./charges.ts";
import { type PortConnection, type OpenCall, retire } from "./connection.ts";
import {
  closedCluster,
  type EtcdError,
  etcdErrorOf,
  etcdErrors,
  noRoom,
  notOpen,
  own,
  resumable,
  unimplemented,
} from "./errors.ts";
import { GrpcWire, timeoutOf } from "./grpc-wire.ts";
import { type Credentials, Identities, tokenOf } from "./identities.ts";
import { answerPlainly, type HttpExchange, JsonWire } from "./json-wire.ts";
import { EtcdMembers } from "./members.ts";
import { schema } from "./messages.ts";
import {
  authenticate,
  gatewayMethods,
  grpcMethods,
  memberList,
  type EtcdMethod,
} from "./methods.ts";
import type { EtcdParts, PlainAnswer, Probes } from "./parts.ts";
import { PortCall, type PortCallOptions } from "./port-call.ts";
import { Rpc } from "./rpc.ts";
import type { CallWire } from "./wire.ts";

/** The head of a request. `headers.host` is set for HTTP/2, too, unless the request is gRPC. */
export interface RequestHead {
  readonly connection: PortConnection;
  readonly method: string;
  readonly path: string;
  readonly headers: IncomingHttpHeaders;
}

type MethodKind = Pick<EtcdMethod, "name" | "isStream">;

const gatewayPath = /^\/v3(?:beta|alpha)?\/(.+)$/;
const emptyRequest = schema.lookupType("EmptyRequest");
/** Time for which a call that requires a leader waits for one. */
const leaderWaitMs = 2000;
/** Number of seconds without a leader after which a stream that requires one fails. */
const leaderlessSecondsMax = 3;

function credentialsOf({ headers, connection }: RequestHead): Credentials {
  return { token: tokenOf(headers), certified: connection.certificate?.name ?? null };
}

/** Returns the error with which etcd refuses such credentials. */
function errorFor({ token, certified }: Credentials): EtcdError {
  const withoutToken = certified === null ? etcdErrors.noUser : etcdErrors.denied;
  return token === null ? withoutToken : etcdErrors.invalidToken;
}

function refusesClient(thrown: unknown): boolean {
  const { invalidToken, wrongPassword, denied } = etcdErrors;
  return [invalidToken, wrongPassword, denied].some((each) => each === etcdErrorOf(thrown));
}

/** Checks each request that arrives at one port, and runs its method. */
export class Dispatcher {
  readonly browsers: BrowserFilter;
  readonly accounts: ClientAccounts;
  readonly #parts: EtcdParts;
  readonly #name: string;
  readonly #address: () => string;
  readonly #options: PortCallOptions;
  readonly #identities: Identities;
  readonly #probes: Probes;
  readonly #members: EtcdMembers;
  readonly #idPrefix: string;
  #calls = 0;

  /** `name` is that of the namespace, and `address` returns the `host:port` for clients. */
  constructor(parts: EtcdParts, name: string, address: () => string, closing: AbortSignal) {
    const { config, instruments } = parts;
    this.browsers = new BrowserFilter(config, (code) => instruments.httpRejected.inc({ code }, 1));
    this.accounts = new ClientAccounts(parts.budget, new TrustedProxies(config.httpTrustedProxies));
    this.#parts = parts;
    this.#name = name;
    this.#address = address;
    this.#options = {
      ...parts.keyspace.listener(config.requestTimeoutMs, closing),
      pendingCalls: parts.pendingCalls,
      scheduler: schedulerOf(parts.budget),
    };
    this.#identities = new Identities(parts.access, parts.audit, name);
    this.#probes = parts.probesOf(parts, name, this.#identities);
    this.#members = new EtcdMembers(parts.view, schemeOf(config));
    this.#idPrefix = `${config.nodeId}-${randomBytes(3).toString("hex")}-`;
  }

  /** Serves a call of gRPC. Web pages cannot make one, so it needs no `BrowserFilter`. */
  grpc(head: RequestHead, stream: ServerHttp2Stream): void {
    const method = grpcMethods.get(head.path);
    const probe = this.#probes.methods.get(head.path);
    const wire = new GrpcWire(stream, head.headers);
    this.#begin(head, wire, method ?? probe ?? null, (rpc) =>
      method === undefined
        ? (probe?.serve(rpc) ?? Promise.reject(unimplemented(head.path)))
        : this.#serve(head, method, rpc),
    );
  }

  /** Serves a request that is not gRPC. */
  http(head: RequestHead, exchange: HttpExchange): void {
    const [path = "", query = ""] = head.path.split("?");
    const name = gatewayPath.exec(path)?.[1];
    const method = gatewayMethods.get(name ?? "") ?? null;
    const wire = new JsonWire(
      exchange,
      method?.requestType ?? emptyRequest,
      method?.isStream ?? false,
    );
    this.#begin(head, wire, method, async (rpc) => {
      const refusal = this.browsers.refusal(head);
      if (refusal !== null) {
        throw refusal;
      }
      if (method !== null && head.method === "POST") {
        return this.#serve(head, method, rpc);
      }
      if (method === null && name !== undefined) {
        throw unimplemented(path);
      }
      const [status, body] = await this.#plainAnswer(head, path, query, rpc);
      if (rpc.outcome === null) {
        answerPlainly(exchange, status, body);
        rpc.answered(status === 200 ? "OK" : status === 503 ? "Unavailable" : "NotFound");
      }
    });
  }

  async #plainAnswer(
    head: RequestHead,
    path: string,
    query: string,
    rpc: Rpc,
  ): Promise<PlainAnswer> {
    const { method } = head;
    const isProbe = this.#probes.paths.includes(path);
    if (!isProbe && !gatewayPath.test(path)) {
      return [404, { message: "this port serves version 3 of etcd's API, below /v3/" }];
    }
    if (!isProbe || (method !== "GET" && method !== "HEAD")) {
      return [405, { message: `use ${isProbe ? "GET" : "POST"}` }];
    }
    return this.#probes.answer(path, query, credentialsOf(head), rpc);
  }

  /** Admits a call and runs it. Its share of the limits is free when it has ended and closed. */
  #begin(
    head: RequestHead,
    wire: CallWire,
    method: MethodKind | null,
    run: (rpc: Rpc) => Promise<void>,
  ): void {
    const { config, instruments } = this.#parts;
    const { connection, headers } = head;
    const behind = this.accounts.openForwarded({ socket: connection, headers });
    const id = this.#idPrefix + ++this.#calls;
    const client = behind?.address ?? connection.remoteAddress;
    const account = behind?.account ?? connection.account;
    const caller = { id, client, account, connection: connection.lasting, trace: "" };
    const call = new PortCall(caller, this.#options, (change) => connection.countLasting(change));
    call.isLight = method?.name === "LeaseKeepAlive";
    // A refused client sends the next call at once. On a new connection, it has to wait for room.
    const rpc = new Rpc(wire, call, config, () => behind ?? retire(connection, noRoom));
    const begunMs = performance.now();
    let unfinished = 2;
    const finished = (): void => {
      if (--unfinished === 0) {
        call.end();
        if (call.isLasting) {
          connection.countLasting(-1);
        }
        behind?.account.close();
        this.#count(method, rpc, begunMs);
      }
    };
    const open: OpenCall = {
      isEndless: () => method?.isStream === true || call.isLasting,
      checkTimeouts: (nowMs) => {
        if (connection.retired !== null && call.isLasting) {
          rpc.fail(connection.retired);
        }
        if (rpc.checkTimeouts(nowMs)) {
          instruments.httpConnectionsCut.inc({ reason: "stalled" }, 1);
        }
      },
      stop: (reason) => rpc.fail(reason),
      closed: () => {
        if (connection.calls.delete(open)) {
          rpc.closed();
          finished();
        }
      },
    };
    connection.calls.add(open);
    connection.calledMs = begunMs;
    wire.output.on("close", open.closed);
    this.#admit(head, rpc, run).then(finished, async (thrown: unknown) => {
      // Clients give up after a refusal, although a standby will have their users once promoted.
      const isEarly = method !== null && refusesClient(thrown) && this.#parts.view.isRestoring();
      const pause = chargeFailure(rpc, thrown);
      if (pause !== null) {
        await pause;
      }
      this.#fail(rpc, isEarly ? notOpen : thrown);
      finished();
    });
  }

  async #admit(head: RequestHead, rpc: Rpc, run: (rpc: Rpc) => Promise<void>): Promise<void> {
    if (head.connection.retired !== null) {
      throw head.connection.retired;
    }
    rpc.deadlineMs = performance.now() + (timeoutOf(head.headers["grpc-timeout"]) ?? Infinity);
    const admitted = rpc.enter();
    if (admitted !== null) {
      await admitted;
    }
    await run(rpc);
  }

  #count(served: MethodKind | null, { outcome }: Rpc, begunMs: number): void {
    const { etcdRequests, etcdRequestSeconds } = this.#parts.instruments;
    const method = served?.name ?? "other";
    etcdRequests.inc({ name: this.#name, method, code: outcome ?? "Canceled" }, 1);
    // Refusals are quick, so an outage would lower the latency.
    if (served?.isStream === false && outcome !== "Unavailable") {
      etcdRequestSeconds.observe({ method }, (performance.now() - begunMs) / 1000);
    }
  }

  #fail(rpc: Rpc, thrown: unknown): void {
    const error = etcdErrorOf(thrown);
    const { id } = rpc.call;
    const { refusals } = this.#parts.budget;
    refusals.count(thrown);
    if (thrown instanceof Refused && thrown.reason === "too_many_leases") {
      refusals.add({ limit: "leases" });
    }
    if (error === null && rpc.outcome === null) {
      this.#parts.log.error({ error: thrown, requestId: id }, "a request to an etcd port failed");
    }
    rpc.fail(error ?? own("Internal", `internal error; search the log of this node for ${id}`));
  }

  async #serve(head: RequestHead, method: EtcdMethod, rpc: Rpc): Promise<void> {
    const { connection, headers } = head;
    const { call } = rpc;
    if (method !== authenticate) {
      const { certificate } = connection;
      const credentials = credentialsOf(head);
      const principal =
        this.#identities.known(credentials) ??
        (await this.#identities.confirmed(credentials, call));
      if (principal instanceof ServiceError) {
        if (method === memberList && credentials.token === null) {
          const used = String(headers.host ?? headers[":authority"]);
          const members = this.#members.alone(isAddress(used) ? used : this.#address());
          return rpc.answer(method.responseType, { header: { revision: 0 }, members });
        }
        if (certificate?.name === null && credentials.token === null) {
          // The client may have a better certificate by the time of its next call.
          rpc.fail(etcdErrors.noUser);
          retire(connection, own("Unavailable", "the client certificate was not accepted"));
        }
        throw this.#identities.refuse(principal, method.name, call, errorFor(credentials));
      }
      call.principal = principal;
    }
    // Renewals are refused like writes.
    if (method.isStream && method.name !== "LeaseKeepAlive" && this.#parts.view.isClosed()) {
      // Patroni repeats a refused watch at once, so the refusal waits for the listener's next look.
      call.becomeWatcher();
      rpc.onTick = () => rpc.fail(closedCluster);
      return;
    }
    const message = await chargedMessage(rpc, method);
    if (!method.isStream && rpc.deadlineMs !== Infinity) {
      const leftMs = Math.max(1, Math.ceil(rpc.deadlineMs - performance.now()));
      call.timeoutMs = Math.min(leftMs, this.#parts.config.requestTimeoutMaxMs);
    }
    if (method === authenticate) {
      const { password } = message as { readonly password: string };
      call.principal = await this.#identities.login(password, call);
    }
    const namespace = await this.#parts.namespaces.open(this.#name, call);
    const needsLeader = (headers["hasleader"] ?? headers["grpc-metadata-hasleader"]) === "true";
    if (needsLeader) {
      await this.#requireLeader(call, namespace);
    }
    // A write that has begun may still be applied, so it must not end with "no leader".
    if (method.isStream) {
      this.#supervise(rpc, namespace, needsLeader);
    }
    if (rpc.outcome !== null) {
      return;
    }
    const members = this.#members;
    const header = (revision: number) => members.header(namespace.shard, revision);
    const fail = (thrown: unknown): void =>
      this.#fail(rpc, method.name === "Watch" ? resumable(thrown) : thrown);
    const served = { rpc, namespace, members, address: this.#address, header, fail };
    // The message was decoded with the type that the method declares.
    const answer = await method.run(served, message as never);
    return answer === null ? rpc.end() : rpc.answer(method.responseType, answer);
  }

  #hasLeader({ shard }: Namespace): boolean {
    return this.#parts.view.leaderOf(shard) !== null;
  }

  /** Throws if this node has no leader, so that the client tries another. */
  async #requireLeader(call: Call, namespace: Namespace): Promise<void> {
    if (!this.#hasLeader(namespace)) {
      const { timeoutMs } = call;
      call.timeoutMs = Math.min(timeoutMs, leaderWaitMs);
      await namespace.status(true, call).catch(() => Promise.reject(etcdErrors.noLeader));
      call.timeoutMs = timeoutMs;
    }
  }

  /** Fails a stream when its namespace is deleted, or when it needs a leader and has none. */
  #supervise(rpc: Rpc, namespace: Namespace, needsLeader: boolean): void {
    let looks = 0;
    rpc.onTick = () => {
      looks = needsLeader && !this.#hasLeader(namespace) ? looks + 1 : 0;
      try {
        namespace.checkExists();
      } catch (thrown) {
        this.#fail(rpc, thrown);
      }
      if (looks >= leaderlessSecondsMax) {
        rpc.fail(etcdErrors.noLeader);
      }
    };
  }
}
