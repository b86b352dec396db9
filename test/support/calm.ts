import { setTimeout as delay } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import type { Finding } from "../../cluster/health/verdict.ts";
import { clusterSeenBy, getJson } from "./cluster-view.ts";
import type { TestCluster } from "./cluster.ts";
import { eventually } from "./eventually.ts";
import { limits } from "./limits.ts";

/** What nodes log when one of them stalls, or when they lose or find each other. */
const unrest = /process was paused|lost a node|lost node is back|waiting for the other nodes/;
const looksMax = 10;

/** Waits until a node has findings whose codes, joined by spaces, are or match `codes`. */
export function untilFindings(url: string, codes: string | RegExp): Promise<Finding[]> {
  return eventually(`the findings "${codes}" at ${url}`, limits.settleMs, async () => {
    const { findings } = await getJson<{ findings: Finding[] }>(`${url}/v1/health`);
    const found = findings.map(({ code }) => code).join(" ");
    if (typeof codes === "string" ? found !== codes : !codes.test(found)) {
      // A node repeats its verdict for a while, so more requests would only cost processor time.
      await delay(150);
      throw new Error(`it has ${JSON.stringify(findings)}`);
    }
    return findings;
  });
}

/**
 * Waits for a state with `reach`, and returns what `look` sees in it, for the caller to check once.
 *
 * Commands rightly report a node that stalls or a shard that changes its leader. So a look is void
 * if the nodes have logged such an event, if the node at `url` knows other leaders afterwards, or
 * if `reach` then has another result. What the look has seen never decides this.
 */
export async function lookWhileCalm<State, Seen>(
  { lines }: Pick<TestCluster, "lines">,
  url: string,
  reach: () => Promise<State>,
  look: (state: State) => Promise<Seen>,
): Promise<Seen> {
  const leaders = async () =>
    (await clusterSeenBy(url)).shards.map(({ leader, local }) => [leader, local?.term]);
  let change = "";
  for (let looks = 0; looks < looksMax; looks++) {
    const before = { state: await reach(), leaders: await leaders() };
    const known = new Set(lines);
    const seen = await look(before.state);
    const after = { state: await reach(), leaders: await leaders() };
    const logged = lines.filter((line) => !known.has(line) && unrest.test(line));
    if (logged.length === 0 && isDeepStrictEqual(after, before)) {
      return seen;
    }
    change = JSON.stringify({ before, after, logged });
  }
  throw new Error(`the cluster has changed during each of ${looksMax} looks: ${change}`);
}
