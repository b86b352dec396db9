/**
 * A namespace refuses clients from `load_begin` to `load_end`, and opens only if it has as many
 * keys as its backup. Where loads can be repeated, each command names its attempt, and the
 * namespace refuses those of earlier attempts.
 */
import { jumped } from "../../../cluster/jumps.ts";
import type { NamespaceShardRecord } from "../../../cluster/sharding/namespace-changes.ts";
import { recoveryJump, type ShardId } from "../../../cluster/types.ts";
import { digestOfRecord } from "../../../storage/backup/records/digests.ts";
import {
  type NamespaceHead,
  restoredRevision,
} from "../../../storage/backup/records/namespace-records.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { RestoreMark } from "../../../storage/commands/restore-commands.ts";
import {
  namespaceLimits,
  type NamespaceStatus,
  type NamespaceRefusal,
  Refused,
} from "../../../storage/namespace/requests.ts";
import type { FencedStep } from "../../../storage/namespace/messages.ts";
import { clusterRefuses, ServiceError } from "../../base/api/errors.ts";
import type { ContentsPage, NamespaceLoadRequest } from "../../base/api/restores.ts";
import { WriteTracker, type WritingContext } from "../../base/api/writes.ts";
import type { LoadStep } from "../../data/keyspace/namespace-service.ts";
import { checkedHead, dropStepsOf, loadStepsOf } from "./namespace-loads.ts";
import type { NamespaceLoader } from "./namespace-loader.ts";

/** The next client would create this namespace again, and find it empty. So it is not deleted. */
const recreatedName = "default";
/** A fencing token above all real attempts. A namespace that has seen it refuses every restore. */
const barred = Number.MAX_SAFE_INTEGER;
/** Number of commands with which one request clears a namespace, and of the leases in each. */
const clearedMax = { commands: 20, leases: 2000 };

/** Describes what happens to a namespace that a recovery has rolled back to a half-loaded state. */
export function fateOfIncomplete(name: string | undefined): string {
  return name === recreatedName ? "stays closed until you delete it" : "is deleted";
}

/** Creates, loads, opens and deletes namespaces for one request of a restore or an import. */
export class NamespaceWork {
  readonly #loader: NamespaceLoader;
  readonly #context: WritingContext;
  readonly #writes: WriteTracker;

  constructor(loader: NamespaceLoader, context: WritingContext) {
    this.#loader = loader;
    this.#context = context;
    this.#writes = context.writes ?? new WriteTracker();
  }

  /**
   * Runs one step of loading a namespace, and resolves to its shard, if it has one. `ofStandby` is
   * the attempt number of a standby, which serves as the fencing token.
   */
  async step(
    { step, run, shard, attempt = null, records }: NamespaceLoadRequest,
    ofStandby: number | null,
  ): Promise<ShardId | null> {
    const head = checkedHead(records[0]);
    if (step !== "load" && records.length > 1) {
      throw new ServiceError("bad_request", "only the step load takes leases and keys");
    }
    const found = await this.#find(head.name);
    const mayRestart = run === null;
    if (attempt !== null && (!mayRestart || attempt > this.#loader.epoch())) {
      throw new ServiceError("bad_request", "attempt must be the answer of the step check");
    }
    // Only an import brings no settings, and only an import must fit into the quota.
    const quotaBytes = head.quotaBytes === 0 ? (found?.namespace.quotaBytes ?? null) : null;
    const drops = records.filter((record) => record.type === "drop");
    const items = records.slice(1).filter(({ type }) => type !== "drop");
    const loads = [...dropStepsOf(drops), ...loadStepsOf(head, items, quotaBytes)];
    if (step === "check" || step === "begin") {
      // A whole restore has checked the namespaces before, and continues its own loads.
      if (found !== undefined && run === null) {
        await this.#refuseUsed(found, step === "check" || attempt !== null);
      }
      if (step === "check") {
        return found?.id ?? null;
      }
      const id = await this.#begin(head, found, run !== null);
      return attempt === null || (await this.#clear(head, id, attempt)) ? id : null;
    }
    if (found === undefined || found.id !== shard) {
      throw clusterRefuses(`the namespace ${head.name} was deleted, or its load has not begun`);
    }
    if (step === "end") {
      await this.#checkCount(head, found.id);
      // An import continues the revisions of its source. A restore brings the sender's clock.
      const { revision } = head;
      const used = this.#loader.lastJump();
      const above = used < revision ? revision : jumped(used, revision, recoveryJump);
      loads.push(
        head.quotaBytes === 0 ? { type: "import_end", revision } : this.#endOf(above, head.keys),
      );
    }
    const fence = mayRestart ? (attempt === null ? 0 : 2 * attempt + 1) : ofStandby;
    for (const load of loads) {
      await this.#load(
        head,
        found.id,
        fence === null ? load : { type: "load_fenced", attempt: fence, step: load },
      );
    }
    return found.id;
  }

  /**
   * Fences off earlier loads and deletes some of their records. Resolves to whether none is left.
   * Clearing uses the token `2 * attempt` and loading the next, so a delayed clear is refused.
   */
  async #clear(head: NamespaceHead, shard: ShardId, attempt: number): Promise<boolean> {
    // The next load then gets a higher number.
    await this.#writes.track(this.#loader.admin.noteLoad(shard, this.#context.deadlineMs, attempt));
    let leases: readonly bigint[] = [];
    for (let count = 0; count < clearedMax.commands; count++) {
      const step = { type: "load_clear", leases: leases.slice(0, clearedMax.leases) } as const;
      await this.#load(head, shard, { type: "load_fenced", attempt: 2 * attempt, step });
      const status = await this.#loader.status(shard, this.#context);
      if (!hasData(status)) {
        return true;
      }
      leases = leases.slice(clearedMax.leases);
      if (status.keys === 0 && leases.length === 0) {
        leases = await this.#loader.leases(shard, this.#context);
      }
    }
    return false;
  }

  /** Makes the namespaces that are being loaded refuse earlier attempts. */
  async fence(attempt: number): Promise<void> {
    for (const { id, namespace } of await this.#listOpen()) {
      if ((await this.#loader.status(id, this.#context)).isLoading) {
        await this.#load(namespace, id, { type: "load_fenced", attempt, step: null });
      }
    }
  }

  /**
   * Returns the namespaces that a standby must delete: those not in the outline, or not loading.
   */
  async unwanted(outline: readonly BackupRecord[]): Promise<readonly NamespaceShardRecord[]> {
    const names = new Set(headsOf(outline).map(({ name }) => name));
    const unwanted: NamespaceShardRecord[] = [];
    for (const each of await this.#loader.admin.list()) {
      const { name, isOpen } = each.namespace;
      if (
        !names.has(name) ||
        (isOpen && !(await this.#loader.status(each.id, this.#context)).isLoading)
      ) {
        unwanted.push(each);
      }
    }
    return unwanted;
  }

  /** Deletes namespaces, but no later ones with their names. */
  async delete(
    namespaces: readonly Pick<NamespaceShardRecord, "id" | "namespace">[],
  ): Promise<void> {
    for (const { id, namespace } of namespaces) {
      await this.#writes.track(
        this.#loader.admin.delete(namespace.name, this.#context.deadlineMs, { shard: id }),
      );
    }
  }

  /** Lists the keys that a namespace has loaded. */
  async contents(name: string, start: Uint8Array): Promise<ContentsPage> {
    const { id } = (await this.#listOpen()).find(({ namespace }) => namespace.name === name) ?? {};
    if (id === undefined || !(await this.#loader.status(id, this.#context)).isLoading) {
      return { items: [], next: null };
    }
    const { kvs, next } = await this.#loader.loaded(id, start, this.#context);
    const items = kvs.map((kv) => ({ name: kv.key, digest: digestOfRecord(kv) }));
    return { items, next: next && { shard: id, start: next } };
  }

  /** Returns why a backup with this outline must not be restored as a whole, or null. */
  async objection(outline: readonly BackupRecord[]): Promise<ServiceError | null> {
    const names = new Set(headsOf(outline).map(({ name }) => name));
    for (const { id, namespace } of await this.#listOpen()) {
      const status = await this.#loader.status(id, this.#context);
      if (status.isLoading || hasData(status) || (names.has(namespace.name) && isUsed(status))) {
        return clusterRefuses(
          `the namespace ${namespace.name} is not empty; nothing was changed. Restore into a new cluster, or bring one namespace back into this one with \`flotilla restore --namespace\``,
        );
      }
    }
    return null;
  }

  /** Throws unless each namespace of a backup has all its keys. */
  async checkAll(outline: readonly BackupRecord[]): Promise<void> {
    for (const [head, shard] of await this.#shardsOf(outline)) {
      if (shard === undefined || !(await this.#loader.status(shard, this.#context)).isLoading) {
        throw clusterRefuses(
          `the namespace ${head.name} has not arrived; run \`flotilla restore\` again`,
        );
      }
      await this.#checkCount(head, shard);
    }
  }

  /**
   * Opens the namespaces that a restore has loaded, and returns the names of those that are gone or
   * stay closed, because a recovery has made them incomplete.
   *
   * @param outline null for a standby that opens all its namespaces
   */
  async openAll(
    outline: readonly BackupRecord[] | null,
    { attempt, revision: minRevision }: Pick<RestoreMark, "attempt" | "revision">,
    nowMs: number,
  ): Promise<readonly string[]> {
    const heads = outline && headsOf(outline);
    const present = await this.#listOpen();
    const closed = (heads ?? [])
      .map(({ name }) => name)
      .filter((name) => !present.some(({ namespace }) => namespace.name === name));
    for (const { id, namespace } of present) {
      const head = heads?.find(({ name }) => name === namespace.name);
      const status = heads && !head ? null : await this.#loader.status(id, this.#context);
      if (status?.isLoading !== true) {
        continue;
      }
      const { keys, revision: known } = head ?? status;
      if (status.keys !== keys || (await this.#probeBarred(id, attempt))) {
        closed.push(namespace.name);
        continue;
      }
      const revision = Math.max(restoredRevision(known, nowMs), minRevision);
      // An earlier request may have opened the namespace meanwhile, at an earlier revision.
      const isRefused = (await this.#send(id, this.#endOf(revision, keys))) !== null;
      if (isRefused && (await this.#loader.status(id, this.#context)).isLoading) {
        closed.push(namespace.name);
      }
    }
    return closed;
  }

  /** Deletes or bars the namespaces that a recovery has left half loaded, and returns them. */
  async settle() {
    const settled: { shard: ShardId; name: string; keys: number }[] = [];
    // The map may have gone back to before a namespace was opened.
    for (const { id, namespace } of await this.#loader.admin.list()) {
      const status = this.#loader.wasRevived(id)
        ? await this.#loader.status(id, this.#context)
        : null;
      if (status?.isLoading !== true) {
        continue;
      }
      if (namespace.name !== recreatedName) {
        await this.delete([{ id, namespace }]);
      } else {
        await this.#send(id, { type: "load_fenced", attempt: barred, step: null });
      }
      settled.push({ shard: id, name: namespace.name, keys: status.keys });
    }
    return settled;
  }

  /** Resolves to the states of the namespaces, without the one that `settle` leaves closed. */
  async states(): Promise<readonly NamespaceStatus[]> {
    const states: NamespaceStatus[] = [];
    for (const { id } of await this.#listOpen()) {
      const status = await this.#loader.status(id, this.#context);
      if (!status.isLoading || !this.#loader.wasRevived(id)) {
        states.push(status);
      }
    }
    return states;
  }

  #endOf(revision: number, keys: number): FencedStep {
    return { type: "load_end", revision, keys };
  }

  async #probeBarred(shard: ShardId, attempt: number): Promise<boolean> {
    return (
      this.#loader.wasRevived(shard) &&
      (await this.#send(shard, { type: "load_fenced", attempt, step: null })) !== null
    );
  }

  /**
   * Deletes the namespaces that are being loaded, and returns whether none is left. They all belong
   * to the restore, because it begins only without such a namespace.
   */
  async discard(hasTime: () => boolean): Promise<boolean> {
    let deleted = 0;
    for (const { id, namespace } of await this.#listOpen()) {
      if ((await this.#loader.status(id, this.#context)).isLoading) {
        if (deleted++ > 0 && !hasTime()) {
          return false;
        }
        await this.delete([{ id, namespace }]);
      }
    }
    return true;
  }

  /** Throws if the namespace has been written to, or has a partial load and `restarts` is false. */
  async #refuseUsed(
    { id, namespace: { name, isOpen } }: NamespaceShardRecord,
    restarts: boolean,
  ): Promise<void> {
    const status = isOpen ? await this.#loader.status(id, this.#context) : null;
    const remedy = `delete it with \`flotilla namespace delete ${name}\``;
    if (status?.isLoading === true && hasData(status) && !restarts) {
      throw clusterRefuses(
        `the namespace ${name} is being loaded. If that was interrupted, ${remedy}`,
      );
    }
    if (status?.isLoading === false && isUsed(status)) {
      throw clusterRefuses(
        `the namespace ${name} has been written to: choose another name, or ${remedy}`,
      );
    }
  }

  /**
   * Gives a new namespace the settings of the backup. Only a whole restore changes those of an
   * existing one, after it has proved to be empty.
   */
  async #begin(
    head: NamespaceHead,
    found: NamespaceShardRecord | undefined,
    isWhole: boolean,
  ): Promise<ShardId> {
    const { name, quotaBytes, historyMs } = head;
    const put = (settings: object) =>
      this.#writes.track(this.#loader.admin.put(name, settings, this.#context.deadlineMs));
    const settings = quotaBytes > 0 ? { quotaBytes, historyMs } : {};
    const { id } = found?.namespace.isOpen === true ? found : await put(found ? {} : settings);
    await this.#load(head, id, { type: "load_begin" });
    // Record the load in the map: to a replica that missed it, the namespace would look unused.
    if (found?.namespace.hasLoad !== true) {
      await this.#writes.track(this.#loader.admin.noteLoad(id, this.#context.deadlineMs));
    }
    const isSame =
      found?.namespace.quotaBytes === quotaBytes && found.namespace.historyMs === historyMs;
    if (isWhole && found !== undefined && !isSame) {
      await put(settings);
    }
    return id;
  }

  async #checkCount({ name, keys }: NamespaceHead, shard: ShardId): Promise<void> {
    const status = await this.#loader.status(shard, this.#context);
    // After the end of the load, which a repeated request finds, clients change the keys. But a
    // recovery may have ended the load early.
    if ((status.isLoading || this.#loader.wasRevived(shard)) && status.keys !== keys) {
      throw clusterRefuses(
        `the namespace ${name} has received ${status.keys} keys instead of ${keys}`,
      );
    }
  }

  async #load(
    { name }: Pick<NamespaceHead, "name">,
    shard: ShardId,
    step: LoadStep,
  ): Promise<void> {
    const reason = await this.#send(shard, step);
    if (reason !== null) {
      throw clusterRefuses(`the namespace ${name} ${explain(reason, step, name)}`);
    }
  }

  /** Resolves to the reason for which the namespace has refused the step, or to null. */
  #send(shard: ShardId, step: LoadStep): Promise<NamespaceRefusal | null> {
    const sent = this.#loader.load(shard, step, this.#context).then(
      () => null,
      (error: unknown) => (error instanceof Refused ? error.reason : Promise.reject(error)),
    );
    return this.#writes.track(sent, (reason) => reason === null);
  }

  async #shardsOf(outline: readonly BackupRecord[]) {
    const ids = new Map((await this.#listOpen()).map(({ id, namespace }) => [namespace.name, id]));
    return headsOf(outline).map((head) => [head, ids.get(head.name)] as const);
  }

  async #listOpen(): Promise<readonly NamespaceShardRecord[]> {
    return (await this.#loader.admin.list()).filter(({ namespace }) => namespace.isOpen);
  }

  async #find(name: string): Promise<NamespaceShardRecord | undefined> {
    return (await this.#loader.admin.list()).find(({ namespace }) => namespace.name === name);
  }
}

function explain(reason: NamespaceRefusal, step: LoadStep, name: string): string {
  const { leases, touchedKeys } = namespaceLimits;
  const texts: Partial<Record<NamespaceRefusal, string>> = {
    loading:
      step.type === "load_begin"
        ? "has been written to"
        : `is not being loaded, or another load has taken it over. If none runs and it stays closed, run \`flotilla namespace delete ${name}\``,
    no_space: `would exceed its quota: the import needs a larger one, from \`flotilla namespace create ${name} --quota SIZE\``,
    too_many_keys: `accepts ${touchedKeys} keys for one lease: spread the keys over more leases`,
    too_many_leases: `accepts ${leases} leases: revoke some`,
  };
  return texts[reason] ?? `refuses the records: ${reason}`;
}

function headsOf(outline: readonly BackupRecord[]): readonly NamespaceHead[] {
  return outline.filter(({ type }) => type === "namespace").map(checkedHead);
}

function hasData({ keys, leases }: NamespaceStatus): boolean {
  return keys + leases > 0;
}

/** Returns whether a namespace has ever had a change. */
export function isUsed(status: NamespaceStatus): boolean {
  return status.revision > 1 || hasData(status);
}
