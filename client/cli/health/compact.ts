import { compact as compactNodes, type Compaction } from "../../calls/admin/compaction.ts";
import { describeFailure, Exit } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { formatOf, printList, sizeText } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";

const clearLine = "\r\x1b[K";

/** Compacts nodes, and shows their sizes before and after. Fails if any node was not compacted. */
export async function compact(input: Input, { caller }: Connection): Promise<void> {
  const show = (line: string): void => {
    if (process.stderr.isTTY) {
      process.stderr.write(`${clearLine}${line}`);
    }
  };
  const results = await compactNodes(caller, {
    ...(input.rest.length > 0 ? { nodes: input.rest } : {}),
    onProgress: (nodeId, progress) => show(`Compacting ${nodeId}: ${Math.floor(100 * progress)}%`),
  }).finally(() => show(""));
  const size = formatOf(input) === "table" ? sizeText : String;
  const rows = results
    .filter((result) => result.ok)
    .map(({ nodeId, beforeBytes, afterBytes }) => [nodeId, size(beforeBytes), size(afterBytes)]);
  await printList(input, { nodes: results.map(jsonResult) }, ["node", "before", "after"], rows);
  const failed = results.filter((result) => !result.ok);
  if (failed[0] !== undefined) {
    const lines = failed.map(
      ({ nodeId, error }) => `${nodeId} was not compacted: ${error.message}`,
    );
    throw new Exit(describeFailure(failed[0].error).code, lines.join("\n"));
  }
}

function jsonResult(result: Compaction): object {
  return result.ok
    ? { node_id: result.nodeId, before_bytes: result.beforeBytes, after_bytes: result.afterBytes }
    : { node_id: result.nodeId, code: result.error.code, detail: result.error.message };
}
