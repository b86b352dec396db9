import { type Answer, type Api, bodyOf, Refusal, type WantedSet } from "./api.ts";
import { type Pace, repeat, type Step } from "./steps.ts";

/** The two servers that the removal of a node involves. */
export interface Servers {
  readonly kubernetes: Api;
  readonly flotilla: Api;
}

interface Job {
  readonly waiting?: string | null;
}

/**
 * Removes the nodes that the set is about to lose from the cluster, which moves their replicas to
 * other nodes. Then deletes their claims, because a removed node cannot start with its old data.
 */
export async function shrink(
  { kubernetes, flotilla }: Servers,
  namespace: string,
  set: WantedSet,
  pace: Pace,
): Promise<void> {
  const path = `/apis/apps/v1/namespaces/${namespace}/statefulsets/${set.name}`;
  let present = 0;
  await repeat(pace, async () => {
    const live = bodyOf<{ spec: { replicas: number } }>(await kubernetes("GET", path));
    present = live?.spec.replicas ?? 0;
    return "done";
  });
  const leaving = Array.from({ length: present }, (_, at) => `${set.name}-${at}`).slice(set.count);
  for (const id of leaving.toReversed()) {
    await remove(flotilla, id, pace);
  }
  // Kubernetes keeps a claim until its pod is gone.
  for (const id of leaving) {
    const claim = `/api/v1/namespaces/${namespace}/persistentvolumeclaims/data-${id}`;
    await repeat(pace, async () => {
      bodyOf(await kubernetes("DELETE", claim));
      return "done";
    });
  }
}

/** Resolves when the cluster no longer has the node. */
async function remove(flotilla: Api, id: string, pace: Pace): Promise<void> {
  let hasBegun = false;
  await repeat(pace, async (): Promise<Step> => {
    const answer = permitted(await flotilla("GET", "/v1/cluster"), id);
    const nodes = bodyOf<{ nodes: readonly { node_id: string }[] }>(answer)?.nodes ?? [];
    if (nodes.length === 0) {
      return { waitsFor: "the list of nodes" };
    }
    if (!nodes.some((node) => node.node_id === id)) {
      return "done";
    }
    if (hasBegun) {
      return { waitsFor: `the removal of ${id}, which \`flotilla jobs\` shows` };
    }
    const plan = bodyOf<Job>(permitted(await flotilla("DELETE", `/v1/nodes/${id}?dry_run=1`), id));
    if (typeof plan?.waiting === "string") {
      throw new Refusal(`${id} cannot be removed now: ${plan.waiting}`);
    }
    bodyOf(permitted(await flotilla("DELETE", `/v1/nodes/${id}`), id));
    hasBegun = true;
    return { did: `Removing ${id}` };
  });
}

function permitted(answer: Answer, id: string): Answer {
  if (answer.status === 401 || answer.status === 403) {
    throw new Refusal(
      `The cluster refuses the token with which the chart would remove ${id}. Run\n` +
        "  kubectl create secret generic flotilla-admin --from-file token=FILE\n" +
        "with an administrator's token, and upgrade again with --set token.adminSecret=flotilla-admin",
    );
  }
  return answer;
}
