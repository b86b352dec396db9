import { namespaceSchema } from "../../../cluster/documents/resources.ts";
import { resultOf, type CamelCased } from "../../../cluster/documents/schema.ts";
import { NotDoneError } from "../../base/errors.ts";
import { milliseconds, type Duration } from "../../base/time.ts";
import type { ApiAnswer, ApiRequest, Caller, CallOptions } from "../../connection/caller.ts";
import { segmentOf } from "../../connection/http/path-names.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import { checkName, checkOptions } from "../shared/checks.ts";
import { callOptionsOf } from "../shared/options.ts";

/** Options of `namespaces.list`. */
export interface NamespaceListOptions extends CallOptions {
  /** With `stale`, a node that cannot reach a majority of shard 0 answers from its own copy. */
  readonly consistency?: "linearizable" | "stale" | undefined;
}

/** Options of `namespaces.create`. A setting that is left out stays as it is. */
export interface NamespaceOptions extends CallOptions {
  /** Size of all versions from which puts and new leases are refused. 2 GiB at first. */
  readonly quotaBytes?: number | undefined;
  /** Age from which old versions are compacted, in whole seconds; 0 for never. An hour at first. */
  readonly history?: Duration | undefined;
}

/** A namespace. Its counters are null while it does not answer. */
export interface NamespaceInfo extends Omit<CamelCased<typeof namespaceSchema>, "historySeconds"> {
  /** `opening`, `open`, `loading` (a restore or an import has not ended) or `unavailable`. */
  readonly state: string;
  readonly historyMs: number;
}

/** The longest time for which a node delays a deletion, while continuous backup catches up. */
const archiveMs = 10_000;

/** Manages the namespaces that etcd clients use. All methods need the permission `admin`. */
export class NamespaceAdmin {
  readonly #caller: Caller;

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Creates a namespace, or changes the settings of an existing one. Resolves when it is open. */
  async create(name: string, options: NamespaceOptions = {}): Promise<NamespaceInfo> {
    checkOptions("namespaces.create", options);
    const { quotaBytes, history } = options;
    const seconds = history === undefined ? undefined : milliseconds(history) / 1000;
    if (!Number.isInteger(seconds ?? 0)) {
      throw new RangeError("the history of a namespace must be whole seconds, such as 90s or 1h");
    }
    const body = wire.jsonBody({ quota_bytes: quotaBytes, history_seconds: seconds });
    const request = { method: "PUT", path: pathOf(name), ...body } as const;
    const answer = await this.#caller.keepOpenFor(send(this.#caller, request, options));
    return infoOf(answerWith(answer, "name"));
  }

  /** Returns all namespaces by name. */
  async list(options: NamespaceListOptions = {}): Promise<NamespaceInfo[]> {
    checkOptions("namespaces.list", options);
    const path = wire.pathWith(wire.paths.namespaces, { consistency: options.consistency });
    const answer = await send(this.#caller, { method: "GET", path }, options);
    return itemsOf(answer, "namespaces", options.consistency === "stale").map(infoOf);
  }

  /** Deletes a namespace with all its keys. Resolves to false if there certainly was none. */
  async delete(name: string, options: CallOptions = {}): Promise<boolean> {
    checkOptions("namespaces.delete", options);
    return (await deleteNamespace(this.#caller, name, options)).deleted;
  }
}

/** Returns a list of shard 0. Release 0.8.0 sends an old one even if nobody has asked for that. */
export function itemsOf(
  answer: ApiAnswer,
  name: string,
  mayBeStale: boolean,
): readonly wire.Document[] {
  const document = answerWith(answer, name);
  if (document["is_stale"] === true && !mayBeStale) {
    const message = `the node cannot reach a majority of shard 0, so its list of ${name} may be old`;
    throw new NotDoneError({ code: "no_leader", message });
  }
  return wire.listOf(document[name]);
}

/** Deletes a namespace. `unarchived` says why continuous backup may lack its last changes. */
export async function deleteNamespace(
  caller: Caller,
  name: string,
  options: CallOptions = {},
): Promise<{ readonly deleted: boolean; readonly unarchived?: string }> {
  const request = { method: "DELETE", path: pathOf(name), waitMs: archiveMs } as const;
  const answer = await caller.keepOpenFor(send(caller, request, options));
  const { deleted, unarchived } = answerWith(answer, "deleted");
  return {
    deleted: deleted === true || answer.followsLostAnswer === true,
    ...(typeof unarchived === "string" && { unarchived }),
  };
}

function send(caller: Caller, request: Omit<ApiRequest, "kind">, options: CallOptions) {
  const kind = request.method === "GET" ? "repeatable" : "write";
  return caller.call({ ...request, kind }, callOptionsOf(options));
}

function pathOf(name: string): string {
  checkName("the name of a namespace", name);
  return `${wire.paths.namespaces}/${segmentOf(name)}`;
}

function infoOf(document: wire.Document): NamespaceInfo {
  const { historySeconds, ...info } = resultOf(namespaceSchema, document);
  return { ...info, historyMs: 1000 * historySeconds };
}
