import type { NamespaceShardRecord } from "../../../cluster/sharding/namespace-changes.ts";
import type { NamespaceSettings } from "../../../cluster/sharding/namespaces.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { KeyedChange } from "./meta-changes.ts";

export type { NamespaceSettings, NamespaceShardRecord };

/**
 * Creates, changes and deletes namespaces, on any node. Methods reject with a `ServiceError`.
 * With `once`, a request makes no change that an earlier attempt has made.
 */
export interface NamespaceOperations {
  /** Resolves to all namespaces by name, even those that are not open yet. */
  list(): Promise<readonly NamespaceShardRecord[]>;
  /** Resolves to a namespace, open or not. */
  get(name: string): Promise<NamespaceShardRecord>;
  /**
   * Creates a namespace, or changes the given settings of an existing one. Resolves when it is
   * open. It still opens later if the time runs out.
   */
  put(
    name: string,
    settings: Partial<NamespaceSettings>,
    deadlineMs: number,
    once?: KeyedChange,
  ): Promise<NamespaceShardRecord>;
  /** Deletes a namespace with all its keys. Resolves to false if there was none. */
  delete(name: string, deadlineMs: number, options?: DeletionOptions): Promise<boolean>;
}

/** The options of the deletion of a namespace. */
export interface DeletionOptions {
  /** Only this shard is deleted, and no later namespace with its name. */
  readonly shard?: ShardId;
  readonly once?: KeyedChange | undefined;
  /** Receives the reason if continuous backup may lack the last changes of the namespace. */
  readonly onUnarchived?: (reason: string) => void;
}
