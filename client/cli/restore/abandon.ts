import { hasFeature } from "../../../cluster/feature-level.ts";
import type { Caller } from "../../caller.ts";
import { askCluster } from "../../calls/cluster-view.ts";
import { paths, pathWith } from "../../wire.ts";
import type { Input } from "../input.ts";
import { report } from "../output.ts";
import { post } from "./requests.ts";

/** Deletes what an interrupted restore has stored, and opens the cluster to clients. */
export async function abandonRestore(input: Input, caller: Caller): Promise<void> {
  // Older nodes refuse a parameter that they do not know.
  const hasSteps = hasFeature((await askCluster(caller)).feature_level, "standby_steps");
  const path = pathWith(`${paths.restores}/abandon`, { discard_standby: hasSteps });
  while ((await post(caller, path, new Uint8Array(0)))["complete"] === false) {
    // Each request deletes keys for a few seconds.
  }
  report(input, { complete: true }, "The restore is abandoned. None of its keys is left.");
}
