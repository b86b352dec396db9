import { canStopSchema } from "../../../cluster/documents/operations.ts";
import { resultOf, type CamelCased } from "../../../cluster/documents/schema.ts";
import { usageSchema } from "../../../cluster/documents/usage.ts";
import { pause } from "../../base/cancellation.ts";
import {
  signalsOf,
  type ApiRequest,
  type Caller,
  type CallOptions,
  type WriteOptions,
} from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import { checkOptions } from "../shared/checks.ts";
import { callOptionsOf } from "../shared/options.ts";
import { clusterJobOf, hasEnded, type ClusterJob } from "./cluster-jobs.ts";
import { askCluster } from "./cluster-view.ts";
import { healthOf, healthPath, type ClusterHealth } from "./health.ts";

/** The operations and bytes of each user; see `ClusterAdmin.usage`. */
export type ClusterUsage = CamelCased<typeof usageSchema>;

/** Options of the calls that start a job. */
export interface ChangeOptions extends CallOptions {
  /** Returns the plan as a job with the id 0, and changes nothing. */
  readonly dryRun?: boolean;
}

/** Options of `waitForJob`. `timeout` limits the wait for each answer, not for the whole job. */
export interface WaitForJobOptions extends CallOptions {
  /** Called twice a second with the state of the job, until it has ended. */
  readonly onProgress?: (job: ClusterJob) => void;
}

/** The nodes that `canStop` asks about: those of `nodes`, and all of `machine`. */
export interface CanStopOptions extends CallOptions {
  readonly nodes?: readonly string[];
  readonly machine?: string;
}

/** The answer of `canStop`, with the shards that would lose their majority. */
export interface StopVerdict {
  readonly canStop: boolean;
  readonly objections: readonly { readonly shard: number; readonly detail: string }[];
}

const pollMs = 500;

/**
 * Changes the shards and the replication factor of a cluster. Each change starts a job, which
 * continues without this client. Changes need the permission `admin`, and all else `metrics`.
 */
export class ClusterAdmin {
  readonly #caller: Caller;

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Starts a job that adds shards. A repetition with the same idempotency key returns that job. */
  async addShards(count: number, options: ChangeOptions & WriteOptions = {}): Promise<ClusterJob> {
    checkOptions("addShards", options);
    return clusterJobOf(await startChange(this.#caller, { add: count }, options));
  }

  /** Starts a job that gives the keys of a shard to the others, and removes the shard. */
  async removeShard(shard: number, options: ChangeOptions = {}): Promise<ClusterJob> {
    checkOptions("removeShard", options);
    return clusterJobOf(await startChange(this.#caller, { remove: shard }, options));
  }

  /** Starts a job that gives every shard this number of replicas. */
  async setReplicationFactor(factor: number, options: ChangeOptions = {}): Promise<ClusterJob> {
    checkOptions("setReplicationFactor", options);
    return clusterJobOf(await startChange(this.#caller, { factor }, options));
  }

  /** Returns the number of replicas that each shard should have. A job may still work on it. */
  async replicationFactor(options: CallOptions = {}): Promise<number> {
    checkOptions("replicationFactor", options);
    return (await askCluster(this.#caller, options)).replication_factor;
  }

  /**
   * Names the zones in which leaders should be, the most preferred first. With an empty list,
   * only distances and loads place them. Leaders move within seconds, without a job.
   */
  async setLeaderZones(zones: readonly string[], options: CallOptions = {}): Promise<void> {
    checkOptions("setLeaderZones", options);
    const request = { path: wire.paths.leaderZones, ...wire.jsonBody({ leader_zones: zones }) };
    const answer = this.#caller.call({ method: "PUT", kind: "write", ...request }, options);
    answerWith(await this.#caller.keepOpenFor(answer), "leader_zones");
  }

  /** Returns the zones in which leaders should be, the most preferred first. */
  async leaderZones(options: CallOptions = {}): Promise<readonly string[]> {
    checkOptions("leaderZones", options);
    return (await askCluster(this.#caller, options)).leader_zones;
  }

  /** Returns what is wrong with the cluster, as the node that answers sees it. */
  async health(options: CallOptions = {}): Promise<ClusterHealth> {
    checkOptions("health", options);
    return healthOf(await this.#send("GET", healthPath, "health", options));
  }

  /** Returns the operations and bytes of each user, added up over all nodes that answer. */
  async usage(options: CallOptions = {}): Promise<ClusterUsage> {
    checkOptions("usage", options);
    return resultOf(usageSchema, await this.#send("GET", "/v1/usage", "users", options));
  }

  /** Returns whether nodes can be stopped together at this moment, without an outage. */
  async canStop(options: CanStopOptions): Promise<StopVerdict> {
    checkOptions("canStop", options);
    const query = { id: options.nodes, machine: options.machine };
    const path = wire.pathWith(wire.nodePath("can-stop"), query);
    const { canStop, objections } = resultOf(
      canStopSchema,
      await this.#send("GET", path, "can_stop", options),
    );
    return { canStop, objections };
  }

  /** Returns the running jobs and the latest ended ones, oldest first. */
  async jobs(options: CallOptions = {}): Promise<ClusterJob[]> {
    checkOptions("jobs", options);
    const { jobs } = await this.#send("GET", wire.paths.jobs, "jobs", options);
    return wire.listOf(jobs).map(clusterJobOf);
  }

  /** Resolves when a job is `done` or `cancelled`. Aborting the call does not cancel the job. */
  async waitForJob(id: number, options: WaitForJobOptions = {}): Promise<ClusterJob> {
    checkOptions("waitForJob", options);
    for (;;) {
      const job = clusterJobOf(
        await this.#send("GET", wire.jobPath(String(id)), "job_id", options),
      );
      if (hasEnded(job)) {
        return job;
      }
      options.onProgress?.(job);
      await pause(pollMs, signalsOf(this.#caller, options));
    }
  }

  /** Begins to cancel a job. Finished moves stay. */
  async cancelJob(id: number, options: CallOptions = {}): Promise<ClusterJob> {
    checkOptions("cancelJob", options);
    const answer = this.#send("DELETE", wire.jobPath(String(id)), "job_id", options);
    return clusterJobOf(await this.#caller.keepOpenFor(answer));
  }

  async #send(method: "GET" | "DELETE", path: string, member: string, options: CallOptions) {
    const kind = method === "GET" ? "repeatable" : "write";
    return answerWith(
      await this.#caller.call({ method, path, kind }, callOptionsOf(options)),
      member,
    );
  }
}

/** A change of the shards, or of the replication factor. */
export type ClusterChange = { add: number } | { remove: number } | { factor: number };

/** Requests a change, and returns the JSON of its job. */
export async function startChange(
  caller: Caller,
  change: ClusterChange,
  options: ChangeOptions & WriteOptions,
): Promise<wire.Document> {
  const request = requestOf(change, options.dryRun === true);
  return answerWith(await caller.keepOpenFor(caller.call(request, options)), "job_id");
}

function requestOf(change: ClusterChange, isDryRun: boolean): ApiRequest {
  const pathOf = (path: string): string => wire.pathWith(path, { dry_run: isDryRun });
  if ("remove" in change) {
    const path = pathOf(wire.shardPath(String(change.remove), ""));
    return { method: "DELETE", path, kind: "write" };
  }
  if ("factor" in change) {
    const body = wire.jsonBody({ replication_factor: change.factor });
    return { method: "PUT", path: pathOf(wire.paths.factor), kind: "write", ...body };
  }
  const kind = isDryRun ? "read" : "write";
  return { method: "POST", path: pathOf(wire.paths.shards), kind, ...wire.jsonBody(change) };
}
