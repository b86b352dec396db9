/**
 * The requests that change a standby. A change has three steps: record that the standby is not
 * whole and delete the old keys, load the new keys, and record the new position. Each step has a
 * new run, which makes the nodes refuse late requests of the steps before it.
 */
import type { StandbyBody } from "../../../cluster/health/cluster-body.ts";
import { type BackupRecord, standbyBackupId } from "../../../storage/backup/records/records.ts";
import { callJson, type Caller } from "../../connection/caller.ts";
import { askCluster } from "../../calls/admin/cluster-view.ts";
import { FlotillaError } from "../../base/errors.ts";
import { type Document, listOf, paths, pathWith } from "../../connection/http/wire.ts";
import { NamespaceSender } from "../restore/namespace-sender.ts";
import { sendNamespaces } from "../restore/namespaces.ts";
import { checkRequestSize, post } from "../restore/requests.ts";
import { sendRecords } from "../restore/sender.ts";
import type { RecordBatches, StandbyChange, ListContents } from "./changes.ts";
import { bodyOf, noteKept } from "../restore/whole.ts";

/** A standby as its nodes describe it. */
export type Standby = StandbyBody &
  Readonly<{
    run: string;
    revision?: number;
    stamp?: string | undefined;
    needs_records: boolean;
    has_users: boolean;
  }>;

/** Names one segment. */
export type SegmentEnd = Readonly<{ chain: string; segment: number; stamp: string }>;

/** The source of a switchover as its nodes describe it; see `Closure`. */
export type Closing = Readonly<{
  phase: "closing" | "closed" | "switched" | "undoing" | "opening" | "open";
  number: number;
  standby_id: string;
  final?: SegmentEnd & { readonly revision: string };
}>;

/** The segments that a standby has; see `StandbyPlace`. The revision 0 is unknown. */
export type StandbyPosition = Pick<
  Standby,
  "chain" | "applied" | "applying" | "revision" | "stamp"
>;

/** Returns whether a standby has exactly one state of its source. */
export function isWhole({ applied, applying }: StandbyPosition): boolean {
  return applied > 0 && applying === applied;
}

/** The cluster, and how the command names itself and its target there. */
export interface StandbyClientOptions {
  readonly caller: Caller;
  /** The beginning of the names of this command's runs. */
  readonly name: string;
  readonly skipsSizeCheck: boolean;
  /** Whether a cluster that has been promoted may become a standby again. */
  readonly isAfterPromotion?: boolean;
}

const path = `${paths.restores}/standby`;
const nothing = new Uint8Array(0);

/** Resolves to the `promotionDigest` of a promoted cluster that refuses the caller, or to null. */
export function promotionBehindRefusal(caller: Caller): Promise<string | null> {
  return caller.call({ method: "GET", path, kind: "repeatable" }).then(
    () => null,
    (error: unknown) => {
      const digest = error instanceof FlotillaError ? error.problem["promotion"] : null;
      return typeof digest === "string" ? digest : null;
    },
  );
}

/** Sends these requests. */
export class StandbyClient {
  clusterId = "";
  /** Whether this command has begun to change keys. */
  hasChanged = false;
  /** Whether the last `read` has found a promoted cluster. */
  isPromoted = false;
  /** The segment with which it has opened. */
  promotedAt: SegmentEnd | null = null;
  /** The switchover that the last `read` has found, if another cluster has taken over in it. */
  switched: Closing | null = null;
  readonly #options: StandbyClientOptions;
  #count = 0;
  /** The run of the last step, if that has reached all shards. */
  #run = "";

  constructor(options: StandbyClientOptions) {
    this.#options = options;
  }

  get run(): string {
    return this.#run;
  }

  /** Resolves to null if the cluster is no standby. */
  async read(): Promise<Standby | null> {
    const { caller } = this.#options;
    this.clusterId ||= (await askCluster(caller)).cluster_id;
    const document = await callJson(caller, "GET", path);
    const answer = document["standby"] as Document | undefined;
    this.isPromoted = document["promoted"] === true;
    this.promotedAt = (document["promoted_with"] as SegmentEnd | undefined) ?? null;
    const closing = document["switchover"] as Closing | undefined;
    this.switched = closing?.phase === "switched" ? closing : null;
    return answer === undefined ? null : standbyOf(answer);
  }

  /** Takes a standby over, unless it has made a step since it was read. Changes no key. */
  async takeOver(standby: Standby, name = this.#options.name): Promise<Standby> {
    return { ...standby, ...(await this.#advance(standby.run, name)) };
  }

  /** Tells the cluster that this command is still running. */
  async heartbeat(): Promise<void> {
    if (this.#run !== "") {
      await this.#post({ run: this.#run, previous_run: this.#run }, nothing);
    }
  }

  /** Reports once that the source may lack changes of the standby, which raises a finding. */
  async reportDivergence(standby: Standby): Promise<void> {
    if (!standby.has_diverged) {
      await this.#post({ run: this.#run, previous_run: this.#run, has_diverged: true }, nothing);
    }
  }

  /** Reports that a whole state is still the newest one. Stores its users if they are unknown. */
  async confirm(
    standby: Standby,
    target: string,
    outline: readonly BackupRecord[],
  ): Promise<Standby> {
    if (!standby.has_users) {
      return this.#step(target, standby, outline);
    }
    const [{ chain, applied, applying, revision = 0 }, run] = [standby, this.#run];
    const position = { target, chain, applied, applying, revision, stamp: standby.stamp };
    const query = { run, previous_run: run, ...position };
    return { ...standby, ...(await this.#post(query, bodyOf(withoutUsers(outline, [])))) };
  }

  /** Closes an empty cluster for the change that makes it a standby. */
  async begin(change: StandbyChange): Promise<void> {
    const { caller, name } = this.#options;
    await checkRequestSize(caller, change.needs.request.bytes);
    const run = this.#nextRun(name);
    const outline = change.outline.map((it) =>
      it.type === "begin" ? { ...it, backupId: standbyBackupId } : it,
    );
    const again = this.#options.isAfterPromotion && { after_promotion: true };
    // Only a promotion decides about tokens.
    const query = {
      run,
      administrator_hash: "0".repeat(64),
      ...again,
      ...this.#sizesOf(change, true),
    };
    noteKept(await post(caller, pathWith(paths.restores, query), bodyOf(outline)));
    this.#run = run;
  }

  /**
   * Applies a change, unless the cluster refuses its sizes. `during` is the position until it is
   * complete. Resolves to the standby, and to the number of keys that have lost their TTL group.
   */
  async apply(
    change: StandbyChange,
    target: string,
    during: StandbyPosition,
    after: StandbyPosition,
    wasWhole: boolean,
  ) {
    const { caller } = this.#options;
    const { outline, kept } = change;
    await checkRequestSize(caller, change.needs.request.bytes);
    // A change that has begun has already used a part of the space that it needs.
    await this.#step(target, during, withoutUsers(outline, kept), this.#sizesOf(change, wasWhole));
    this.hasChanged = true;
    // The requests of one call run at the same time, and a TTL group must lose its keys first.
    await this.#send(change.drops("keys"));
    await this.#send(change.drops("groups"));
    await this.#sendNamespaces(change.drops("namespaces"));
    await this.#advance(this.#run, this.#options.name);
    const ungrouped = await this.#send(change.records("keys"));
    await this.#sendNamespaces(change.records("namespaces"));
    return { standby: await this.#step(target, after, outline), ungrouped };
  }

  /** Lists the keys or TTL groups that the standby has. */
  async *list(what: Parameters<ListContents>[0]): ReturnType<ListContents> {
    const route = pathWith(`${paths.restores}/contents`, { run: this.#run, ...what });
    for (let cursor: unknown = ""; typeof cursor === "string";) {
      const page = await post(this.#options.caller, route, Buffer.from(cursor));
      yield listOf(page["items"]).map((item) => ({
        name: Buffer.from(String(item["key64"]), "base64url"),
        digest: Number(item["fingerprint"]),
      }));
      cursor = page["next_cursor"];
    }
  }

  #nextRun(name: string): string {
    return `${name}.${++this.#count}`;
  }

  /** Replaces the run `previous` by a new one, and resolves to the standby. */
  async #advance(
    previous: string,
    name: string,
    query = {},
    body: Uint8Array = nothing,
  ): Promise<Standby> {
    const run = this.#nextRun(name);
    const answer = await this.#post({ run, previous_run: previous, ...query }, body);
    this.#run = run;
    return { ...answer, run };
  }

  #sizesOf({ needs, diskBytes }: StandbyChange, checksCapacity: boolean) {
    const capacity = { ...needs.times, disk_bytes: diskBytes };
    return { ...needs.largest, ...(checksCapacity && !this.#options.skipsSizeCheck && capacity) };
  }

  #step(
    target: string,
    { chain, applied, applying, revision = 0, stamp }: StandbyPosition,
    outline: readonly BackupRecord[],
    sizes = {},
  ): Promise<Standby> {
    const query = { target, chain, applied, applying, revision, stamp, ...sizes };
    return this.#advance(this.#run, this.#options.name, query, bodyOf(outline));
  }

  async #post(query: Parameters<typeof pathWith>[1], body: Uint8Array): Promise<Standby> {
    return standbyOf(await post(this.#options.caller, pathWith(path, query), body));
  }

  async #send(batches: RecordBatches): Promise<number> {
    const route = pathWith(`${paths.restores}/records`, { run: this.#run });
    const pass = { path: route, isWanted: () => true };
    return (await sendRecords(this.#options.caller, batches, pass)).ungrouped_keys;
  }

  #sendNamespaces(batches: RecordBatches): Promise<void> {
    const { caller } = this.#options;
    return sendNamespaces(batches, (head) => new NamespaceSender(caller, head, this.#run), true);
  }
}

/** Returns an outline without users and roles, and with only these namespaces. */
function withoutUsers(
  outline: readonly BackupRecord[],
  namespaces: readonly string[],
): BackupRecord[] {
  return outline.filter((it) =>
    it.type === "namespace"
      ? namespaces.includes(it.name)
      : it.type === "begin" || it.type === "end",
  );
}

function standbyOf(answer: Document): Standby {
  return { ...answer, revision: Number(answer["revision"]) } as Standby;
}
