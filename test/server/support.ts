import type { InjectOptions, LightMyRequestResponse } from "fastify";
import { verdictOf } from "../../cluster/health/verdict.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { Budget } from "../../server/base/budget/budget.ts";
import { Usage } from "../../server/base/budget/usage.ts";
import { defaultConfig, type Config } from "../../server/base/config/config.ts";
import { buildApp, type App, type AppOptions } from "../../server/protocols/http/app.ts";
import { Keyspace, type KeyspaceOptions } from "../../server/data/keyspace/keyspace.ts";
import { Call } from "../../server/data/keyspace/call.ts";
import { createLog } from "../../server/base/runtime/log.ts";
import { EventLog } from "../../server/telemetry/event-log.ts";
import { AuditLog } from "../../server/base/access/audit-log.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { MemoryAccess } from "./memory-access.ts";
import { emptyNamespaces } from "./memory-namespaces.ts";
import { MemoryService } from "./memory-service.ts";
import { UploadCleanup } from "../../server/data/large/upload-cleanup.ts";
import { largeLimits } from "../../server/data/large/large-limits.ts";
import { QueueService } from "../../server/data/queues/queues.ts";
import { Transfers } from "../../server/data/large/transfers.ts";
import { StreamRelay } from "../../server/data/watch/relay.ts";

/** The HTTP server of a node, with a `MemoryService` instead of a cluster. */
export interface TestServer {
  readonly app: App;
  readonly service: MemoryService;
  readonly keyspace: Keyspace;
  readonly queues: QueueService;
  /** The parts on which the keyspace is built. */
  readonly parts: KeyspaceOptions;
  /** Returns a call for using the keyspace without HTTP. */
  call(): Call;
  /** The lines that the server has logged. */
  readonly logged: string[];
  request(options: InjectOptions): Promise<LightMyRequestResponse>;
  /** Makes the server listen on a free port of 127.0.0.1. */
  listen(): Promise<{ readonly port: number; readonly url: string }>;
  /** The events that GET /v1/events sends. */
  readonly events: EventLog;
  close(): Promise<void>;
}

type TestOptions = Partial<AppOptions> & {
  readonly service?: MemoryService;
  readonly known?: Promise<void>;
  readonly usage?: Usage;
};

const noBackups = {
  schedule: null,
  last: null,
  verified: null,
  running: null,
  failure: null,
  failuresInRow: 0,
};
const backupHistory = {
  status: () => noBackups,
  stored: () => Promise.resolve({ target: null, backups: [], suggested: [] }),
  report: () => Promise.resolve(),
};

const compactor: AppOptions["compactor"] = {
  status: { state: "running", progress: 0.5, beforeBytes: 9, afterBytes: null, failure: null },
  start() {},
};

const healthy = {
  ok: true,
  checks: [{ name: "test", ok: true, required: true, detail: "fine", shard: null }],
};

function partsOf(
  service: MemoryService,
  config: Config,
  shared: Pick<KeyspaceOptions, "access" | "audit" | "budget" | "known">,
  observer: AppOptions["observer"] | undefined,
): KeyspaceOptions {
  return {
    ...shared,
    router: service,
    // Each command has one shard. test/e2e and test/sim cover the others.
    coordinate: () => null,
    watches: service,
    relay: new StreamRelay({ isReachable: () => false, ask: () => Promise.resolve(null) }),
    clusterId: () => "c1a5".repeat(8),
    ids: { issuer: [1, 2, 36], isUndone: (issuer) => issuer.join() !== "1,2,36" },
    restore: () => service.restores.mark,
    locks: service.locks,
    large: (gatekeeper) =>
      new Transfers(gatekeeper, {
        cleanup: new UploadCleanup(
          service,
          () => 0,
          () => performance.now(),
        ),
        limits: largeLimits,
        sizes: config,
        origin: crypto.randomUUID(),
        era: () => 0,
        checkRoom: () => Promise.resolve(),
        work: null,
        clock: () => performance.now(),
        timers: systemTimers,
      }),
    limits: config,
    leaderAddress: () => service.leader,
    onRefused: (code) => observer?.onRefused(code),
    clock: () => performance.now(),
    timers: systemTimers,
  };
}

function diagnosticsWith(events: EventLog): AppOptions["diagnostics"] {
  return {
    liveness: () => healthy,
    readiness: () => healthy,
    isDiskSlow: () => false,
    health: () => Promise.resolve({ ...verdictOf([]), nodeId: "n1", unreported: [] }),
    metrics: () => Promise.resolve("# no metrics\n"),
    metricsContentType: "text/plain; version=0.0.4; charset=utf-8",
    slowRequests: () => [],
    loadHistory: () => {
      const interval = {
        ageMs: 0.4,
        durationMs: 10_000,
        reads: { buckets: [1] },
        writes: { buckets: [2] },
        failed: { buckets: [0] },
      };
      return Promise.resolve(
        new Map([
          [NodeId("n1"), [interval]],
          [NodeId("n2"), null],
        ]),
      );
    },
    hotKeys: () => [{ shard: ShardId(1), key: Buffer.from("hot"), share: 0.5, shardShare: 0.4 }],
    events: (after, signal) => events.follow(after, signal),
  };
}

/**
 * Starts a server. `changes` override the default settings, and `options` override the parts of the
 * server. With `known`, the node learns the cluster map only when that promise resolves.
 */
export async function startServer(
  changes: Partial<Config> = {},
  { known, service: given, ...options }: TestOptions = {},
): Promise<TestServer> {
  const config = defaultConfig(changes);
  const service = given ?? (await MemoryService.create());
  const events = new EventLog("1");
  const logged: string[] = [];
  const destination = { write: (line: string) => void logged.push(line) };
  const {
    access = new MemoryAccess().control,
    audit = new AuditLog({ output: null, withData: false, onDenied() {}, timers: systemTimers }),
    budget = new Budget(config),
  } = options;
  service.hasTable = known === undefined;
  const shared = {
    access,
    audit,
    budget,
    known: Promise.resolve(known).then(() => (service.hasTable = true)),
  };
  const parts = partsOf(service, config, shared, options.observer);
  const usage = options.usage ?? new Usage({ ...parts, access });
  const keyspace = new Keyspace({ ...parts, usage, onEvent: (event) => events.add(event) });
  const queues = new QueueService({ keyspace, takes: service.takes });
  const app = await buildApp({
    keyspace,
    queues,
    namespaces: emptyNamespaces,
    service,
    access,
    audit,
    config,
    log: createLog({ node: NodeId("n1"), level: "info", format: "json", destination }),
    version: "1.2.3",
    advertisedAddress: () => "127.0.0.1:8080",
    certificate: null,
    budget,
    observer: null,
    tracer: null,
    backupHistory,
    compactor,
    diagnostics: diagnosticsWith(events),
    ...options,
  });
  return {
    app,
    service,
    keyspace,
    queues,
    parts,
    call: () =>
      new Call(
        { id: "test", client: "test", account: budget.open("test"), trace: "" },
        keyspace.listener(config.requestTimeoutMs, new AbortController().signal),
      ),
    logged,
    events,
    request: (request) => app.fastify.inject(request),
    async listen() {
      const url = await app.fastify.listen({ host: "127.0.0.1", port: 0 });
      return { url, port: Number(new URL(url).port) };
    },
    close: () => app.fastify.close(),
  };
}
