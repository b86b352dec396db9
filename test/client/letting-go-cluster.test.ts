import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import * as browser from "../../client/browser.ts";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";

test("A node forgets a watch that the program has left", { timeout: 120_000 }, async (context) => {
  const [url = ""] = (await startCluster(context, { nodes: 1 })).urls;
  const untilWatchers = async (count: number) => {
    for (; ; await setTimeout(20, null, { signal: context.signal })) {
      const metrics = await (await fetch(`${url}/metrics`)).text();
      const counts = [...metrics.matchAll(/^flotilla_watchers\S* (\d+)/gm)];
      if (counts.reduce((sum, [, each]) => sum + Number(each), 0) === count) {
        return;
      }
    }
  };
  for (const Client of [Flotilla, browser.Flotilla]) {
    await using client = new Client({ endpoints: url });
    let waiting;
    {
      await using events = client.within("a/").watch({ key: "k" });
      await events.next();
      waiting = events.next();
      await untilWatchers(1);
    }
    assert.equal((await waiting).done, true);
    await untilWatchers(0);
  }
});
