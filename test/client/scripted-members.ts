// Scripted nodes that tell their cluster, at ports that a test hands from one cluster to another.
import { once } from "node:events";
import { createServer } from "node:http";
import type { TestContext } from "node:test";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

/** Starts a node that advertises an unreachable address. It breaks off every write. */
export async function startNode(
  context: TestContext,
  port: number,
  clusterId: string,
  nodeId: string,
) {
  const nodes = ["n1", "n2", "n3"].map((id) => ({ node_id: id, http_address: "127.0.0.1:1" }));
  const view = { cluster_id: clusterId, node_id: nodeId, nodes, shards: [] };
  const entry = { key: "a", value: `${clusterId}/${nodeId}`, encoding: "utf8", revision: "1" };
  let takesWatches = true;
  const server = createServer(({ method, url = "", headers, socket }, response) => {
    const path = url.replace(/\?.*/, "");
    node.paths.push(path);
    if ((headers["flotilla-cluster-id"] ?? clusterId) !== clusterId) {
      node.refused.push(path);
      response.writeHead(409).end(JSON.stringify({ code: "wrong_cluster", retryable: false }));
    } else if (method !== "GET") {
      socket.destroy();
      node.stop();
    } else if (url === "/v1/cluster") {
      response.end(JSON.stringify(view));
    } else if (url.startsWith("/v1/watch") && !takesWatches) {
      socket.destroy();
    } else if (url.startsWith("/v1/watch")) {
      response.writeHead(200, { "content-type": "text/event-stream" });
      response.write(`id: 1\nevent: put\ndata: ${JSON.stringify(entry)}\n\n`);
    } else {
      response.end("{}");
    }
  });
  const stop = () => server.close().closeAllConnections();
  const dropWatches = () => {
    takesWatches = false;
    server.closeAllConnections();
  };
  const node = { view, paths: [] as string[], refused: [] as string[], stop, dropWatches };
  context.after(node.stop);
  await once(server.listen(port, "127.0.0.1"), "listening");
  return node;
}

/** Waits for the request for the ring, which a client makes after it has tried all addresses. */
export function untilLearned({ paths }: { paths: string[] }) {
  const hasLearned = async () => paths.includes("/v1/cluster/tokens") || null;
  return eventually("the request for the ring", limits.settleMs, hasLearned);
}
