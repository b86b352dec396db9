import assert from "node:assert/strict";
import type { ApiRequest } from "../../../client/connection/caller.ts";
import { NotDoneError } from "../../../client/base/errors.ts";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { Revision } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { placeOf } from "../../../server/base/api/restores.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { isWhole } from "../../../storage/commands/restore-commands.ts";
import type { FeedChange } from "../../../storage/feed/changes.ts";
import { readBackup } from "../engine/closing.ts";
import { on } from "../node/going-back.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { Origin } from "./origin.ts";
import { answer, oddities, type PromoteOptions, StandbyCommand } from "./standby-command.ts";

/**
 * New values, or null for deletions. `shop:` begins the keys of a namespace, and `GROUP/` those of
 * a TTL group.
 */
export type Writes = Readonly<Record<string, string | null>>;

const hourMs = 3_600_000;

/** Returns the record that describes a segment without namespaces. */
export function segmentOf(afterRevision: number, accessEpoch: number) {
  const zeros = { firstRevision: 0, era: 0, lastMove: 0, nextShard: 0, baseRevision: 0 };
  const state = { ...zeros, accessEpoch, changesSinceBase: 0, shards: [], namespaces: [] };
  return { type: "segment", afterRevision, ...state } as const;
}

/** Returns the first record of a backup or a segment. */
export function beginOf(revision: number, clusterId = "5bac58ad5c76"): BackupRecord {
  const names = { backupId: "", clusterId, featureLevel: 8, takenAtMs: 0 };
  return { type: "begin", ...names, revision: Revision(revision), shards: [] };
}

function changesOf(name: string, text: string | null, revision: Revision): FeedChange[] {
  const key = Buffer.from(name.replace("shop:", ""));
  const value = Buffer.from(text ?? "");
  const numbers = { createRevision: revision, version: Number(text !== null) };
  if (name.startsWith("shop:")) {
    return [{ type: "version", key, revision, ...numbers, lease: 0n, ttlSeconds: 0, value }];
  }
  const time = { ttlMs: hourMs, remainingMs: hourMs };
  const group = name.includes("/")
    ? { name: Buffer.from(name.split("/")[0] ?? ""), ...time }
    : null;
  const content = { value, contentType: "", ...numbers, modRevision: revision, ttlMs: null };
  const record = text === null ? null : content;
  const change = {
    key,
    revision,
    kind: "put",
    home: null,
    group: record && group,
    record,
  } as const;
  const ofGroup =
    group && ({ type: "group", key: group.name, revision, time: record && time } as const);
  return [...(ofGroup ? [ofGroup] : []), { type: "key", ...change }];
}

/** Brings a request of a command to the node `n1`. Rejects like the client. */
export function sendTo(cluster: ScriptedCluster, request: ApiRequest): Promise<unknown> {
  const { loop, node } = cluster.process("n1");
  return new Promise((resolve, reject) =>
    cluster.time.after(1, () =>
      loop.enter(
        "io",
        () =>
          void answer(node, request, cluster.context("n1")).then(resolve, (error: unknown) =>
            reject(
              error instanceof ServiceError
                ? new NotDoneError({ code: error.code, message: error.message })
                : error,
            ),
          ),
      ),
    ),
  );
}

/** A source, a standby, and the commands between them. */
export class Scene {
  readonly origin = new Origin([beginOf(1), { type: "access", isOn: false, epoch: 0 }]);
  readonly cluster: ScriptedCluster;
  /** The users of the source. */
  users: BackupRecord[] = [{ type: "access", isOn: false, epoch: 0 }];
  /** Sees each request before a node does. */
  onRequest: (request: ApiRequest) => unknown = () => {};
  readonly #shop = { keys: new Set<string>(), revision: 1, shard: 10, isNew: true };
  #runs = 0;

  private constructor(cluster: ScriptedCluster) {
    this.cluster = cluster;
  }

  /** Resolves when a follower has loaded these keys, and is still running. */
  static async start(
    writes: Writes,
    { nodes = 1, key = null as BackupKey | null, awaitRestore = false } = {},
    prepare: (cluster: ScriptedCluster) => Promise<unknown> = async () => {},
  ) {
    const config = { shards: 2, awaitRestore, replaceAfterMs: hourMs };
    const scene = new Scene(await ScriptedCluster.start(nodes, config));
    const { cluster, origin } = scene;
    await cluster.until(
      () => cluster.nodes.every((it) => it.meta.map?.featureLevel === newestFeatureLevel),
      9000,
    );
    await prepare(cluster);
    origin.key = key;
    await origin.backUp();
    await scene.write(writes);
    const replicator = scene.follow();
    await scene.reaches(1);
    return { scene, replicator, origin, cluster };
  }

  get place() {
    return placeOf(this.cluster.node("n1").restorer.mark);
  }

  /** Makes changes in the source. A namespace exists while it has keys. */
  async change(writes: Writes): Promise<void> {
    const shop = this.#shop;
    const revision = Revision(this.origin.last + 2);
    const records = Object.entries(writes).flatMap(([name, text]) => {
      const namespace = name.startsWith("shop:") ? shop.shard : 0;
      if (namespace !== 0) {
        shop.keys[text === null ? "delete" : "add"](name);
        shop.revision = revision;
      }
      const all = changesOf(name, text, revision);
      return all.map((change) => ({ type: "change", namespace, atMs: 0, change }) as const);
    });
    const settings = { name: "shop", quotaBytes: 2 ** 30, historyMs: hourMs };
    const namespaces = shop.keys.size > 0 ? [{ ...settings, ...shop, keys: shop.keys.size }] : [];
    Object.assign(
      shop,
      namespaces.length > 0 ? { isNew: false } : { isNew: true, shard: shop.shard + 1 },
    );
    const segment = { ...segmentOf(revision - 1, revision), namespaces };
    await this.origin.change([beginOf(revision), ...this.users, ...records, segment]);
  }

  async write(writes: Writes): Promise<void> {
    await this.change(writes);
    await this.origin.store();
  }

  /** Makes changes that no segment gets, and begins a new chain. */
  async gap(writes: Writes, key = this.origin.key): Promise<void> {
    await this.change(writes);
    this.origin.gap(key);
    await this.origin.backUp();
    await this.write({});
  }

  /** Starts a follower. `failure` is the message with which it has ended. */
  follow(key = this.origin.key): StandbyCommand & { failure?: string } {
    const command = this.command(key);
    command.follow().catch(({ message }: Error) => Object.assign(command, { failure: message }));
    return command;
  }

  command(key = this.origin.key, target = this.origin.target): StandbyCommand {
    const send = async (request: ApiRequest) => {
      await this.onRequest(request);
      return this.send(request);
    };
    const world = { time: this.cluster.time, target, keys: key ? [key] : [], send };
    return new StandbyCommand(world, String(++this.#runs));
  }

  send(request: ApiRequest): Promise<unknown> {
    return sendTo(this.cluster, request);
  }

  /** Lets time pass until some work has ended. Resolves to its result, or to its message. */
  async ended<T>(work: Promise<T>): Promise<T | string> {
    const results: (T | string)[] = [];
    work.then(
      (value) => results.push(value),
      ({ message }: Error) => results.push(message),
    );
    await this.cluster.until(() => results.length > 0, 60_000);
    return results[0] as T | string;
  }

  reaches(state = this.origin.last): Promise<void> {
    const has = ({ place } = this) =>
      place !== null && isWhole(place) && place.pointMs === 1000 * state;
    return this.cluster.until(() => has(), 20_000).then(() => this.cluster.pass(50));
  }

  /** Resolves to the message of a promotion that must fail. */
  async refusal(options: PromoteOptions = {}, command = this.command()): Promise<string> {
    const result = await this.ended(command.promote(options));
    assert.ok(typeof result === "string", "the promotion has succeeded");
    return result;
  }

  /** Promotes the standby, and checks that it names and has a state. */
  async promotes(state = this.origin.last, options: PromoteOptions = {}, command = this.command()) {
    const result = await this.ended(command.promote(options));
    assert.ok(typeof result !== "string", String(result));
    assert.equal(Origin.stateAt(result.point_at), state);
    await this.has(state);
    return command.notes.join("\n");
  }

  async has(state: number): Promise<void> {
    const { signal } = new AbortController();
    const records = await on(this.cluster, "n1", (node) => readBackup(node, signal));
    assert.deepEqual(oddities(this.origin.states[state] ?? [], records), []);
  }
}
