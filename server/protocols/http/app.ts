import { randomBytes } from "node:crypto";
import type { Server } from "node:http";
import type { Socket } from "node:net";
import fastify, { type FastifyInstance, type FastifyReply, type FastifyRequest } from "fastify";
import type { LiveCertificate } from "../../../cluster/transport/certificate.ts";
import { isClosedForWrites } from "../../../storage/commands/closure.ts";
import type { AuditLog } from "../../base/access/audit-log.ts";
import type { NodeToken } from "../../base/access/node-token.ts";
import type { Budget } from "../../base/budget/budget.ts";
import { type ErrorCode, ServiceError } from "../../base/api/errors.ts";
import type { Tracer } from "../../base/tracing/tracing.ts";
import type { Namespaces } from "../../data/keyspace/namespace-service.ts";
import type { NodeDiagnostics } from "../../telemetry/diagnostics.ts";
import type { RequestObserver } from "../../telemetry/request-observer.ts";
import { charge, chargeFailure } from "./kit/charges.ts";
import { isClosedTo, sayClosed, shownError } from "./kit/closed-cluster.ts";
import { AccessGate } from "./kit/gate.ts";
import { clusterRefusal } from "./kit/cluster-header.ts";
import { BrowserFilter } from "../shared/browsers.ts";
import { Exchange, type ExchangeOptions, requestIds } from "./kit/exchange.ts";
import { accessRoutes } from "./access/routes.ts";
import { scrapeTargetRoutes } from "./node/scrape-targets.ts";
import { backupRoutes } from "./node/backup-routes.ts";
import type { BackupHistory } from "../../base/api/backups.ts";
import { backupHistoryRoutes } from "./node/backup-history.ts";
import { canStopRoutes } from "./node/can-stop.ts";
import { clusterRoutes } from "./node/cluster-routes.ts";
import type { Compactor } from "../../base/api/compaction.ts";
import { compactionRoutes } from "./node/compaction-routes.ts";
import { dashboardRoutes } from "./dashboard/routes.ts";
import { loadHistoryRoutes } from "./node/load-history-route.ts";
import { eventRoutes } from "./node/event-routes.ts";
import { healthRoutes } from "./node/health-route.ts";
import { reconfigurationRoutes } from "./node/reconfiguration-routes.ts";
import { usageRoutes } from "./node/usage-route.ts";
import { recoveryRoutes } from "./node/recovery-routes.ts";
import { StreamHeartbeats } from "./kit/heartbeats.ts";
import { codingRefusal } from "./forms/body-coding.ts";
import { readJsonStrictly } from "./forms/json-body.ts";
import { refuseUnreadBody, refuseUnreadConditions } from "./forms/unread-input.ts";
import { combinedRoutes } from "./combined/route.ts";
import { kvRoutes } from "./kv/routes.ts";
import { groupRoutes } from "./ttl-groups/routes.ts";
import { lockRoutes } from "./locks/routes.ts";
import { namespaceRoutes } from "./namespaces/routes.ts";
import { enqueueRoutes } from "./queues/enqueue.ts";
import { jobStateRoutes } from "./queues/jobs.ts";
import { requeueRoutes } from "./queues/requeue.ts";
import { queueRoutes } from "./queues/routes.ts";
import { restoreRoutes } from "./restore/routes.ts";
import { batchRoutes } from "./batch/routes.ts";
import { manualRoutes } from "./node/manual-routes.ts";
import { describeRoutes } from "./node/openapi.ts";
import { referenceRoutes } from "./node/reference-routes.ts";
import { BrokenRequests } from "./kit/broken-requests.ts";
import { Connections } from "./kit/connections.ts";
import { answerProblem } from "./kit/problems.ts";
import { TrustedProxies } from "../shared/proxies.ts";
import { forbidCaching, holdPayload } from "./kit/responses.ts";
import { probeRoutes } from "./node/probe-routes.ts";
import { requireAccessRules } from "./kit/route-access.ts";
import type { RouteKit, Routes } from "./kit/route-kit.ts";
import { lazyValidation, noCompilers } from "./kit/validation.ts";
import { misplacedState, terraformMethods, terraformRoutes } from "./terraform/routes.ts";
import { watchRoutes } from "./watch/routes.ts";

/** The parts of a node that the HTTP server uses. */
export interface AppOptions extends Omit<RouteKit, "gate" | "heartbeats" | "connections"> {
  readonly namespaces: Namespaces;
  readonly audit: AuditLog;
  readonly nodeToken?: NodeToken | null;
  /** Certificate for clients. Null if they use no TLS. */
  readonly certificate: LiveCertificate | null;
  /** Counts the memory that the node holds for clients and other nodes. */
  readonly budget: Budget;
  readonly observer: RequestObserver | null;
  readonly tracer: Tracer | null;
  readonly diagnostics: NodeDiagnostics;
  readonly backupHistory: BackupHistory;
  readonly compactor: Compactor;
}

/** The HTTP server of a node. */
export interface App {
  readonly fastify: FastifyInstance;
}

const headersBytesMax = 16 * 1024;
/** Additional room in the headers for a JWT, on a node with an issuer. */
const jwtBytes = 16 * 1024;
/** Maximum length of a path. Every allowed key fits, even if each byte is percent-encoded. */
const pathCharactersMax = headersBytesMax;
const timeoutCheckMs = 1000;
const keyRoutes = [
  kvRoutes,
  batchRoutes,
  combinedRoutes,
  watchRoutes,
  lockRoutes,
  jobStateRoutes,
  queueRoutes,
  enqueueRoutes,
  requeueRoutes,
  groupRoutes,
  terraformRoutes,
];

/**
 * Builds the HTTP server of a node. It does not listen yet, so tests can also call it directly.
 * `fastify.close()` ends watches at once, and waits until all other requests are answered.
 */
export async function buildApp(options: AppOptions): Promise<App> {
  const { config, observer, tracer, diagnostics, keyspace, access } = options;
  const onRefused = (code: ErrorCode): void => observer?.onRefused(code);
  const closing = new AbortController();
  const brokenRequests = new BrokenRequests(config);
  const connections = connectionsOf(options, onRefused);
  const app = createFastify(options, brokenRequests, connections);
  const gate = new AccessGate(access, keyspace.rightsMonitor, options.audit, options.nodeToken);
  const heartbeats = new StreamHeartbeats(config.watchHeartbeatMs);
  const kit: RouteKit = { ...options, gate, connections, heartbeats };
  const filters = { browsers: addFirstHook(app, options, onRefused), gate };
  const silent = silentConnections(app.server);
  app.addHook("preClose", (done) => {
    closing.abort();
    silent.forEach((socket) => socket.destroy());
    done();
  });
  app.setValidatorCompiler(lazyValidation());
  readJsonStrictly(app, config.batchOperationsMax, config.batchBytesMax);
  app.decorateRequest("exchange");
  app.setErrorHandler((error, request, reply) => answerError(error, request, reply, options));
  requireAccessRules(app);
  const allowed = answerMethodNotAllowed(app);
  // Health checks, metrics and pages answer even when the node has reached a limit.
  const pages = [
    probeRoutes(diagnostics),
    healthRoutes(diagnostics),
    dashboardRoutes,
    manualRoutes,
    referenceRoutes(describeRoutes(app, options.version)),
  ];
  const onFree = (): void => {
    // A closing server closes only the connections that are idle at that moment. Each of the others
    // is closed here after its last answer.
    if (closing.signal.aborted) {
      app.server.closeIdleConnections();
    }
  };
  const calls = keyspace.listener(config.requestTimeoutMs, closing.signal);
  const exchanges = { ...calls, observer, tracer, brokenRequests, connections, onFree };
  await addRoutes(app, kit, filters, exchanges, "admitted", admittedRoutes(options));
  await addRoutes(app, kit, filters, exchanges, "always", pages);
  allowed.addRoutes();
  await app.ready();
  return { fastify: app };
}

/** Returns the routes whose requests are counted, and refused when the node has reached a limit. */
function admittedRoutes(options: AppOptions): Routes[] {
  return [
    ...keyRoutes,
    clusterRoutes,
    usageRoutes,
    canStopRoutes,
    scrapeTargetRoutes,
    reconfigurationRoutes,
    backupRoutes,
    backupHistoryRoutes(options.backupHistory),
    restoreRoutes,
    recoveryRoutes,
    accessRoutes,
    namespaceRoutes(options.namespaces),
    eventRoutes(options.diagnostics),
    loadHistoryRoutes(options.diagnostics),
    compactionRoutes(options.compactor),
  ];
}

function connectionsOf(options: AppOptions, onRefused: (code: ErrorCode) => void): Connections {
  const { config, access, observer } = options;
  return new Connections({
    certificate: options.certificate,
    budget: options.budget,
    proxies: new TrustedProxies(config.httpTrustedProxies),
    stalledMs: config.bodyTimeoutMs,
    extraBytes: access.issuers.length > 0 ? jwtBytes : 0,
    onRefused,
    onCut: (reason) => observer?.onCut(reason),
    isClosed: () => isClosedForWrites(options.service.restores.closure),
  });
}

function answerError(
  error: unknown,
  request: FastifyRequest,
  reply: FastifyReply,
  options: AppOptions,
): void {
  options.budget.refusals.count(error);
  const shown = shownError(error, request, options.service.restores);
  const answer = (): void => {
    if (!reply.raw.headersSent) {
      letClientGo(error, reply, options);
    }
    answerProblem(shown, request, reply, options.log);
  };
  // Some errors come before the exchange exists.
  const pause = chargeFailure(request.exchange as Exchange | null, error);
  return pause === null ? answer() : void pause.then(answer);
}

function letClientGo(error: unknown, { raw, request }: FastifyReply, options: AppOptions): void {
  const hasNoLeader = error instanceof ServiceError && error.code === "no_leader";
  if (isClosedTo(request, options.service.restores)) {
    // The cluster may have closed while the request has waited.
    sayClosed(raw);
  } else if (hasNoLeader && options.service.isCutOff?.() === true) {
    // This node would not learn that its cluster has been replaced.
    raw.setHeader("Connection", "close");
  }
}

function noSuchRoute({ method, url }: FastifyRequest): ServiceError {
  const detail = `there is no ${method} ${url}; see /docs`;
  return misplacedState(method, url) ?? new ServiceError("no_such_route", detail);
}

/**
 * Makes the server answer 405 with `Allow` if a path exists but does not support the method.
 * Fastify itself would answer 404. Call this function before any route is added, and `addRoutes`
 * after the last route.
 */
function answerMethodNotAllowed(app: FastifyInstance): { addRoutes(): void } {
  const methods = new Map<string, Set<string>>();
  let isFilling = false;
  app.addHook("onRoute", (route) => {
    if (isFilling) {
      return;
    }
    const known = methods.get(route.url) ?? new Set();
    methods.set(route.url, known);
    for (const method of [route.method].flat()) {
      known.add(method);
    }
  });
  return {
    addRoutes() {
      isFilling = true;
      for (const [url, known] of methods) {
        const allow = [...known].sort().join(", ");
        app.route({
          url,
          config: { access: "public" },
          method: app.supportedMethods.filter((method) => !known.has(method)),
          // Refuse the request in this hook, because it runs before the body is read.
          onRequest: (request, reply, next) => {
            void reply.header("allow", allow);
            next(
              new ServiceError(
                "method_not_allowed",
                `this path does not support ${request.method}, only ${allow}`,
              ),
            );
          },
          handler: () => Promise.resolve(),
        });
      }
    },
  };
}

/**
 * Adds the hook that every request passes first, before its body is read. It answers CORS preflight
 * requests from the pages of trusted origins, and refuses unknown paths. Returns the filter with
 * which routes refuse the requests of untrusted pages.
 */
function addFirstHook(
  app: FastifyInstance,
  options: AppOptions,
  onRefused: (code: ErrorCode) => void,
): BrowserFilter {
  const browsers = new BrowserFilter(options.config, onRefused);
  app.addHook("onRequest", (request, reply, next) => {
    if (isClosedTo(request, options.service.restores)) {
      sayClosed(reply.raw);
    }
    if (browsers.admitTrustedPage(request.raw, reply.raw)) {
      reply.hijack();
    } else {
      next(request.is404 ? noSuchRoute(request) : undefined);
    }
  });
  return browsers;
}

/**
 * Returns the open connections that have not sent any request, including those that are still in
 * their TLS handshake. Browsers and connection pools open such connections in advance. A closing
 * server must destroy them: Node considers them busy and no longer checks their timeouts, so it
 * would wait for them forever.
 */
function silentConnections(server: Server): ReadonlyMap<string, Socket> {
  // With TLS, a request's socket is not that of "connection", but has the same remote address.
  const addressOf = ({ remoteAddress, remotePort }: Socket) => `${remoteAddress} ${remotePort}`;
  const silent = new Map<string, Socket>();
  server.on("connection", (socket) => {
    const address = addressOf(socket);
    silent.set(address, socket);
    socket.once("close", () => silent.delete(address));
  });
  server.prependListener("request", ({ socket }) => {
    if (silent.size > 0) {
      silent.delete(addressOf(socket));
    }
  });
  return silent;
}

function createFastify(
  { config, log, observer, access }: AppOptions,
  brokenRequests: BrokenRequests,
  connections: Connections,
): FastifyInstance {
  const processId = randomBytes(4).toString("hex");
  const serverOptions = {
    requestTimeout: config.bodyTimeoutMs,
    keepAliveTimeout: config.keepAliveTimeoutMs,
    // With this option, a request without a body emits no events; see `readBody`.
    optimizeEmptyRequests: true,
    headersTimeout: config.headersTimeoutMs,
    maxHeaderSize: headersBytesMax + (access.issuers.length > 0 ? jwtBytes : 0),
    connectionsCheckingInterval: timeoutCheckMs,
  };
  const app = fastify({
    logger: false,
    genReqId: requestIds(`${config.nodeId}-${processId}`),
    requestIdHeader: false,
    exposeHeadRoutes: false,
    bodyLimit: config.batchBytesMax,
    serverFactory: (handler) => connections.createServer(serverOptions, handler),
    forceCloseConnections: "idle",
    // Do not answer 503 while the server closes. The node still serves requests then, and answers
    // with `Connection: close`.
    return503OnClosing: false,
    schemaController: noCompilers,
    routerOptions: {
      maxParamLength: pathCharactersMax,
      // Routes parse their queries themselves, with `queryForm`.
      querystringParser: () => noQuery,
    },
    frameworkErrors: (error, request, reply) => answerProblem(error, request, reply, log),
    clientErrorHandler: (error, socket) =>
      connections.malformed(socket, () => {
        const code = brokenRequests.answer(error, socket);
        if (code !== null) {
          observer?.onRefused(code);
        }
      }),
  });
  terraformMethods.forEach((method) => app.addHttpMethod(method, { hasBody: true }));
  return app;
}

const noQuery = Object.freeze({});

/** Returns the error for a change with a condition, or with a body that its route does not take. */
function unreadRefusal(request: FastifyRequest): unknown {
  const { config, schema } = request.routeOptions;
  if (request.method === "GET") {
    return null;
  }
  try {
    refuseUnreadConditions(request);
    if (schema?.body === undefined && config.docs?.body === undefined) {
      refuseUnreadBody(request);
    }
    return null;
  } catch (error) {
    return error;
  }
}

async function addRoutes(
  app: FastifyInstance,
  kit: RouteKit,
  { browsers, gate }: { readonly browsers: BrowserFilter; readonly gate: AccessGate },
  exchanges: ExchangeOptions,
  admittance: "admitted" | "always",
  files: readonly Routes[],
): Promise<void> {
  await app.register((scope, _options, done) => {
    scope.addHook("onRequest", (request, reply, next) => {
      // Fastify creates this object at each access, so read it only once.
      const { url: route = "none", config } = request.routeOptions;
      const exchange = new Exchange(request.id, request.raw, reply.raw, route, exchanges);
      request.exchange = exchange;
      const { method, headers } = request.raw;
      const hasContent = method === "PUT" || method === "POST";
      const unfit =
        browsers.refusal(request.raw) ??
        clusterRefusal(headers, kit.service) ??
        (hasContent ? codingRefusal(headers) : null);
      if (unfit !== null) {
        next(unfit);
        return;
      }
      const length = Number(headers["content-length"] ?? 0);
      const announcedBytes = Math.min(length, config.heldBodyBytesMax ?? length);
      const full = admittance === "always" ? null : exchange.admit(announcedBytes);
      const refusal = full ?? gate.refusal(request, config.access);
      const finish = (final: ServiceError | null): void => next(final ?? undefined);
      const proceed = (denial: ServiceError | null): void => {
        const isCharged = denial === null && config.access === "user";
        const final = isCharged ? charge(exchange, request.raw, route, announcedBytes) : denial;
        if (final instanceof Promise) {
          final.then(finish, next);
        } else {
          finish(final);
        }
      };
      if (refusal instanceof Promise) {
        refusal.then(proceed, next);
      } else {
        proceed(refusal);
      }
    });
    scope.addHook("onSend", forbidCaching);
    scope.addHook("onSend", holdPayload);
    scope.addHook("onRoute", (route) => {
      const { handler, config } = route;
      const isForAdministrators = config?.access === "admin";
      route.handler = function handle(request, reply) {
        const refusal = isForAdministrators
          ? (gate.lateRefusal(request) ?? unreadRefusal(request))
          : null;
        const answer: unknown =
          refusal === null ? handler.call(this, request, reply) : Promise.reject(refusal);
        request.exchange.handle(answer);
        return answer;
      };
    });
    for (const add of files) {
      void scope.register((inner, _inner, ready) => {
        add(inner, kit);
        ready();
      });
    }
    done();
  });
}
