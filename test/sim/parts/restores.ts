import { hash } from "node:crypto";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { Revision } from "../../../cluster/types.ts";
import type { RestoreCounts, RestoreRequest } from "../../../server/base/api/restores.ts";
import type { RequestContext } from "../../../server/base/api/service.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import type { BackupRecord, KeyBackupRecord } from "../../../storage/backup/records/records.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import type { Prng } from "../../support/prng.ts";
import { make } from "../../support/shard-harness.ts";
import { contentOf } from "../engine/chronicle.ts";
import { readBackup } from "../engine/closing.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { uploadOf, valueOf } from "../large/values.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";
import { namespacesIn } from "./namespaces.ts";

const hourMs = 3_600_000;
const head = {
  type: "namespace",
  name: "restored",
  quotaBytes: 50_000_000,
  historyMs: 0,
  revision: 90,
  keys: 2,
} as const;
const namespaceKeys = ["a", "b"];

/** Sends records as `flotilla restore` does. Resolves to false as soon as a request fails. */
async function send(
  records: readonly BackupRecord[],
  load: (records: readonly BackupRecord[]) => Promise<RestoreCounts | null>,
): Promise<boolean> {
  const groups = records.filter(({ type }) => type === "group");
  const keys = records.filter(({ type }) => type === "key");
  for (const upload of records.filter((record) => record.type === "upload")) {
    const chunks = records.filter((it) => it.type === "chunk" && it.id === upload.large.id);
    const counts = await load([upload]);
    if (counts === null || (counts.written > 0 && (await load(chunks)) === null)) {
      return false;
    }
  }
  for (let at = 0; at < keys.length; at += 8) {
    if ((await load([...groups, ...keys.slice(at, at + 8)])) === null) {
      return false;
    }
  }
  return true;
}

/** Returns the backup of another cluster, without its namespace. */
function drawRecords(random: Prng, chunkBytes: number): readonly BackupRecord[] {
  const keyOf = (name: string, rest: Partial<KeyBackupRecord> = {}): KeyBackupRecord => ({
    ...{ type: "key", key: bytes(name), value: bytes(name), contentType: "", version: 3 },
    ...{ createRevision: Revision(1), modRevision: Revision(2) },
    ...{ ttlMs: null, remainingMs: null, group: null, ...rest },
  });
  const [group, key, value] = [bytes("{old}"), bytes("old/file"), valueOf("old", 3 * chunkBytes)];
  const large = {
    id: "0".repeat(32),
    sizeBytes: value.length,
    chunkBytes,
    sha256: hash("sha256", value, "buffer"),
  };
  const chunkOf = (index: number): BackupRecord => {
    const part = value.subarray(index * chunkBytes, (index + 1) * chunkBytes);
    return { type: "chunk", key, id: large.id, index, bytes: part };
  };
  const file = [
    { type: "upload", key, large, contentType: "" } as const,
    ...[0, 1, 2].map(chunkOf),
  ];
  return [
    { type: "group", name: group, ttlMs: hourMs, remainingMs: hourMs },
    ...(random.chance(0.5) ? [...file, keyOf("old/file", { value: bytes(""), large })] : []),
    keyOf("{old}member", { group }),
    keyOf("old/mortal", { ttlMs: hourMs, remainingMs: hourMs }),
    ...Array.from({ length: random.between(10, 30) }, (_, at) => keyOf(`old/${at}`)),
  ];
}

/**
 * Restores a backup into the new cluster. As the messages advise, the operator repeats the restore
 * whenever the cluster is in the middle of one. Sometimes the first attempt is abandoned.
 */
export class WholeRestore implements Part {
  readonly #stage: Stage;
  readonly #random: Prng;
  readonly #loops: Loops;
  readonly #records: readonly BackupRecord[];
  readonly #keys: readonly KeyBackupRecord[];
  readonly #hasNamespace: boolean;
  #abandons: boolean;
  #runs = 1;
  #hasBegun = false;
  /** Why the restore has not ended, or null. */
  #obstacle: string | null = "it has not begun";
  #doneMs = Infinity;
  /** The time at which the present attempt has begun. */
  #loadingMs = 0;

  constructor(stage: Stage) {
    const random = stage.random.fork();
    [this.#stage, this.#random, this.#loops] = [stage, random, new Loops(stage, random)];
    this.#records = drawRecords(random, stage.plan.limits.chunkBytes);
    this.#keys = this.#records.filter((record) => record.type === "key");
    this.#hasNamespace = random.chance(0.5);
    this.#abandons = random.chance(0.15);
  }

  disturb(): void {
    this.#loops.repeat(25, () => this.busy() !== null && this.#attempt());
  }

  holdsClients(): boolean {
    return !this.#hasBegun && this.#obstacle !== null;
  }

  busy(): string | null {
    const isOpen =
      this.#obstacle !== null || isRestoring(this.#stage.informed?.restorer.mark ?? null);
    return isOpen ? `the restore: ${this.#obstacle}` : null;
  }

  stop(): Promise<void> {
    return this.#loops.stop();
  }

  checkLastBackup(records: readonly BackupRecord[]): void {
    const isDue =
      this.#hasNamespace && this.#doneMs < Infinity && this.#stage.logs.revivedMs.size === 0;
    const keys = namespacesIn(records).get(head.name) ?? [];
    const count = keys.filter(({ key }) => namespaceKeys.includes(text(key))).length;
    // A recovery may lose the whole load, but must not open a part of it.
    check(
      count === head.keys || (count === 0 && !isDue),
      "namespaces open whole",
      () => `the restored namespace has ${count} keys`,
    );
  }

  async #attempt(): Promise<void> {
    const request = this.#request();
    if (this.#stage.informed?.restorer.mark?.phase === "discarding") {
      return this.#abandon();
    }
    const begun = await this.#ask(({ restorer }, context) => restorer.begin(request, context));
    if (begun === null) {
      return;
    }
    this.#hasBegun = true;
    const load = (records: readonly BackupRecord[]) =>
      this.#ask(({ restorer }, context) => restorer.load(request.run, records, context));
    if (begun.needsRecords) {
      const { chronicle, time } = this.#stage;
      this.#keys.forEach((record) => chronicle.assume(text(record.key), record, null, time.now));
      if (!(await send(this.#records, load)) || !(await this.#loadNamespace(request.run))) {
        return;
      } else if (this.#abandons) {
        return this.#abandon();
      }
      this.#expectKeys();
    }
    if (
      await this.#ask(({ restorer }, context) => restorer.finish(request, context).then(() => true))
    ) {
      [this.#obstacle, this.#doneMs] = [null, this.#stage.time.now];
      this.#stage.count("checked", "restores");
    }
  }

  /** From now on, only the loss of the entries that the shards have applied can take a key away. */
  #expectKeys(): void {
    const { chronicle, logs, time, informed } = this.#stage;
    this.#stage.look();
    for (const record of this.#keys) {
      const shard = informed?.router.shardOf(record.key);
      const place = shard === undefined ? undefined : logs.lastOf(shard);
      const isRevived = shard !== undefined && (logs.revivedMs.get(shard) ?? 0) > this.#loadingMs;
      chronicle.assume(text(record.key), record, isRevived ? null : (place ?? null), time.now);
    }
  }

  async #abandon(): Promise<void> {
    if (await this.#ask(({ restorer }, context) => restorer.abandon(context))) {
      this.#abandons = false;
      this.#stage.count("checked", "abandoned restores");
    }
  }

  async #loadNamespace(run: string): Promise<boolean> {
    const step = (name: "begin" | "load", shard: number, items: readonly BackupRecord[]) =>
      this.#ask(({ restorer }, context) =>
        restorer.loadNamespace({ step: name, run, shard, records: [head, ...items] }, context),
      );
    const items = namespaceKeys.map((key): BackupRecord => {
      const revisions = { createRevision: 2, modRevision: 3, version: 2 };
      return { type: "namespace_key", key: bytes(key), value: bytes(key), lease: 0n, ...revisions };
    });
    const shard = this.#hasNamespace ? await step("begin", 0, []) : null;
    if (shard === null) {
      return !this.#hasNamespace;
    }
    for (const item of items) {
      if ((await step("load", shard, [item])) === null) {
        return false;
      }
    }
    return true;
  }

  #request(): RestoreRequest {
    const counts = { roles: 0, users: 0, groups: 1, keys: this.#keys.length, answers: 0 };
    const names = { backupId: "old", clusterId: "old", takenAtMs: 0, shards: [] };
    const outline: readonly BackupRecord[] = [
      { type: "begin", ...names, featureLevel: newestFeatureLevel, revision: Revision(5000) },
      ...(this.#hasNamespace ? [head] : []),
      {
        type: "end",
        ...counts,
        ...(this.#hasNamespace && { namespaces: 1, namespace_keys: head.keys }),
      },
    ];
    this.#loadingMs = this.#stage.time.now;
    return {
      run: `run${this.#runs}`,
      outline,
      keepsTokens: false,
      administratorHash: null,
      isDryRun: false,
    };
  }

  /** Resolves to null if the request fails. A refusal ends the run of the command. */
  async #ask<T>(
    run: (node: ClusterNode, context: RequestContext) => Promise<T>,
  ): Promise<T | null> {
    const stage = this.#stage;
    await stage.time.pause(this.#random.next() * this.#random.pick([2, 60]));
    const ending = await stage.operate("restore", (node, call) => run(node, call.context()));
    if (ending.type === "done") {
      return ending.value;
    }
    stage.note(`restore: ${ending.reason}: ${ending.detail}`);
    const detail = ending.detail ?? "";
    const isTooLate = /has keys or locks|namespace (tenant|simulated)\S* is not empty/.test(detail);
    const isInTheWay = /restored (is not empty|has been written to)/.test(detail);
    // After a recovery, a namespace may be left whose load this restore will never complete.
    if ((isTooLate || isInTheWay) && stage.recoveryTerm > 0) {
      await stage.operate(null, ({ reconfigurations }) =>
        reconfigurations.namespaces.delete(head.name),
      );
    }
    this.#obstacle = isTooLate ? null : `${ending.reason}: ${ending.detail}`;
    this.#runs += Number(ending.reason === "cluster_refuses");
    return null;
  }
}

/** Writes keys, takes a backup, spoils the keys, and brings them back by their prefix. */
export function prefixRestores(stage: Stage): Part {
  const { generation, time, chronicle } = stage;
  const random = stage.random.fork();
  const loops = new Loops(stage, random);
  let rounds = 0;
  const round = async (): Promise<void> => {
    const prefix = `kept${generation.suffix}-${++rounds}/`;
    const records = await fillAndSave(stage, prefix, random.chance(0.5));
    const keys = records.filter((record) => record.type === "key");
    const spoiled = keys.map(({ key }) => {
      const request = random.chance(0.5) ? make.delete(text(key)) : make.put(text(key), "spoiled");
      return stage.request(
        "keys",
        true,
        ({ keyspace }, call) => keyspace.execute(request, call),
        generation,
      );
    });
    const isQuiet = (await Promise.all(spoiled)).every(({ type }) => type !== "unknown");
    const load = async (part: readonly BackupRecord[]): Promise<RestoreCounts | null> => {
      const request = {
        backupId: "b",
        prefix: bytes(prefix),
        records: part,
        overwrites: true,
        isDryRun: false,
      };
      await time.pause(random.next() * 20);
      const ending = await stage.request(
        "prefix",
        true,
        ({ restorer }, call) => restorer.loadPrefix(request, call.context()),
        generation,
      );
      return ending.type === "done" ? ending.value : null;
    };
    if (keys.length === 0) {
      await load([]);
    } else if ((await send(records, load)) && isQuiet) {
      for (const saved of keys) {
        const [now] = chronicle.statesOf(text(saved.key));
        check(
          now?.content === contentOf(saved),
          "restores return keys",
          () => `${text(saved.key)} is ${now?.content}`,
        );
      }
      stage.count("checked", "restores by prefix");
    }
  };
  return { isRenewed: true, work: () => loops.repeat(100, round), stop: loops.stop };
}

/** Writes keys with a prefix, and resolves to their records in a backup. None if that fails. */
async function fillAndSave(
  stage: Stage,
  prefix: string,
  hasLarge: boolean,
): Promise<readonly BackupRecord[]> {
  const { generation } = stage;
  const group = bytes(`${prefix}member`);
  const { type } = await stage.request("keys", true, async ({ keyspace }, call) => {
    await Promise.all(
      ["a", "b", "c"].map((name) => keyspace.execute(make.put(prefix + name, name), call)),
    );
    await keyspace.execute({ type: "group_keep", group, ttlMs: hourMs }, call);
    await keyspace.execute(make.put(text(group), "member", { ttlMs: { group } }), call);
    const value = valueOf(prefix, 2 * stage.plan.limits.chunkBytes);
    return hasLarge && keyspace.large.upload(uploadOf(`${prefix}file`, value), call, null);
  });
  const saved =
    type === "done" &&
    (await stage.request(
      "backups",
      false,
      (node, call) => readBackup(node, call.gone),
      generation,
    ));
  const nameOf = (record: BackupRecord) =>
    record.type === "group" ? record.name : "key" in record ? record.key : bytes("");
  return saved && saved.type === "done"
    ? saved.value.filter((it) => text(nameOf(it)).startsWith(prefix))
    : [];
}
