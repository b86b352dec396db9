import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { NamespaceRecord } from "../../../cluster/sharding/namespaces.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { notStarted, ServiceError } from "../../base/api/errors.ts";
import { noLeader } from "../../routing/failures.ts";
import { pause } from "../../base/runtime/timers.ts";
import type { Namespace, Namespaces, StepCall } from "../keyspace/namespace-service.ts";
import { OpenNamespace, type OpenNamespaceOptions } from "./open-namespace.ts";
import type { ClusterEvent } from "../../base/api/events.ts";
import { BurstCounter } from "../../base/runtime/bursts.ts";

interface NamespaceDirectoryOptions extends OpenNamespaceOptions {
  readonly map: () => ClusterMap | null;
  /** Waits until this node has the newest map. Resolves to false if that is not sure. */
  readonly catchUp: () => Promise<boolean>;
  /** Creates the namespace `default`, unless it exists. */
  readonly ensureDefault: () => Promise<unknown>;
  readonly onEvent: (event: ClusterEvent) => void;
}

const lookMs = 25;

/** Finds the namespaces in the cluster map. */
export class NamespaceDirectory implements Namespaces {
  readonly #options: NamespaceDirectoryOptions;
  #map: ClusterMap | null = null;
  #records: ReadonlyMap<ShardId, NamespaceRecord> = new Map();
  readonly #opened = new Map<string, OpenNamespace>();
  readonly #deleted: BurstCounter;
  #creating: Promise<unknown> | null = null;

  constructor(options: NamespaceDirectoryOptions) {
    this.#options = options;
    this.#deleted = new BurstCounter(options.clock);
  }

  /** Reports the deletions of ranges that have ended. */
  tick(): void {
    this.#deleted.tick();
  }

  /** Returns the settings of the namespace in a shard, or null. */
  recordOf(shard: ShardId): NamespaceRecord | null {
    this.#follow();
    return this.#records.get(shard) ?? null;
  }

  async open(name: string, call: StepCall): Promise<Namespace> {
    const { clock, timers } = this.#options;
    this.#follow();
    const deadlineMs = clock() + call.timeoutMs;
    for (let known = this.#opened.get(name); ; known = this.#opened.get(name)) {
      if (known !== undefined) {
        return known;
      }
      const shard = this.#shardOf(name);
      if (shard === null && this.#map !== null) {
        await this.#lookFor(name);
      }
      if (clock() >= deadlineMs || !call.isOpen) {
        throw shard === null ? notStarted() : noLeader(shard, null);
      }
      await pause(timers, lookMs);
      this.#follow();
    }
  }

  /** Returns the namespace in a shard if the map has it, but clients cannot open it yet. */
  unopened(shard: ShardId): Namespace | null {
    const record = this.recordOf(shard);
    return record === null || record.isOpen ? null : this.#inShard(shard, record.name);
  }

  async find(name: string, call: StepCall): Promise<Namespace | null> {
    if (name === "default" && this.#shardOf(name) === null) {
      if (this.#map === null || !(await this.#options.catchUp())) {
        throw notStarted();
      }
      if (this.#shardOf(name) === null) {
        return null;
      }
    }
    return this.open(name, call);
  }

  /** Throws if the name is certainly unknown. */
  async #lookFor(name: string): Promise<void> {
    const { catchUp, ensureDefault } = this.#options;
    if (!(await catchUp()) || this.#shardOf(name) !== null) {
      return;
    }
    if (name !== "default") {
      throw noSuchNamespace(name);
    }
    this.#creating ??= ensureDefault().finally(() => (this.#creating = null));
    await this.#creating;
  }

  #shardOf(name: string): ShardId | null {
    this.#follow();
    return [...this.#records].find(([, record]) => record.name === name)?.[0] ?? null;
  }

  #follow(): void {
    const map = this.#options.map();
    if (map === null || map === this.#map) {
      return;
    }
    this.#map = map;
    this.#records = new Map(
      map.shards.flatMap(({ id, namespace }) => (namespace ? [[id, namespace]] : [])),
    );
    for (const [name, { shard }] of this.#opened) {
      if (!this.#records.has(shard)) {
        this.#opened.delete(name);
      }
    }
    for (const [shard, { name, isOpen }] of this.#records) {
      if (isOpen && !this.#opened.has(name)) {
        this.#opened.set(name, this.#inShard(shard, name));
      }
    }
  }

  #inShard(shard: ShardId, name: string): OpenNamespace {
    const record = (): NamespaceRecord => this.recordOf(shard) ?? raise(noSuchNamespace(name));
    const onDeleted = (count: number): void => this.#noteRange(name, count);
    return new OpenNamespace(shard, record, this.#options, onDeleted);
  }

  /** The event names no key, because every user with the permission `metrics` gets it. */
  #noteRange(name: string, count: number): void {
    this.#deleted.add(name, count, (sum) => {
      const detail = `${sum} keys of the namespace ${name} were deleted by range`;
      this.#options.onEvent({ kind: "range_deleted", detail, isShared: true });
    });
  }
}

function noSuchNamespace(name: string): ServiceError {
  return new ServiceError("no_such_namespace", `the cluster has no namespace ${name}`);
}

function raise(error: ServiceError): never {
  throw error;
}
