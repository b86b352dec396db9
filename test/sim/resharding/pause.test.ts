import assert from "node:assert/strict";
import { test } from "node:test";
import { make } from "../../support/shard-harness.ts";
import { done } from "../transactions/scene.ts";
import { Stage } from "./stage.ts";

test("a write that has waited long for the map asks the taker again soon", async () => {
  const stage = await Stage.start();
  const { scene } = stage;
  const { cluster } = scene;
  const [key = ""] = stage.keys(1);
  const lateMs = 600;
  stage.delay = (name) => (name === "activate" ? lateMs + 40 : 0);
  const moving = stage.move("n1", { publishesAfterMs: lateMs });
  await stage.reach("release");
  const writing = scene.send("n2", make.put(key, "v"));
  await stage.reach("activate");
  const activatedMs = cluster.time.now;
  done(await scene.end(writing));
  const waitedMs = cluster.time.now - activatedMs;
  assert.ok(waitedMs < 80, `the write ended ${waitedMs} ms after the activation`);
  await scene.end(moving);
});
