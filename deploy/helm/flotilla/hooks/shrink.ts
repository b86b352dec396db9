import { type Answer, type Api, bodyOf, Refusal, type WantedSet } from "./api.ts";
import { type Pace, repeat, type Step } from "./steps.ts";

/** The two servers that the removal of a node involves, and the namespace of the release. */
export interface Servers {
  readonly kubernetes: Api;
  readonly flotilla: Api;
  readonly namespace: string;
}

interface Cluster {
  readonly nodes: readonly { readonly node_id: string; readonly state: string }[];
  readonly shards: readonly { readonly voters: readonly string[] }[];
}

interface Claim {
  readonly metadata: { readonly annotations?: Readonly<Record<string, string>> };
}

/** The annotation of a claim whose node `drain` has emptied. No other claim is ever deleted. */
const drainedMark = "flotilla/drained";

/** The limit of the chart's schema for the pods of one set. */
const podsMax = 32;

/**
 * Moves all replicas off the nodes that the set is about to lose. They stay members for now,
 * because a removed node would exit while its service still sends requests to it.
 */
export async function drain(servers: Servers, set: WantedSet, pace: Pace): Promise<void> {
  const { kubernetes, flotilla, namespace } = servers;
  const path = `/apis/apps/v1/namespaces/${namespace}/statefulsets/${set.name}`;
  const live = await ask<{ spec: { replicas: number } }>(pace, () => kubernetes("GET", path));
  for (const id of surplusOf(set, live?.spec.replicas ?? 0)) {
    await repeat(pace, () => drainStep(flotilla, id));
    const mark = { metadata: { annotations: { [drainedMark]: "true" } } };
    await ask(pace, () => kubernetes("PATCH", claimPath(namespace, id), mark));
  }
}

/**
 * Removes the drained nodes from the cluster when their pods are gone. Then deletes their claims,
 * because a removed node cannot start with its old data.
 */
export async function retire(servers: Servers, set: WantedSet, pace: Pace): Promise<void> {
  const { kubernetes, flotilla, namespace } = servers;
  for (const id of surplusOf(set, podsMax)) {
    const claim = await ask<Claim>(pace, () => kubernetes("GET", claimPath(namespace, id)));
    if (claim?.metadata.annotations?.[drainedMark] === undefined) {
      continue;
    }
    let hasBegun = false;
    await repeat(pace, async (): Promise<Step> => {
      if (bodyOf(await kubernetes("GET", `/api/v1/namespaces/${namespace}/pods/${id}`)) !== null) {
        return { waitsFor: `the end of the pod ${id}` };
      }
      if (!(await clusterOf(flotilla)).nodes.some((node) => node.node_id === id)) {
        return "done";
      }
      if (hasBegun) {
        return { waitsFor: `the removal of ${id}; see \`flotilla jobs\`` };
      }
      bodyOf(permitted(await flotilla("DELETE", `/v1/nodes/${id}`)));
      hasBegun = true;
      return { did: `Removing ${id}` };
    });
    await ask(pace, () => kubernetes("DELETE", claimPath(namespace, id)));
  }
}

async function drainStep(flotilla: Api, id: string): Promise<Step> {
  const { nodes, shards } = await clusterOf(flotilla);
  const state = nodes.find((node) => node.node_id === id)?.state;
  // Learners do not count: every member follows the cluster map as one.
  const holds = shards.some(({ voters }) => voters.includes(id));
  if (!holds && state !== "active") {
    return "done";
  }
  if (state !== "active") {
    return { waitsFor: `the replicas of ${id} to move; see \`flotilla jobs\`` };
  }
  const plan = permitted(await flotilla("POST", `/v1/nodes/${id}/drain?dry_run=1`));
  const obstacle = bodyOf<{ waiting?: string | null }>(plan)?.waiting;
  if (typeof obstacle === "string") {
    throw new Refusal(`${id} cannot be drained now: ${obstacle}`);
  }
  bodyOf(permitted(await flotilla("POST", `/v1/nodes/${id}/drain`)));
  return { did: `Draining ${id}` };
}

/** Returns the ids that `count` pods have beyond those of the set, the highest first. */
function surplusOf(set: WantedSet, count: number): readonly string[] {
  return Array.from({ length: count }, (_, at) => `${set.name}-${at}`)
    .slice(set.count)
    .reverse();
}

function claimPath(namespace: string, id: string): string {
  return `/api/v1/namespaces/${namespace}/persistentvolumeclaims/data-${id}`;
}

/** Repeats a request until it succeeds, or until its object turns out not to exist. */
async function ask<Body>(pace: Pace, send: () => Promise<Answer>): Promise<Body | null> {
  let body: Body | null = null;
  await repeat(pace, async () => {
    body = bodyOf<Body>(await send());
    return "done";
  });
  return body;
}

async function clusterOf(flotilla: Api): Promise<Cluster> {
  const cluster = bodyOf<Cluster>(permitted(await flotilla("GET", "/v1/cluster")));
  if (cluster === null || cluster.nodes.length === 0) {
    throw new Error("the node knows no cluster");
  }
  return cluster;
}

function permitted(answer: Answer): Answer {
  if (answer.status === 401 || answer.status === 403) {
    throw new Refusal(
      "The cluster refuses the token with which the chart would remove nodes. Run\n" +
        "  kubectl create secret generic flotilla-admin --from-file token=FILE\n" +
        "with an administrator's token, and upgrade again with --set token.adminSecret=flotilla-admin",
    );
  }
  return answer;
}
