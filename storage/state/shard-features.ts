import {
  type FeatureLevel,
  firstFeatureLevel,
  predates,
  type RuleChange,
} from "../../cluster/feature-level.ts";
import type { LogIndex, ShardId } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { CodecError } from "../codec/wire-codec.ts";
import { readFeatureLevel } from "../commands/record-codec.ts";
import { StoreFailure } from "../disk/failure.ts";
import { soleRow, stateTable } from "./state-tables.ts";
import type { StateStore } from "./state-store.ts";

/**
 * The feature level of a data shard. It decides how log entries are applied and which formats are
 * written. The level is part of the replicated state. So every replica changes its behaviour at the
 * same log entry, even when it applies that entry again after a restart. The shard's level may be
 * lower than the cluster's. It is higher only after a recovery has taken the map back.
 */
export class ShardFeatures {
  readonly #store: StateStore;
  #level: FeatureLevel = firstFeatureLevel;

  constructor(store: StateStore) {
    this.#store = store;
    this.reload();
  }

  get level(): FeatureLevel {
    return this.#level;
  }

  /** Returns whether the log entry that is being applied follows the rule from before a change. */
  predates(change: RuleChange): boolean {
    return predates(this.#level, change);
  }

  /** Reads the level from the current state. */
  reload(): void {
    this.#level =
      this.#store.read(stateTable.featureLevel, soleRow, levelField.read) ?? firstFeatureLevel;
  }

  /** Raises the shard to this level, unless its level is already as high. */
  raiseTo(level: FeatureLevel): void {
    if (level > this.#level) {
      this.#level = level;
      this.#store.write(stateTable.featureLevel, soleRow, levelField.write, level);
    }
  }
}

/**
 * Applies a log entry with `apply`. If the entry, or a row that it needs, has an unknown format, a
 * newer release has written it. The error is then a StoreFailure `other_format`, which tells the
 * operator to start the newer release. Starting this program again would not help.
 */
export function applyReadable<T>(shard: ShardId, index: LogIndex, apply: () => T): T {
  try {
    return apply();
  } catch (error) {
    if (error instanceof CodecError && error.code === "unsupported_version") {
      throw new StoreFailure(
        "other_format",
        `entry ${index} of shard ${shard} was written by a newer release (${error.message}): ` +
          "start this node with the same release as the other nodes, see docs/upgrade.md",
        error,
      );
    }
    throw error;
  }
}

const levelField = field.versioned(
  "the feature level of a shard",
  1,
  new field.Field(field.uint.write, readFeatureLevel),
);
