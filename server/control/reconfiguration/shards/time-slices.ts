import type { Sliced } from "../../../../cluster/sharding/arc-plan.ts";
import { pause, type Timers } from "../../../base/runtime/timers.ts";

/** The dependencies of `inSlices`. */
export interface Slicing {
  readonly clock: () => number;
  readonly timers: Timers;
}

/** Time after which a computation pauses at its next `yield`. */
const sliceMs = 3;

/** Runs a long computation in slices, so that requests are served in between. */
export async function inSlices<T>(steps: Sliced<T>, { clock, timers }: Slicing): Promise<T> {
  for (let startedMs = clock(); ;) {
    const { done, value } = steps.next();
    if (done === true) {
      return value;
    }
    if (clock() - startedMs >= sliceMs) {
      await pause(timers, 0);
      startedMs = clock();
    }
  }
}
