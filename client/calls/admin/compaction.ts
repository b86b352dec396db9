import { compactionSchema } from "../../../cluster/documents/operations.ts";
import { resultOf, type CamelCased } from "../../../cluster/documents/schema.ts";
import { messageOf } from "../../../cluster/errors.ts";
import { clusterBodyOf } from "../../../cluster/health/cluster-body.ts";
import { pause } from "../../base/cancellation.ts";
import { FlotillaError, NotDoneError } from "../../base/errors.ts";
import { limit, milliseconds, now, unlessAborted } from "../../base/time.ts";
import { signalsOf, type Caller } from "../../connection/caller.ts";
import { parseDocument, paths, type Document } from "../../connection/http/wire.ts";
import type { CompactOptions } from "../shared/options.ts";
import { askCluster } from "./cluster-view.ts";

/** The result for one node. The sizes are those of its data directory. */
export type Compaction = { readonly nodeId: string } & (
  | { readonly ok: true; readonly beforeBytes: number; readonly afterBytes: number }
  | { readonly ok: false; readonly error: FlotillaError }
);

type Status = CamelCased<typeof compactionSchema>;

const pollMs = 200;

/** Compacts one node after the other. A node that fails does not keep the others from it. */
export async function compact(caller: Caller, options: CompactOptions): Promise<Compaction[]> {
  const { url, nodes, cluster_id: clusterId } = await askCluster(caller, options);
  const members = new Map(nodes.map((node) => [node.node_id, node.http_address]));
  const ids = [...new Set(options.nodes ?? members.keys())];
  const unknownId = ids.find((id) => !members.has(id));
  if (unknownId !== undefined) {
    const message = `the cluster has no node ${unknownId}`;
    throw new NotDoneError({ code: "no_such_node", message });
  }
  // A node may answer at another address than it advertises. `find` reports those that do not.
  const learning = caller.endpoints.learn().catch(() => {});
  await unlessAborted(learning, signalsOf(caller, options));
  const results: Compaction[] = [];
  for (const nodeId of ids) {
    const advertised = `${new URL(url).protocol}//${members.get(nodeId)}`;
    const node = new NodeCompaction(caller, nodeId, options);
    try {
      const own = await node.find([advertised, ...caller.endpoints.urls], clusterId);
      results.push(await node.run(own));
    } catch (error) {
      options.signal?.throwIfAborted();
      caller.closing.throwIfAborted();
      if (!(error instanceof FlotillaError) || [401, 403].includes(error.status ?? 0)) {
        throw error;
      }
      results.push({ nodeId, ok: false, error });
    }
  }
  return results;
}

/** The requests to one node. Other nodes cannot forward them. */
class NodeCompaction {
  readonly #caller: Caller;
  readonly #nodeId: string;
  readonly #options: CompactOptions;
  readonly #timeoutMs: number;

  constructor(caller: Caller, nodeId: string, options: CompactOptions) {
    this.#caller = caller;
    this.#nodeId = nodeId;
    this.#options = options;
    this.#timeoutMs = milliseconds(options.timeout ?? caller.timeoutMs);
  }

  /** Returns the first address at which this node answers. */
  async find(urls: readonly string[], clusterId: string): Promise<string> {
    let reason = "";
    for (const url of new Set(urls)) {
      try {
        const view = clusterBodyOf(await this.#send(url, "GET", paths.cluster));
        if (view.cluster_id === clusterId && view.node_id === this.#nodeId) {
          return url;
        }
        reason ||= `another node answers at ${url}`;
      } catch (error) {
        reason ||= messageOf(error);
      }
    }
    throw new NotDoneError({ code: "unreachable", message: reason });
  }

  async run(url: string): Promise<Compaction> {
    const nodeId = this.#nodeId;
    let status = await this.#status(url, "POST");
    while (status.nodeId === nodeId && status.state === "running") {
      this.#options.onProgress?.(nodeId, status.progress);
      await pause(pollMs, signalsOf(this.#caller, this.#options));
      status = await this.#poll(url);
    }
    if (status.nodeId !== nodeId) {
      const message = `${url} leads to several nodes: give the address of ${nodeId} itself`;
      throw new NotDoneError({ code: "unreachable", message });
    }
    if (status.state !== "done") {
      const message = status.detail || "the node has restarted during the compaction";
      throw new NotDoneError({ code: "compaction_failed", message });
    }
    const beforeBytes = status.beforeBytes ?? 0;
    const afterBytes = status.afterBytes ?? 0;
    return { nodeId, ok: true, beforeBytes, afterBytes };
  }

  /** Asks for the state. A busy node may miss some requests. */
  async #poll(url: string): Promise<Status> {
    const deadlineMs = now() + this.#timeoutMs;
    for (;;) {
      try {
        return await this.#status(url, "GET");
      } catch (error) {
        if (now() >= deadlineMs) {
          throw error;
        }
        await pause(pollMs, signalsOf(this.#caller, this.#options));
        this.#options.signal?.throwIfAborted();
        this.#caller.closing.throwIfAborted();
      }
    }
  }

  async #status(url: string, method: "GET" | "POST"): Promise<Status> {
    return resultOf(compactionSchema, await this.#send(url, method, paths.compaction));
  }

  async #send(url: string, method: "GET" | "POST", path: string): Promise<Document> {
    const { closing } = this.#caller;
    const time = limit(this.#timeoutMs, [this.#options.signal ?? closing, closing]);
    try {
      const answer = await this.#caller.direct.open(url, path, {}, time.signal, method);
      return parseDocument(await answer.bytes());
    } catch (cause) {
      if (cause instanceof FlotillaError) {
        throw cause;
      }
      const what = time.hasPassed() ? "has not answered in time" : "cannot be reached";
      const code = time.hasPassed() ? "timeout" : "unreachable";
      throw new NotDoneError({ code, message: `${url} ${what}`, cause });
    } finally {
      time.end();
    }
  }
}
