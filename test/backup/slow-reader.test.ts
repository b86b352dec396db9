import assert from "node:assert/strict";
import { once } from "node:events";
import { get, type IncomingMessage } from "node:http";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { decodeRecords } from "./streams.ts";

test("a backup waits for its target longer than other answers wait for a client", async (context) => {
  const flags = ["--headers-timeout-ms=3000", "--body-timeout-ms=3000"];
  const { urls } = await startCluster(context, { nodes: 1, shards: 1, flags });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  // More than the buffers of a connection hold.
  const count = 40;
  for (let at = 0; at < count; at++) {
    await client.put(`large${at}`, new Uint8Array(1_000_000));
  }
  const records = decodeRecords(client.backup());
  await records.next();

  // The node disconnects another client, which has stopped reading later.
  const other = get(`${urls[0]}/v1/watch?prefix=large&initial=true`, { agent: false });
  context.after(() => other.destroy());
  const [answer] = (await once(other, "response")) as [IncomingMessage];
  answer.on("error", () => {});
  assert.equal(answer.statusCode, 200);
  await eventually("a disconnected client", limits.settleMs, async () => {
    const metrics = await (await fetch(`${urls[0]}/metrics`)).text();
    return /^flotilla_\w+\{reason="stalled"\} [1-9]/m.test(metrics) ? true : null;
  });

  let keys = 0;
  for await (const { type } of records) {
    keys += type === "key" ? 1 : 0;
  }
  assert.equal(keys, count);
});
