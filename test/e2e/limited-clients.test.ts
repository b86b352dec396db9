import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";

test("The client and the command slow down to the limit of their user", async (context) => {
  const cwd = await temporaryDirectory(context);
  await writeFile(join(cwd, "administrator"), randomUUID());
  const flags = [`--bootstrap-token-file=${join(cwd, "administrator")}`];
  const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1, flags });
  const env = { HOME: cwd, FLOTILLA_ENDPOINTS: urls.join(), FLOTILLA_TOKEN: "@administrator" };
  const command = join(root, "client/cli/flotilla.mjs");
  const flotilla = (...args: string[]) =>
    runWell(process.execPath, [command, ...args], { cwd, env, timeoutMs: limits.jobMs });
  await flotilla("role", "put", "shop", "shop/=read,write,lock");
  await flotilla("user", "put", "shop", "shop");
  await writeFile(join(cwd, "shop"), await flotilla("token", "create", "shop"));
  await flotilla("user", "limit", "shop", "--operations=100");
  const token = (await flotilla("token", "create", "shop")).trim();
  await using client = new Flotilla({ endpoints: urls, token, timeout: limits.settleMs });

  await context.test("combined calls are applied once, and a lock stays held", async () => {
    await using lock = await client.lock("shop/lock", { ttl: "9s" });
    await Promise.all(Array.from({ length: 1100 }, () => client.increment("shop/count")));
    assert.equal((await client.get("shop/count"))?.text(), "1100");
    assert.equal((await client.holder("shop/lock"))?.token, lock.token);
  });

  await context.test("an import lasts as long as any of its batches gets through", async () => {
    const lines = Array.from({ length: 800 }, (_, at) => ({ key: `shop/${at}`, value: "x" }));
    await writeFile(join(cwd, "keys.jsonl"), lines.map((each) => JSON.stringify(each)).join("\n"));
    await flotilla("import", "keys.jsonl", "--token=@shop", "--timeout=3s");
    const exported = await flotilla("export", "shop/", "--token=@shop");
    assert.equal(exported.match(/"shop\/\d+"/g)?.length, lines.length);
  });

  await context.test("an upload that outlasts its token begins again with the next", async () => {
    await flotilla("user", "put", "uploader", "shop");
    const create = async () => JSON.parse(await flotilla("token", "create", "uploader", "-ojson"));
    const [old, next] = [await create(), await create()];
    await flotilla("user", "limit", "uploader", "--bytes=64KiB");
    let token = old.token;
    await using uploader = new Flotilla({ endpoints: urls, token: () => token });
    const value = randomBytes(16 << 20);
    const begun = Promise.withResolvers();
    const options = { onProgress: begun.resolve, timeout: limits.settleMs };
    const uploading = uploader.put("shop/large", new Blob([value]), options);
    await begun.promise;
    token = next.token;
    await flotilla("token", "revoke", "uploader", String(old.id));
    await flotilla("user", "limit", "uploader", "--operations=1000");
    await uploading;
    assert.ok(value.equals((await uploader.get("shop/large"))?.value ?? assert.fail()));
  });
});
