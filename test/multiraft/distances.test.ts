import assert from "node:assert/strict";
import { test } from "node:test";
import { Distances } from "../../cluster/multiraft/peers/distances.ts";
import { NodeId } from "../../cluster/types.ts";

const peer = NodeId("n2");

/** Returns the distance after each period, given its round trips and its traffic in megabytes. */
function distancesAfter(periods: readonly (readonly [ms: number, megabytes: number])[]) {
  const distances = new Distances();
  const traffic = { sentBytes: 0, receivedBytes: 0 };
  return periods.map(([ms, megabytes], at) => {
    Array.from({ length: 20 }, () => distances.recordRoundTrip(peer, ms));
    traffic.sentBytes += megabytes * 1e6;
    distances.tick(
      5000 * at,
      () => 0,
      () => new Map([[peer, traffic]]),
    );
    return distances.roundTrips(() => true)[peer];
  });
}

test("frames that wait behind large ones do not make a peer look far", () => {
  assert.deepEqual(
    distancesAfter([
      [1, 0],
      [40, 50],
      [40, 50],
      [40, 0],
    ]),
    [1, 1, 1, 40],
  );
});

test("a link that has always been busy has no distance, unless it is short", () => {
  assert.deepEqual(
    distancesAfter([
      [40, 50],
      [40, 50],
      [2, 50],
    ]),
    [undefined, undefined, 2],
  );
});
