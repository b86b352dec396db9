import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import type { BackupRecord } from "../../storage/backup/records/records.ts";
import { writeBackup } from "../../storage/backup/write.ts";
import { proxyAddress, startProxy, whyNoProxy } from "../ops/support/proxies.ts";
import { startCluster } from "../support/cluster.ts";
import { flotillaWith } from "../support/command.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { sampleRecords } from "./sample.ts";
import { encodeRecords } from "./streams.ts";

const skip = (await whyNoProxy("nginx")) ?? false;
const values = [200_000, 900_000, 100_000, 100_000, 1000, 1_000_000].map((size) =>
  randomBytes(size),
);
const group = Buffer.from("{g}group");

/** Returns a backup with the values, two of them in a TTL group, and with a namespace. */
function records(): BackupRecord[] {
  const all = sampleRecords(values.length);
  const keys = all
    .filter((each) => each.type === "key")
    .map((each, at) => ({
      ...each,
      key: Buffer.from(`{g}${at}`),
      value: values[at] ?? each.value,
      group: at < 2 ? group : null,
    }));
  const items = Array.from({ length: 5 }, (_, at): BackupRecord => ({
    ...{ type: "namespace_key", key: Buffer.from(`k${at}`), value: randomBytes(40_000) },
    ...{ createRevision: 2, modRevision: 2, version: 1, lease: 0n },
  }));
  const counts = { roles: 0, users: 0, groups: 1, keys: keys.length, answers: 0 };
  return [
    ...all.slice(0, 2),
    { type: "group", name: group, ttlMs: 3_600_000, remainingMs: 3_600_000 },
    ...keys,
    { type: "namespace", name: "shop", quotaBytes: 2 ** 30, historyMs: 0, revision: 2, keys: 5 },
    ...items,
    { type: "end", ...counts, namespaces: 1, namespace_keys: 5 },
  ];
}

test("a restore through nginx", { skip }, async (context) => {
  const cwd = await temporaryDirectory(context);
  await writeBackup(await openTarget(join(cwd, "b")), encodeRecords(records()));
  const { urls } = await startCluster(context, { nodes: 1, shards: 2 });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const through = async (limit: string) => {
    const config = `server { listen ${proxyAddress}; ${limit} location / { proxy_pass ${urls[0]}; } }`;
    return flotillaWith(cwd, { FLOTILLA_ENDPOINTS: await startProxy(context, "nginx", config) });
  };
  const usual = await through("");
  const narrow = await through("client_max_body_size 64k;");
  const checkValues = async () => {
    for (const [at, value] of values.entries()) {
      assert.ok(value.equals((await client.get(`{g}${at}`))?.value ?? Buffer.of()), `value ${at}`);
    }
    assert.ok(Number((await client.get("{g}1"))?.expiresInMs) > 0);
  };

  await context.test("a value above the limit is refused before the cluster closes", async () => {
    const { code, stderr } = await narrow("restore", "b");
    assert.equal(code, 1);
    assert.match(
      stderr,
      /a proxy refuses requests of 977 KiB.*client_max_body_size.*\nNothing was/,
    );
    assert.equal(await client.get("{g}0"), null);
  });

  await context.test("requests that exceed the default limit are divided", async () => {
    const whole = await usual("restore", "b");
    assert.equal(whole.code, 0, whole.stderr);
    await checkValues();
    await client.delete("{g}0");
    await client.delete("{g}1");
    const { stderr } = await usual("restore", "b", "--prefix", "");
    assert.match(stderr, /Restored 2 keys .* 4 unchanged/);
    await checkValues();
  });

  await context.test("so are those for a namespace", async () => {
    const { stderr } = await narrow("restore", "b", "--namespace", "shop", "--as", "copy");
    assert.match(stderr, /Restored the namespace copy, with 5 keys/);
  });
});
