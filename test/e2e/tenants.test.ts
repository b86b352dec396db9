import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { environmentIn, launchFlotilla, runOn } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { isFullRun, limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const tenants = isFullRun ? 5000 : 150;
const nameOf = (at: number) => `tenant-${String(at).padStart(29, "0")}`;

test(`A cluster with ${tenants} tenants`, async (context) => {
  const folder = await temporaryDirectory(context);
  const target = join(folder, "backups");
  const flags = [
    `--backup-target=${target}`,
    "--backup-continuous",
    "--backup-segment-interval=1s",
  ];
  const source = await startCluster(context, { shards: 2, flags });
  const [url = ""] = source.urls;
  let admin = "";
  const send = async (method: string, path: string, json?: object, token = admin, to = url) => {
    const headers = { authorization: `Bearer ${token}`, "idempotency-key": crypto.randomUUID() };
    const answer = await fetch(to + path, {
      method,
      headers,
      ...(json && { body: JSON.stringify(json) }),
    });
    const text = await answer.text();
    assert.ok(answer.ok, `${method} ${path}: ${text}`);
    return JSON.parse(text);
  };
  const flotilla = async (on: typeof source, ...words: string[]) => {
    const { code, stdout, stderr } = await runOn(on, words, { FLOTILLA_TOKEN: admin });
    assert.equal(code, 0, stderr);
    return stdout;
  };
  await send("PUT", "/v1/users/root", { roles: ["admin"] });
  admin = (await send("POST", "/v1/users/root/tokens", {})).token;
  const tokens: string[] = [];
  const numbers = Array(tenants).keys();
  const addTenants = async () => {
    for (const at of numbers) {
      const name = nameOf(at);
      const grants = [{ prefix: `t/${name}/`, permissions: ["read", "write"] }];
      await send("PUT", `/v1/roles/${name}`, { grants });
      await send("PUT", `/v1/users/${name}`, { roles: [name] });
      tokens[at] = (await send("POST", `/v1/users/${name}/tokens`, {})).token;
      await send("PUT", `/v1/kv/t/${name}/a`, {}, tokens[at]);
    }
  };
  await Promise.all(Array.from({ length: 16 }, addTenants));
  const last = tenants - 1;
  const prefix = `t/${nameOf(last)}/`;
  const keyBytes = prefix.length + 1;
  /** Checks that a node has all users and roles, and that the newest token works there. */
  const checkAt = async (to: string) => {
    for (const path of ["/v1/users", "/v1/roles"]) {
      assert.deepEqual(await send("GET", path, undefined, admin, to), await send("GET", path));
    }
    assert.deepEqual(await send("GET", `/v1/kv/${prefix}a`, undefined, tokens[last], to), {});
  };

  await context.test("finds the largest tenant, also after its keys have moved", async () => {
    await using client = new Flotilla({
      endpoints: source.urls,
      token: admin,
      timeout: limits.jobMs,
    });
    await using own = new Flotilla({
      endpoints: source.urls,
      token: tokens[last],
      timeout: limits.jobMs,
    });
    const sizes = [3_000_000, 5000, 6000, 7000];
    await Promise.all(sizes.map((size, at) => own.put(prefix + at, new Uint8Array(size))));
    const ownBytes = 5 * keyBytes + 3_018_002;
    await assert.rejects(own.sizes({ prefix: "t/" }), { code: "forbidden" });
    const allBytes = ownBytes + last * (keyBytes + 2);
    const wanted = {
      count: tenants + 4,
      size_bytes: allBytes,
      prefixes: [{ key: prefix, count: 5, size_bytes: ownBytes }],
    };
    const du = async () =>
      JSON.parse(await flotilla(source, "du", "t/", "--limit=1", "-o", "json"));
    assert.deepEqual(await du(), wanted);
    const { id } = await client.cluster.addShards(1);
    let isMoving = true;
    const job = client.cluster.waitForJob(id).finally(() => (isMoving = false));
    do {
      assert.equal((await own.sizes({ prefix })).sizeBytes, ownBytes);
    } while (isMoving);
    assert.equal((await job).state, "done");
    assert.deepEqual(await du(), wanted);
    assert.match(await flotilla(source, "du", "t/"), /^SIZE +KEYS +FOLDER\n2\.9 MiB +5 +t\/tenant/);
    const listed = await flotilla(
      source,
      "ls",
      "t/",
      "--delimiter=/",
      "--reverse",
      "--limit=1",
      "-o",
      "json",
    );
    assert.deepEqual(JSON.parse(listed), { prefix: { key: prefix } });
  });

  await context.test("lists and counts all of them", async () => {
    for (const words of [["user", "list"], ["role", "list"], ["usage"]]) {
      assert.equal((await flotilla(source, ...words)).match(/^tenant-/gm)?.length, tenants);
    }
  });

  await context.test("gives them to a new node", async () => {
    const added = await source.cluster.add("reader");
    await source.cluster.ready(limits.settleMs);
    await checkAt(added.url);
  });

  await context.test("restores them, also beside themselves", async (own) => {
    const backup = join(folder, "backup");
    await flotilla(source, "backup", backup);
    const copy = await startCluster(own, { nodes: 1, replicationFactor: 1, shards: 1 });
    await flotilla(copy, "restore", backup, "--keep-tokens");
    await checkAt(copy.urls[0]);
    await flotilla(copy, "del", "--prefix=t/");
    const again = await runOn(copy, ["restore", backup], { FLOTILLA_TOKEN: admin });
    assert.equal(again.code, 0, again.stderr);
    assert.match(again.stderr, new RegExp(`roles exist already.* and ${tenants - 20} more`));
    await checkAt(copy.urls[0]);
  });

  await context.test("hands them over to a standby", async (own) => {
    const standby = await startCluster(own, { nodes: 1, replicationFactor: 1, shards: 1 });
    const env = { ...environmentIn(folder), FLOTILLA_ENDPOINTS: standby.urls[0] };
    launchFlotilla(own, ["restore", "--follow", target], { env });
    await eventually("the standby has a whole state", limits.jobMs, async () => {
      const answer = await send("GET", "/v1/restores/standby", undefined, admin, standby.urls[0]);
      return answer.standby?.has_users || null;
    });
    await flotilla(standby, "promote", "--keep-tokens", "--close-source");
    await checkAt(standby.urls[0]);
  });
});
