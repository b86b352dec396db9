import type { ApiRequest, Caller } from "../../../client/caller.ts";
import { Follower } from "../../../client/cli/restore/follower.ts";
import { loadWhole } from "../../../client/cli/restore/whole.ts";
import type { RequestContext } from "../../../server/base/api/service.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { type BackupRecord, decodeBlock } from "../../../storage/backup/records.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import type { Prng } from "../../support/prng.ts";
import { contentOf } from "../engine/chronicle.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { keep, type Kept } from "../node/memory-archive.ts";
import { text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

/** What a standby finds in the target of a cluster that has run before. */
export interface Legacy {
  readonly chain: readonly Kept[];
  /** The number of the segment at whose end the standby begins, and the state there. */
  readonly first: number;
  readonly start: readonly BackupRecord[];
  /** The state at the end of the chain. */
  readonly end: readonly BackupRecord[];
}

/** The end of a run of the command. */
class Interruption extends Error {}

const outlineTypes = new Set(["begin", "access", "role", "user", "namespace", "end"]);

/**
 * Loads a standby, lets the command's own `Follower` apply a chain to it, and promotes it. The
 * command is interrupted and started again. At last, the cluster must have the end of the chain.
 */
export class Standby implements Part {
  readonly #stage: Stage;
  readonly #legacy: Legacy;
  readonly #random: Prng;
  readonly #loops: Loops;
  readonly #caller = { call: (request: ApiRequest) => this.#call(request) } as unknown as Caller;
  #runs = 0;
  #mayBeOpen = false;
  #obstacle: string | null = "it has not begun";

  constructor(stage: Stage, legacy: Legacy) {
    [this.#stage, this.#legacy, this.#random] = [stage, legacy, stage.random.fork()];
    this.#loops = new Loops(stage, this.#random);
  }

  disturb(): void {
    const note = (error: unknown): void => {
      if (!(error instanceof Interruption)) {
        throw error;
      }
      this.#stage.note(`standby: ${(this.#obstacle = error.message)}`);
    };
    this.#loops.repeat(25, () => this.#obstacle !== null && this.#run().catch(note));
  }

  busy(): string | null {
    return this.#obstacle && `the standby: ${this.#obstacle}`;
  }

  stop(): Promise<void> {
    return this.#loops.stop();
  }

  checkLastBackup(records: readonly BackupRecord[]): void {
    const [expected, found] = [keysIn(this.#legacy.end), keysIn(records)];
    const odd = [
      ...[...found.keys()].filter((key) => !expected.has(key)).map((key) => `has ${key}`),
      ...[...expected].filter(([key, isMortal]) => !isMortal && !found.has(key)),
    ];
    check(odd.length === 0, "a standby equals its source", () => odd.join("\n").slice(0, 2000));
    this.#stage.count("checked", "standbys");
  }

  async #run(): Promise<void> {
    const [run, { chain, end }] = [`run${++this.#runs}`, this.#legacy];
    const mark = await this.#ask(async ({ restorer, access }) => {
      await access.catchUp();
      return restorer.mark;
    });
    if (mark?.phase === "done") {
      return void (this.#obstacle = null);
    }
    const isLoaded = mark?.phase !== "discarding" && isRestoring(mark) && mark.standby?.applied;
    const follower = await (isLoaded ? this.#takeOver(run) : this.#load(run, isRestoring(mark)));
    while (follower.applied < chain.length) {
      const last = Math.min(chain.length, follower.applied + this.#random.pick([1, 1, 2, 6]));
      await follower.advance(Math.max(last, follower.applying));
      this.#stage.count("standby", "steps");
    }
    const { chronicle, logs, informed, time } = this.#stage;
    this.#stage.look();
    for (const record of this.#mayBeOpen ? [] : end.filter((it) => it.type === "key")) {
      const shard = informed?.router.shardOf(record.key);
      const place = shard === undefined ? null : (logs.lastOf(shard) ?? null);
      chronicle.assume(text(record.key), record, place, time.now);
    }
    const request = requestOf(run, decodeBlock(Buffer.from(follower.outline)));
    this.#mayBeOpen = true;
    await this.#ask(({ restorer }, context) => restorer.finish(request, context), 0);
    this.#obstacle = null;
  }

  async #load(run: string, hasBegun: boolean): Promise<Follower> {
    const { first, start } = this.#legacy;
    for (let isEmpty = !hasBegun; !isEmpty;) {
      isEmpty = await this.#ask(({ restorer }, context) => restorer.abandon(context));
    }
    const outline = start.filter(({ type }) => outlineTypes.has(type));
    await this.#ask(({ restorer }, context) => restorer.begin(requestOf(run, outline), context));
    const follower = await this.#followerAt(run, { applied: first, applying: first });
    await follower.report(false);
    // If this load is abandoned, its keys are deleted with events.
    const { chronicle, time } = this.#stage;
    for (const record of start.filter((it) => it.type === "key")) {
      chronicle.assume(text(record.key), record, null, time.now);
    }
    await loadWhole(this.#caller, keep(start), run);
    await follower.report();
    return follower;
  }

  async #takeOver(run: string): Promise<Follower> {
    const { standby } = await this.#ask(({ restorer }, context) =>
      restorer.follow({ run, place: null, outline: [] }, context),
    );
    this.#stage.count("standby", "takeovers");
    return this.#followerAt(run, { applied: 0, applying: 0, ...standby });
  }

  #followerAt(run: string, place: { applied: number; applying: number }): Promise<Follower> {
    const open = (number: number) => Promise.resolve(this.#legacy.chain[number - 1] as Kept);
    const chain = { name: "changes-source-1" };
    return Follower.at({ caller: this.#caller, run, target: "/archive", chain, open }, place);
  }

  async #call(request: ApiRequest) {
    const answer = await this.#ask((node, context) => route(node, request, context));
    return { body: Buffer.from(JSON.stringify(answer ?? {})) };
  }

  /** Repeats a request as the client does. Sometimes the command dies before it has the answer. */
  async #ask<T>(work: (node: ClusterNode, context: RequestContext) => Promise<T>, risk = 0.02) {
    for (let attempts = 1; ; attempts++) {
      await this.#stage.time.pause(this.#random.next() * 10 * attempts);
      const ending = await this.#stage.operate("restore", (node, call) =>
        work(node, call.context()),
      );
      if (ending.type === "done" && !this.#random.chance(risk)) {
        return ending.value;
      } else if (ending.type === "done") {
        throw new Interruption("the command is killed");
      } else if (ending.reason === "cluster_refuses" || attempts === 30) {
        throw new Interruption(`${ending.reason}: ${ending.detail}`);
      }
    }
  }
}

function requestOf(run: string, outline: readonly BackupRecord[]) {
  // The clients of this cluster have no tokens.
  const open = outline.filter(({ type }) => !["access", "role", "user"].includes(type));
  return { run, outline: open, keepsTokens: false, administratorHash: null, isDryRun: false };
}

/** Does what the HTTP routes do for the requests of a follower. */
async function route(
  { restorer, jobs, meta, access }: ClusterNode,
  { method, path, body }: ApiRequest,
  context: RequestContext,
): Promise<unknown> {
  const { pathname, searchParams: query } = new URL(path, "http://node");
  const [name = "", run] = [pathname.split("/").at(-1), query.get("run") ?? ""];
  const records = body instanceof Uint8Array ? decodeBlock(Buffer.from(body)) : [];
  if (method === "DELETE") {
    return jobs.namespaces.delete(name).then(() => ({}));
  } else if (method === "GET") {
    await access.catchUp();
    return { namespaces: meta.map?.shards.flatMap(({ namespace }) => namespace ?? []) };
  } else if (name === "records") {
    const { written, unchanged } = await restorer.load(run, records, context);
    return { written_keys: written, unchanged_keys: unchanged };
  } else if (name === "namespace") {
    const [step, shard] = [query.get("step") as "load", Number(query.get("shard"))];
    return { shard: await restorer.loadNamespace({ step, run, shard, records }, context) };
  }
  const [applied, applying] = [Number(query.get("applied")), Number(query.get("applying"))];
  const place = { target: "/archive", chain: query.get("chain") ?? "", applied, applying };
  return restorer.follow({ run, place, outline: records }, context).then(() => ({}));
}

/** Returns the keys with their content, and whether they may expire. */
function keysIn(records: readonly BackupRecord[]): Map<string, boolean> {
  const keys = new Map<string, boolean>();
  let namespace = "";
  for (const it of records) {
    if (it.type === "namespace") {
      keys.set(`namespace ${(namespace = it.name)}`, false);
    } else if (it.type === "namespace_key") {
      keys.set(`${namespace} ${text(it.key)}=${text(it.value)}@${it.modRevision}`, it.lease !== 0n);
    } else if (it.type === "key" && !text(it.key).startsWith("alive")) {
      keys.set(`${text(it.key)}=${contentOf(it)} ${it.ttlMs}`, it.ttlMs !== null || !!it.group);
    }
  }
  return keys;
}
