import { hash } from "node:crypto";
import type { ShardChanges } from "../../../server/data/watch/hub.ts";
import type { Command, KeyRecord } from "../../../storage/commands/commands.ts";
import { chunksOf, type LargeValue } from "../../../storage/commands/large-manifest.ts";
import { check } from "../violation.ts";

/** A value that a client has tried to store, perhaps several times with one Idempotency-Key. */
export interface Attempted {
  readonly value: Buffer;
  /** The revisions in the answers that the client has received. */
  readonly answers: Set<number>;
  /** Whether an attempt has ended without a clear answer. */
  isUnknown: boolean;
  /** The id and the revision with which it has become visible, or null. */
  committed: { readonly id: string; readonly revision: number } | null;
}

/** Follows all chunks and manifests of a cluster, and compares them with what clients see. */
export class Checks {
  /** By the SHA-256 of their values. */
  readonly #attempts = new Map<string, Attempted>();
  /** The chunks that leaders have stored, as `id/index`. */
  readonly #stored = new Set<string>();
  /** Ids whose deletion has begun, that have become visible, and that were replaced. */
  readonly #deleted = new Set<string>();
  readonly #visible = new Set<string>();
  readonly #replaced = new Set<string>();

  attempt(value: Buffer): Attempted {
    const attempted = { value, answers: new Set<number>(), isUnknown: false, committed: null };
    this.#attempts.set(hash("sha256", value), attempted);
    return attempted;
  }

  /** Takes a command that a leader has applied. */
  onStep(command: Command): void {
    if (command.type === "chunk_put") {
      this.#stored.add(`${command.id}/${command.index}`);
    } else if (command.type === "chunk_delete") {
      const { id } = command;
      this.#deleted.add(id);
      const isLive = this.#visible.has(id) && !this.#replaced.has(id);
      check(!isLive, "no visible value lacks a chunk", () => `a chunk of ${id} is deleted`);
    }
  }

  /** Takes the changes that any replica has applied. */
  onChanges({ events }: ShardChanges): void {
    for (const { record, previous, revision } of events) {
      const large = record?.large;
      if (previous?.large !== undefined && previous.large.id !== large?.id) {
        this.#replaced.add(previous.large.id);
      }
      if (large !== undefined && !this.#visible.has(large.id)) {
        this.#visible.add(large.id);
        this.#onVisible(large, revision);
      }
      const isEmptied = record !== null && large === undefined && record.value.length === 0;
      check(!isEmptied, "readers get one version", () => `revision ${revision} is empty`);
    }
  }

  /** Takes the bytes that a reader has received for a range of a record. */
  onRead({ large }: KeyRecord, start: number, end: number, got: Buffer): void {
    const isRight = !large || this.#attemptOf(large).value.subarray(start, end).equals(got);
    check(isRight, "readers get one version", () => `bytes ${start} to ${end} of ${large?.id}`);
  }

  /** Checks the answers to all uploads, after the run. */
  checkAnswers(): void {
    for (const { answers, isUnknown, committed } of this.#attempts.values()) {
      const isTrue =
        answers.size === 0
          ? isUnknown || committed === null
          : [...answers].every((revision) => revision === committed?.revision);
      check(isTrue, "answers are true", () => `[${[...answers]}] for ${JSON.stringify(committed)}`);
    }
  }

  #onVisible(large: LargeValue, revision: number): void {
    const { id } = large;
    const indexes = Array.from({ length: chunksOf(large) }, (_, index) => index);
    const isWhole =
      !this.#deleted.has(id) && indexes.every((at) => this.#stored.has(`${id}/${at}`));
    check(isWhole, "no visible value lacks a chunk", () => `${id} appears without all its chunks`);
    const attempted = this.#attemptOf(large);
    check(attempted.committed === null, "applied once", () => `${id} repeats another upload`);
    attempted.committed = { id, revision };
  }

  #attemptOf({ id, sha256 }: LargeValue): Attempted {
    const attempted = this.#attempts.get(Buffer.from(sha256).toString("hex"));
    check(attempted !== undefined, "readers get one version", () => `nobody has sent ${id}`);
    return attempted as Attempted;
  }
}
