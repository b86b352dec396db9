import assert from "node:assert/strict";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { flotillaWith, launchFlotilla, environmentIn } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits, notInGate } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { readArchive, releasesWith, writeFiles } from "./archive.ts";
import { stateOf } from "./backup.ts";
import { Checkout } from "./checkout.ts";
import { writerTo } from "./contents.ts";
import { Trio } from "./killed.ts";
import { keysOf, type Unfinished } from "./unfinished.ts";

const checkout = new Checkout(root);

/** Unpacks a recording. `flotilla` runs a command in its folder, which must succeed. */
async function unpacked(context: TestContext, name: string) {
  const folder = await temporaryDirectory(context);
  const recording = readArchive<Unfinished>(name);
  await writeFiles(recording.files, folder);
  const flotilla = async (url: string, ...words: string[]): Promise<string> => {
    const ended = await flotillaWith(folder)(...words, `--endpoints=${url}`);
    assert.equal(ended.code, 0, ended.stdout + ended.stderr);
    return ended.stdout;
  };
  return { ...recording, folder, data: join(folder, "data"), flotilla };
}

test("a restore that 0.2.0 has begun ends when it is run again", async (context) => {
  const { data, flotilla, state } = await unpacked(context, "71e48ee9.restore");
  await checkout.run(data, async (url) => {
    assert.partialDeepStrictEqual(await (await fetch(`${url}/v1/kv/kept`)).json(), {
      code: "restoring",
    });
    await flotilla(url, "restore", "target");
    assert.deepEqual(await stateOf(url), state);
  });
});

test("a job that 0.2.0 has begun moves the remaining keys to their new shards", async (context) => {
  const { data, state } = await unpacked(context, "71e48ee9.job");
  await checkout.run(data, async (url) => {
    const read = writerTo(url, {});
    const job = await eventually("the job has ended", limits.jobMs, async () => {
      const [only] = Object(await read("GET /v1/jobs")).jobs;
      return only.state === "running" ? null : only;
    });
    assert.equal(job.state, "done");
    // The meta shard and a namespace, two old data shards, and three new ones.
    assert.equal((await read("GET /v1/cluster"))["shards"]?.length, 2 + 2 + 3);
    assert.deepEqual(await stateOf(url), state);
  });
});

test("a standby of level 4 opens with the state that it has", async (context) => {
  const { data, flotilla, applied } = await unpacked(context, "35b31dbc.standby");
  await checkout.run(data, async (url) => {
    // A standby of that level leaves the users and roles in its target.
    const flags = ["--without-target", "--recover-administrator", "--output=json"];
    const { token } = JSON.parse(await flotilla(url, "promote", ...flags));
    const opened = await stateOf(url, true, { authorization: `Bearer ${token}` });
    const withoutUsers = (state: unknown) => ({ ...Object(state), users: [], roles: [] });
    assert.deepEqual(withoutUsers(opened), withoutUsers(applied));
  });
});

test("a standby of level 4 follows its target, and opens with the newest state", async (context) => {
  const { folder, data, flotilla, state } = await unpacked(context, "35b31dbc.standby");
  await checkout.run(data, async (url) => {
    const standby = async () => Object((await writerTo(url, {})("GET /v1/cluster"))["standby"]);
    const { applied: before } = await standby();
    const words = ["restore", "--follow", "target", `--endpoints=${url}`];
    const replicator = launchFlotilla(context, words, { cwd: folder, env: environmentIn(folder) });
    await eventually("the standby has a further segment", limits.jobMs, async () =>
      (await standby()).applied > before ? true : Promise.reject(new Error(replicator.said)),
    );
    // A source of that level would ignore the record of a promotion, so none is stored.
    await flotilla(url, "promote", "--without-target");
    assert.deepEqual(await stateOf(url), state);
  });
});

async function importEachExport(context: TestContext, url: string): Promise<void> {
  const releases = releasesWith("export");
  assert.ok(releases.length > 0);
  for (const release of releases) {
    const { flotilla, state } = await unpacked(context, `${release}.export`);
    await flotilla(url, "import", "export");
    assert.deepEqual(await keysOf(url), state, release);
    for (const prefix of ["e", "j", "k", "t"]) {
      await writerTo(url, {})(`DELETE /v1/kv?prefix=${prefix}`);
    }
    assert.deepEqual(await keysOf(url), []);
  }
}

test("the export of each release is imported whole", async (context) => {
  await checkout.run(await temporaryDirectory(context), (url) => importEachExport(context, url));
});

test("the export of each release fills three nodes", notInGate, async (context) => {
  await using trio = await Trio.onFreePorts(await temporaryDirectory(context));
  await importEachExport(context, (await trio.serve(checkout))[0]);
});
