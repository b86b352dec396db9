import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { previousRelease, unpackRelease } from "../e2e/previous-release.ts";
import { startCluster } from "../support/cluster.ts";
import { clusterSeenBy, getJson } from "../support/cluster-view.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { startProxy } from "../support/proxy.ts";
import { temporaryDirectory } from "../support/temporary.ts";

test("A cluster in which one node still runs 0.8.0", async (context) => {
  let oldFile = await unpackRelease(previousRelease, await temporaryDirectory(context));
  if (oldFile === null) {
    // A shallow clone or a source archive has no history. In the gate, a skip is a failure.
    return context.skip(`this copy lacks the commit ${previousRelease.commit}`);
  }
  const mainFileOf = (id: string) => (id === "n1" ? oldFile : null);
  const flags = [`--feature-level=${previousRelease.featureLevel}`];
  const { cluster, urls } = await startCluster(context, { shards: 3, flags, mainFileOf });
  flags.splice(0);
  for (const id of ["n2", "n3"]) {
    await cluster.stop(id);
    await cluster.restart(id);
    await cluster.ready(limits.settleMs);
  }
  const [older = "", newer = ""] = urls;
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const send = async (url: string, method: string, path: string, json?: object) => {
    const answer = await fetch(url + path, { method, ...(json && { body: JSON.stringify(json) }) });
    return (await answer.json()) as Readonly<Record<string, unknown>>;
  };
  const putRole = (at: number) => send(newer, "PUT", `/v1/roles/r${at}`, { grants: [] });

  await context.test("never ignores a bound of a deletion", async (own) => {
    const fill = () =>
      client.batch([..."012345"].map((digit) => ({ op: "put", key: `d/${digit}`, value: "" })));
    const left = async () => (await Array.fromAsync(client.list(), ({ key }) => key[2])).join("");
    const bounds = { start: "d/2", end: "d/4" };
    await fill();
    for (const query of ["start=d/2", "end=d/4"]) {
      assert.equal(
        (await send(older, "DELETE", `/v1/kv?prefix=d/&${query}`))["code"],
        "unknown_parameter",
      );
    }
    // This client must not find the other nodes.
    await using ofOlder = new Flotilla({ endpoints: await onlyTo(own, older) });
    const once = ofOlder.deletePrefix("d/", { ...bounds, idempotencyKey: "once" });
    await assert.rejects(once, { code: "unknown_parameter" });
    assert.equal(await left(), "012345");
    assert.deepEqual([await ofOlder.deletePrefix("d/", bounds), await left()], [2, "0145"]);
    await fill();
    await send(newer, "DELETE", "/v1/kv?prefix=d/&start=d/2&end=d/4");
    assert.equal(await left(), "0145");
  });

  await context.test("has neither sizes nor room for more roles", async () => {
    assert.equal(
      (await send(older, "GET", "/v1/kv?count=true&sizes=true"))["code"],
      "unknown_parameter",
    );
    assert.equal((await send(newer, "GET", "/v1/kv?sizes=true"))["code"], "upgrade_pending");
    await Promise.all(Array.from({ length: 100 }, (_, at) => putRole(at)));
    assert.match(String((await putRole(100))["detail"]), /at most 100 roles/);
  });

  await context.test("has both after its upgrade", async () => {
    const namesAt = async (url: string) =>
      (await getJson<{ roles: { name: string }[] }>(`${url}/v1/roles`)).roles.map((it) => it.name);
    const before = await namesAt(older);
    oldFile = null;
    const restart = async () => {
      await cluster.stop("n1");
      await cluster.restart("n1");
      await cluster.ready(limits.settleMs);
    };
    await restart();
    await eventually("the level has risen", limits.settleMs, async () => {
      const views = await Promise.all(urls.map(clusterSeenBy));
      return views.every((it) => it.feature_level > previousRelease.featureLevel) || null;
    });
    assert.deepEqual(await client.sizes(), { count: 4, sizeBytes: 12, folders: [] });
    await putRole(100);
    await restart();
    assert.deepEqual(await namesAt(older), [...before, "r100"]);
  });
});

/** Returns the address of a proxy that passes on only the requests for keys. */
function onlyTo(context: TestContext, url: string): Promise<string> {
  return startProxy(context, async (incoming, response) => {
    const { method = "", url: path = "" } = incoming;
    if (!/^\/v1\/(kv|batch)/.test(path)) {
      return void response.writeHead(404).end();
    }
    const body = method === "POST" ? await buffer(incoming) : null;
    const headers = incoming.headers as Record<string, string>;
    const answer = await fetch(url + path, { method, headers, body });
    response.writeHead(answer.status, { "content-type": answer.headers.get("content-type") ?? "" });
    response.end(await answer.text());
  });
}
