import type { Caller } from "../../caller.ts";
import { paths } from "../../wire.ts";
import type { Input } from "../input.ts";
import { report } from "../output.ts";
import { post } from "./requests.ts";

/** Deletes what an interrupted restore has stored, and opens the cluster to clients. */
export async function abandonRestore(input: Input, caller: Caller): Promise<void> {
  const path = `${paths.restores}/abandon`;
  while ((await post(caller, path, new Uint8Array(0)))["complete"] === false) {
    // Each request deletes keys for a few seconds.
  }
  report(input, { complete: true }, "The restore is abandoned. None of its keys is left.");
}
