// ops/containers.test.ts follows the same page with the real compose cluster.
import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { followTutorial } from "../support/tutorial.ts";

test("docs/tutorial.md works with local processes", async (context) => {
  const { cluster, urls } = await startCluster(context);
  await followTutorial(context, {
    urls,
    parcelMs: 100,
    async carryOut({ local }) {
      const [, verb, id = ""] = /^npm start -- (\w+) (n\d)$/.exec(local) ?? [];
      if (verb === "kill") {
        await cluster.kill(id);
      } else if (verb === "restart") {
        await cluster.restart(id);
      } else {
        // The test starts and ends the cluster itself.
        assert.match(local, /^(npm start -- --fresh|rm -r shop\.mjs \.data)$/);
      }
    },
  });
});
