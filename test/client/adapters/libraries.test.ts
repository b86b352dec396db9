import assert from "node:assert/strict";
import { test } from "node:test";
import session from "express-session";
import { KeyvFlotilla } from "../../../client/adapters/keyv.ts";
import { rateLimitStore } from "../../../client/adapters/rate-limit.ts";
import { expressSessionStore, fastifySessionStore } from "../../../client/adapters/session.ts";
import { Flotilla } from "../../../client/index.ts";
import { startCluster } from "../../support/cluster.ts";
import { limits } from "../../support/limits.ts";
import { runCacheCases, runKeyvCases, runKeyvSuite } from "./keyv-cases.ts";
import { runCountCases, runOvertakenRefusal, runWindowCases } from "./rate-limit-cases.ts";
import { runExpress, runRaceCases, runSessionCases } from "./session-cases.ts";

test("The adapters, with their libraries and a real node", async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, shards: 2, replicationFactor: 1 });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.stepMs });

  await context.test("@keyv/test-suite", (each) => runKeyvSuite(each, client));
  await context.test("Keyv 5", (each) => runKeyvCases(each, client, 5));
  await context.test("Keyv 6", (each) => runKeyvCases(each, client, 6));
  await context.test("caches", (each) => runCacheCases(each, client, urls[0] ?? ""));
  await context.test("sessions", (each) => runSessionCases(each, client));
  await context.test("races of sessions", (each) => runRaceCases(each, client));
  await context.test("express-session saves, touches, loads, regenerates and destroys", (each) =>
    runExpress(each, client),
  );
  await context.test("windows of rate limits", (each) => runWindowCases(each, client));
  await context.test("an overtaken refusal keeps the longer pause", () =>
    runOvertakenRefusal(client),
  );
  await context.test("counts of rate limits", (each) => runCountCases(each, client));
});

test("The adapters refuse wrong arguments", async () => {
  await using client = new Flotilla({ endpoints: "http://127.0.0.1:1" });
  const adapters: ((client: never, options?: never) => unknown)[] = [
    (...all) => new KeyvFlotilla(...all),
    (...all) => expressSessionStore(session, ...all),
    fastifySessionStore,
    rateLimitStore,
  ];
  for (const create of adapters) {
    for (const wrong of [{ client }, "http://127.0.0.1:1", undefined, new Map()]) {
      assert.throws(() => create(wrong as never), /needs a Flotilla client/);
    }
    assert.throws(() => create(client as never, { prefx: "a/" } as never), /"prefx"; use prefix/);
    assert.throws(() => create(client as never, "a/" as never), /must be an object/);
  }
  assert.throws(() => expressSessionStore(client as never, client), /module express-session/);
});
