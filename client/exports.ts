// `await using` needs types that a project may not have.
/// <reference lib="esnext.disposable" preserve="true" />
/**
 * Everything that the clients for Node.js and for browsers both export, besides the class
 * `Flotilla`.
 */
export { FlotillaError, hasCode, NotDoneError, OutcomeUnknownError } from "./errors.ts";
export type { CallOptions, FlotillaOptions, WriteOptions } from "./caller.ts";
export type {
  CasResult,
  DeleteOptions,
  DeletePrefixOptions,
  KeyOptions,
  ListOptions,
  LoadOptions,
  PutOptions,
  RangeOptions,
  ReadOptions,
  TransactionOptions,
  UpdateJsonOptions,
} from "./calls/options.ts";
export type { Announcement, GroupTtl } from "./announce.ts";
export type { BackupEvent, BackupStatus, StoredBackup, StoredBackups } from "./calls/backups.ts";
export type { LostShard, RecoveryOptions, RecoveryPlan, RecoveryResult } from "./calls/recovery.ts";
export type { ClusterHealth, Finding } from "./calls/health.ts";
export type { ClusterJob } from "./calls/cluster-jobs.ts";
export type {
  CanStopOptions,
  ChangeOptions,
  ClusterAdmin,
  StopVerdict,
  WaitForJobOptions,
  ClusterUsage,
} from "./calls/cluster-admin.ts";
export type { NamespaceAdmin, NamespaceInfo, NamespaceOptions } from "./calls/namespaces.ts";
export type {
  TerraformRestoreOptions,
  TerraformStates,
  TerraformVersion,
} from "./calls/terraform.ts";
export type { ClaimOptions } from "./claim.ts";
export type { ConnectionOptions, ConnectionState } from "./connection.ts";
export type { ElectOptions } from "./elect.ts";
export type { FailOptions, FailResult, Job } from "./queues/job.ts";
export type { TakeOptions } from "./queues/take.ts";
export type { WorkOptions } from "./queues/worker.ts";
export type { JobInfo, QueueCounts, RequeueOptions } from "./calls/queues.ts";
export type { Progress, TransferOptions } from "./large/attempts.ts";
export type { Download, DownloadOptions } from "./large/download.ts";
export type { ByteStream, StreamedValue } from "./large/source.ts";
export type { JsonChange } from "./json.ts";
export type { Lock, LockHolder, LockOptions } from "./lock.ts";
export type { Mirror, MirrorOptions } from "./mirror.ts";
export type { Compaction, CompactOptions } from "./calls/compaction.ts";
export type * from "./operations.ts";
export type { Duration } from "./time.ts";
export type { OpenTransaction } from "./transactions/attempt.ts";
export type { TlsOptions } from "./transport.ts";
export type { Entry, Key, LargeValue, Value } from "./values.ts";
export type { View } from "./view.ts";
export type { WatchEvent, WatchOptions } from "./watch.ts";
