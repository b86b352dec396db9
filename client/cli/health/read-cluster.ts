import type { ClusterState, ReportedLoad } from "../../../cluster/health/evidence.ts";
import {
  bestFirst,
  combine,
  loadsOf,
  withLoads,
  type ReportedView,
} from "../../../cluster/health/views.ts";
import { nullOn } from "../../base/errors.ts";
import { callJson, type Caller, type CallOptions } from "../../connection/caller.ts";
import { paths } from "../../connection/http/wire.ts";
import { askAllNodes } from "./ask-all-nodes.ts";

/**
 * Asks all nodes and combines their views. Also returns the views, that of the best informed node
 * first. Later calls go to that node.
 */
export async function readCluster(
  caller: Caller,
  options: CallOptions = {},
): Promise<{ readonly state: ClusterState; readonly views: readonly ReportedView[] }> {
  const early = new Map<string, Promise<Loads>>();
  const loadsFrom = ({ url, document }: ReportedView): Promise<Loads> => {
    caller.endpoints.prefer(url, document);
    const loads = early.get(url) ?? readLoads(caller, options);
    // The rejection is handled below, after all nodes have been asked.
    loads.catch(() => {});
    early.set(url, loads);
    return loads;
  };
  // A node waits for the loads of silent peers, so this request starts as early as possible.
  const answers = await askAllNodes(caller, options, (view) => void loadsFrom(view));
  const state = combine(answers);
  answers.views.forEach(({ url, document }) => caller.endpoints.prefer(url, document));
  const views = bestFirst(answers.views);
  const [best = answers.views[0]] = views;
  caller.endpoints.prefer(best.url, best.document);
  const asked = answers.views.find(({ url }) => early.has(url));
  const loads = new Map(asked === undefined ? [] : await early.get(asked.url));
  if (loads.size === 0 || state.nodes.some(({ id, isUp }) => isUp && !loads.has(id))) {
    (await loadsFrom(best)).forEach((load, id) => loads.set(id, load));
  }
  return { state: withLoads(state, loads), views };
}

type Loads = ReadonlyMap<string, ReportedLoad>;

async function readLoads(caller: Caller, options: CallOptions): Promise<Loads> {
  // The views still tell the state of the cluster if a node is too busy for this request.
  const ifBusy = nullOn("timeout", "unreachable", "overloaded", "shutting_down");
  const answer = await callJson(caller, "GET", paths.nodes, options).catch(ifBusy);
  return answer === null ? new Map() : loadsOf(answer);
}
