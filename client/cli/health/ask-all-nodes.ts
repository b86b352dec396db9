import { messageOf } from "../../../cluster/errors.ts";
import { clusterBodyOf, type ClusterBody } from "../../../cluster/health/cluster-body.ts";
import type { NodeAnswers, ReportedView } from "../../../cluster/health/views.ts";
import { askAnyNode } from "../../calls/admin/cluster-view.ts";
import type { Caller, CallOptions } from "../../connection/caller.ts";
import { paths } from "../../connection/http/wire.ts";

/**
 * Time that a node has for its answer. It equals the silence after which nodes report a peer as not
 * connected, so the others confirm the pause of a node that has missed it.
 */
const answerMs = 1500;

/**
 * Asks the given addresses and every node that they name, all at the same time. Rejects like a call
 * if no node answers. `onFirst` is called as soon as one node is known to work.
 */
export async function askAllNodes(
  caller: Caller,
  options: CallOptions,
  onFirst: (view: ReportedView) => void,
): Promise<NodeAnswers> {
  const given = caller.endpoints.urls;
  const queries = new NodeQueries(caller, onFirst);
  const startedMs = performance.now();
  await Promise.all(given.map((url) => queries.ask(url, null)));
  if (queries.views.size === 0) {
    // A call retries, waits longer, and knows which of its failures explains most.
    const document = await askAnyNode(caller, options);
    await queries.add(document.url, document);
  }
  if (performance.now() - startedMs >= answerMs / 2) {
    await queries.refresh();
  }
  const all = [...new Set([...given, ...queries.views.keys()])].flatMap(
    (url) => queries.views.get(url) ?? [],
  );
  const [first] = all;
  if (first === undefined) {
    throw new Error("no node has described the cluster");
  }
  const isOwn = ({ document }: ReportedView): boolean =>
    document.cluster_id === first.document.cluster_id;
  const others = all
    .filter(isOwn)
    .filter((view, at, own) => at > 0 && own.findIndex((v) => v.nodeId === view.nodeId) === at);
  // A node that has just restarted may not know its cluster yet.
  const foreignUrls = all.filter(
    (view) => !isOwn(view) && given.includes(view.url) && view.document.cluster_id !== "",
  );
  return {
    views: [first, ...others],
    foreignUrls: foreignUrls.map(({ url }) => url),
    silences: queries.silences,
  };
}

/** The requests of one call of `askAllNodes`. Each address is asked once. */
class NodeQueries {
  readonly views = new Map<string, ReportedView>();
  readonly silences = new Map<string, string>();
  readonly #asked: Set<string>;
  readonly #caller: Caller;
  readonly #onFirst: (view: ReportedView) => void;

  constructor(caller: Caller, onFirst: (view: ReportedView) => void) {
    this.#caller = caller;
    this.#onFirst = onFirst;
    this.#asked = new Set(caller.endpoints.urls);
  }

  /** Asks one address. An advertised address counts only if the `expected` node answers there. */
  async ask(url: string, expected: { clusterId: string; nodeId: string } | null): Promise<void> {
    let document: ClusterBody;
    try {
      document = clusterBodyOf(await this.#caller.direct.askDocument(url, paths.cluster, answerMs));
    } catch (error) {
      this.silences.set(url, messageOf(error));
      return;
    }
    const isExpected =
      expected === null ||
      (document.cluster_id === expected.clusterId && document.node_id === expected.nodeId);
    if (isExpected && document.nodes.length > 0) {
      await this.add(url, document);
    } else {
      this.silences.set(url, `${url} is not the expected node, or does not know its cluster yet`);
    }
  }

  /** Records a view, and asks the nodes that it names. */
  async add(url: string, document: ClusterBody): Promise<void> {
    const view = { url, nodeId: document.node_id, document };
    this.silences.delete(url);
    if (this.views.set(url, view).size === 1) {
      this.#onFirst(view);
    }
    const asked = document.nodes.map(async (node) => {
      const advertised = `${new URL(url).protocol}//${node.http_address}`;
      if (node.node_id !== view.nodeId && !this.#asked.has(advertised)) {
        this.#asked.add(advertised);
        await this.ask(advertised, { clusterId: document.cluster_id, nodeId: node.node_id });
      }
    });
    await Promise.all(asked);
  }

  /** Renews the views, which have aged while other nodes were silent. */
  async refresh(): Promise<void> {
    const asked = [...this.views.keys()].map(async (url) => {
      const document = clusterBodyOf(
        await this.#caller.direct.askDocument(url, paths.cluster, answerMs),
      );
      // Behind a load balancer, another node may answer.
      this.views.set(url, { url, nodeId: document.node_id, document });
    });
    await Promise.allSettled(asked);
  }
}
