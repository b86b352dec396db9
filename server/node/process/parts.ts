import type { PeerCredentials } from "../../../cluster/transport/credentials.ts";
import { hasCode } from "../../../storage/backup/targets/backup-error.ts";
import { DataDirectory } from "../../../storage/directory/data-directory.ts";
import type { DataDirectoryOptions } from "../../../storage/directory/directory-options.ts";
import type { CheckProgress } from "../../../storage/leveldb/store-check.ts";
import { AuditLog } from "../../base/access/audit-log.ts";
import type { ClusterEvent } from "../../base/api/events.ts";
import type { BackupStore } from "../../control/backup/schedule/store.ts";
import { planFiles } from "../../base/budget/open-files.ts";
import { NodeToken } from "../../base/access/node-token.ts";
import { readBootstrapToken } from "../../base/config/bootstrap-token.ts";
import type { Certificates } from "../../base/config/certificates.ts";
import type { Config } from "../../base/config/config.ts";
import { issuerNames } from "../../base/config/login.ts";
import type { JwtVerifier } from "../../base/login/verifier.ts";
import { blame } from "../../base/config/paths.ts";
import type { Log } from "../../base/runtime/log.ts";
import { systemTimers as timers } from "../../base/runtime/timers.ts";
import { Metrics } from "../../telemetry/metrics.ts";
import { startTracing, type Tracing } from "../../base/tracing/tracing-start.ts";
import type { ArchiverOptions } from "../../control/backup/continuous/archiver.ts";
import type { Outputs } from "./outputs.ts";
import { lookUpUnmounted } from "./mounts.ts";

/** The parts that exist before the node itself. */
export interface NodeParts {
  /** The settings, with limits that fit the disk. */
  readonly config: Config;
  readonly certificates: Certificates;
  readonly credentials: PeerCredentials;
  /** SHA-256 of the token of the first administrator, or null. */
  readonly bootstrapHash: string | null;
  readonly nodeToken: NodeToken | null;
  /** Undefined without an issuer. */
  readonly verifier: JwtVerifier | undefined;
  readonly backupStore: BackupStore | null;
  readonly archive: ArchiverOptions["storeOf"];
  readonly log: Log;
  readonly outputs: Outputs;
  /** Returns the value of `--log-requests`, which a reload can change. */
  readonly logsRequests: () => boolean;
  /** Returns the ids of the processes of the same supervisor that have yet to join. */
  readonly newProcesses: () => readonly string[];
  readonly directory: DataDirectory;
  /** What has happened while the directory was opened. */
  readonly events: readonly ClusterEvent[];
  readonly version: string;
  readonly metrics: Metrics;
  readonly tracing: Tracing | null;
  readonly audit: AuditLog;
  readonly onFatal: (error: Error) => void;
}

/** The parts that the process provides. */
export type HostParts = Pick<
  NodeParts,
  "version" | "outputs" | "logsRequests" | "newProcesses" | "onFatal"
>;

/** Opens the data directory and the other parts. `progress` follows the check of the directory. */
export async function openParts(
  given: HostParts & Pick<NodeParts, "config" | "certificates" | "credentials" | "log">,
  progress: CheckProgress,
  findRunning: DataDirectoryOptions["findRunning"],
): Promise<NodeParts> {
  const { config, log, version } = given;
  const bootstrapHash = await readBootstrapToken(config, log).catch(blame("bootstrapTokenFile"));
  const stores = await openBackupStores(config);
  const metrics = new Metrics();
  metrics.observeProcess();
  metrics.describeBuild(version, process.env["GIT_COMMIT"] ?? "unknown");
  const audit = await openAuditLog(config, given.outputs, metrics);
  const verifier = await openLogins(config, log, metrics);
  const events: ClusterEvent[] = [];
  const directory = await DataDirectory.open({
    path: config.data,
    nodeId: config.nodeId,
    clusterId: null,
    peers: config.initialCluster.keys(),
    stateBufferBytesMax: config.stateBufferBytesMax,
    openTablesMax: Math.min(config.openTablesMax, planFiles().tablesMax),
    indexBytesMax: config.indexBytesMax,
    progress,
    findRunning,
    onMended: (store, keys) =>
      log.warn({ store, keys }, "mended keys that an earlier release had split between two tables"),
    onSplit: () =>
      log.error(
        {},
        "a compaction has split a key between two tables: restart this node, which mends the key, and report this bug",
      ),
    onConverted: () => {
      const { nodeId, data: path } = config;
      const detail = `${nodeId} has converted the data directory of an earlier release, which can no longer open it`;
      log.info({ path }, detail);
      events.push({ kind: "directory_converted", detail, nodeId });
    },
  });
  // Comes after the lock of the directory, so a second process cannot replace the first's token.
  const { nodeTokenFile, nodeId } = config;
  const nodeToken =
    nodeTokenFile === null
      ? null
      : await NodeToken.write(nodeTokenFile, nodeId).catch(blame("nodeTokenFile"));
  const { limits } = directory.space;
  const logRetainedBytes = Math.min(config.logRetainedBytes, limits.logRetainedBytes);
  const fitted = { ...config, logRetainedBytes };
  const tracing = await startTracing({
    nodeId: config.nodeId,
    version,
    warn: (message) => log.warn({}, message),
    onResult: (result, spans) => metrics.instruments.traceSpans.inc({ result }, spans),
  });
  return {
    ...given,
    config: fitted,
    bootstrapHash,
    nodeToken,
    verifier,
    ...stores,
    directory,
    events,
    metrics,
    tracing,
    audit,
  };
}

/** Opens the target of scheduled backups. Without one, their code is not loaded. */
async function openBackupStores({
  backupTarget,
  backupKeyFile,
}: Config): Promise<Pick<NodeParts, "backupStore" | "archive">> {
  if (backupTarget === null) {
    return { backupStore: null, archive: null };
  }
  const { openStore } = await import("../../control/backup/schedule/target-store.ts");
  const { TargetArchive } = await import("../../control/backup/continuous/target-archive.ts");
  const backupStore = await openStore(backupTarget, backupKeyFile, lookUpUnmounted).catch(
    (error: Error) => blame(hasCode(error, "key") ? "backupKeyFile" : "backupTarget")(error),
  );
  return {
    backupStore,
    archive: (clusterId) => new TargetArchive(backupStore.parent, backupStore.key, clusterId),
  };
}

/** Prepares the verification of JWTs. Without an issuer, its code is not loaded. */
async function openLogins(config: Config, log: Log, { instruments }: Metrics) {
  if (issuerNames(config).length === 0) {
    return undefined;
  }
  const { openVerifier } = await import("../../base/login/verifier.ts");
  return openVerifier(config, process.env, {
    log,
    wallClock: Date.now,
    onChecked: (result) => instruments.loginChecks.inc({ result }, 1),
    onFetched: (issuer, result) => instruments.issuerFetches.inc({ issuer, result }, 1),
  });
}

/** Opens the audit log that the settings ask for. Rejects if its file cannot be written. */
async function openAuditLog(config: Config, outputs: Outputs, metrics: Metrics): Promise<AuditLog> {
  await outputs.openAudit().catch(blame("auditLog"));
  for (const [log, lost] of Object.entries(outputs.lost)) {
    lost.onLost = (lines) => metrics.instruments.lostLines.inc({ log }, lines);
    lost.onLost(lost.total);
  }
  return new AuditLog({
    output: outputs.audit,
    ...(config.processCount > 1 && { nodeId: config.nodeId }),
    withData: config.auditData,
    onDenied: (code) => metrics.instruments.httpRejected.inc({ code }, 1),
    timers,
  });
}
