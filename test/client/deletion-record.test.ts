import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { startShell } from "./input/shell.ts";

test("a deletion by the command is one event and one line of the audit log", async (context) => {
  const options = { nodes: 1, shards: 2, replicationFactor: 1, flags: ["--audit-log=-"] };
  const { urls, lines } = await startCluster(context, options);
  const { run } = await startShell(context, urls[0] ?? "");
  const keys = `seq 200 | sed 's/.*/{"key":"ä \\&=&","value":""}/'`;
  const deleted = await run(`${keys} | flotilla import - && flotilla del --prefix 'ä &='`);
  assert.equal(deleted.code, 0, deleted.stderr);

  const events = await (await fetch(`${urls[0]}/v1/events?timeout=500ms`)).text();
  const recorded = events.split("\n").filter((line) => line.includes("prefix_deleted"));
  assert.equal(recorded.length, 1);
  assert.match(recorded[0] ?? "", /"user":null,"prefix":"ä &=","deleted_keys":200/);
  const line = await eventually("the audit log has the deletion", limits.stepMs, () =>
    Promise.resolve(lines.find((each) => each.includes("delete_prefix")) ?? null),
  );
  assert.match(line, /"on":\[\{"prefix":"ä &="\}\],"outcome":"ok","deleted_keys":200/);
});
