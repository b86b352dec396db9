// `await using` needs types that a project may not have.
/// <reference lib="esnext.disposable" preserve="true" />
/**
 * Everything that the clients for Node.js and for browsers both export, besides the class
 * `Flotilla`.
 */
export { FlotillaError, hasCode, NotDoneError, OutcomeUnknownError } from "../base/errors.ts";
export type { CallOptions, FlotillaOptions, WriteOptions } from "../connection/caller.ts";
export type {
  CasResult,
  DeleteOptions,
  DeletePrefixOptions,
  IncrementOptions,
  KeyOptions,
  ListOptions,
  LoadOptions,
  PutOptions,
  RangeOptions,
  ReadOptions,
  TouchOptions,
  TransactionOptions,
  UpdateJsonOptions,
  ClaimOptions,
  Progress,
  TransferOptions,
  LockOptions,
  MirrorOptions,
  CompactOptions,
  WatchOptions,
} from "../calls/shared/options.ts";
export type { Announcement, GroupTtl } from "../recipes/announce.ts";
export type {
  BackupEvent,
  BackupStatus,
  StoredBackup,
  StoredBackups,
} from "../calls/admin/backups.ts";
export type {
  LostShard,
  RecoveryOptions,
  RecoveryPlan,
  RecoveryResult,
} from "../calls/admin/recovery.ts";
export type { ClusterHealth, Finding } from "../calls/admin/health.ts";
export type { ClusterJob } from "../calls/admin/cluster-jobs.ts";
export type {
  CanStopOptions,
  ChangeOptions,
  ClusterAdmin,
  StopVerdict,
  WaitForJobOptions,
  ClusterUsage,
} from "../calls/admin/cluster-admin.ts";
export type {
  NamespaceAdmin,
  NamespaceInfo,
  NamespaceListOptions,
  NamespaceOptions,
} from "../calls/admin/namespaces.ts";
export type {
  TerraformRestoreOptions,
  TerraformStates,
  TerraformVersion,
} from "../calls/admin/terraform.ts";
export type { ConnectionOptions, ConnectionState } from "../connection/connection-state.ts";
export type { ElectOptions } from "../recipes/locks/elect.ts";
export type { FailOptions, FailResult, Job } from "../recipes/queues/job.ts";
export type { TakeOptions } from "../recipes/queues/take.ts";
export type { WorkOptions } from "../recipes/queues/worker.ts";
export type { JobInfo, QueueCounts, RequeueOptions } from "../recipes/queues/queue-admin.ts";
export type { Download, DownloadOptions } from "../calls/large/download.ts";
export type { ByteStream, StreamedValue } from "../calls/large/source.ts";
export type { JsonChange } from "../recipes/transactions/update-json.ts";
export type { Lock, LockHolder } from "../recipes/locks/lock.ts";
export type { Mirror } from "../recipes/mirror.ts";
export type { Compaction } from "../calls/admin/compaction.ts";
export type * from "../base/operations.ts";
export type { Duration } from "../base/time.ts";
export type { OpenTransaction } from "../recipes/transactions/open-transaction.ts";
export type { TlsOptions } from "../connection/transport/transport.ts";
export type { Entry, Key, LargeValue, Value } from "../base/values.ts";
export type { View } from "./view.ts";
export type { Size, Sizes } from "../calls/keys/list.ts";
export type { WatchEvent } from "../calls/keys/watch.ts";
