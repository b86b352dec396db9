import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { DirectoryTarget } from "../../storage/backup/targets/directory-target.ts";
import { readBackup } from "../../storage/backup/read.ts";
import { writeBackup } from "../../storage/backup/write.ts";
import { isDelayed } from "../../storage/commands/job-state.ts";
import { startShell } from "../client/input/shell.ts";
import { previousRelease, unpackRelease } from "../e2e/previous-release.ts";
import { limits, notInGate } from "../support/limits.ts";
import { launch } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { recordBackup, stateOf } from "./backup.ts";
import { Checkout } from "./checkout.ts";
import { untilArchived, writerTo } from "./contents.ts";
import { unpack } from "./directory.ts";

const checkout = new Checkout(join(import.meta.dirname, "../.."));

async function limitUser(url: string): Promise<void> {
  const headers = { "content-type": "application/json" };
  for (const [path, body] of [
    ["ann", '{"roles":[]}'],
    ["ann/limit", '{"operations":5}'],
  ]) {
    assert.ok((await fetch(`${url}/v1/users/${path}`, { method: "PUT", headers, body })).ok);
  }
}

test(
  "When the command of the previous release meets a target of this version,",
  notInGate,
  async (context) => {
    const release = await temporaryDirectory(context);
    if ((await unpackRelease(previousRelease, release)) === null) {
      return context.skip(`this copy lacks the commit ${previousRelease.commit}`);
    }
    const { folder, run } = await startShell(context, "");
    const command = join(release, "client/cli/main.ts");
    const old = (words: string) => run(`node ${command} ${words}`);
    const succeed = async (words: string) => {
      const { code, stdout, stderr } = await old(words);
      assert.equal(code, 0, stdout + stderr);
      assert.doesNotMatch(stdout + stderr, /damaged/);
    };
    const withNode = async (use: (url: string) => Promise<void>, flags: string[] = []) =>
      checkout.run(await temporaryDirectory(context), use, flags);
    const read = async (url: string, key: string) => (await fetch(`${url}/v1/kv/${key}`)).text();

    await context.test(
      "it verifies, restores and promotes segments with answers, jobs and limits",
      async () => {
        await writeFile(join(folder, "key"), "0123456789abcdef".repeat(4));
        const flags = [`--backup-target=${folder}/live`, `--backup-key-file=${folder}/key`];
        flags.push("--backup-continuous", "--backup-segment-interval=1s");
        await withNode(async (standby) => {
          const options = `--key-file key --endpoints ${standby}`;
          await withNode(async (url) => {
            await untilArchived(writerTo(url, {}));
            const words = [command, ...`restore live --follow ${options}`.split(" ")];
            const follower = launch(context, process.execPath, words, { cwd: folder });
            try {
              await follower.says("has the state", limits.settleMs);
            } finally {
              follower.child.kill();
              await follower.ended;
            }
            const headers = { "idempotency-key": "once" };
            assert.ok((await fetch(`${url}/v1/kv/a`, { method: "PUT", body: "1", headers })).ok);
            await writerTo(url, {})("PUT /v1/kv/q/1?delay=1h", "2");
            await limitUser(url);
            await untilArchived(writerTo(url, {}));
          }, flags);
          await succeed(`promote live --keep-tokens ${options}`);
          assert.deepEqual([await read(standby, "a"), await read(standby, "q/1")], ["1", "2"]);
        });
        await withNode(async (url) => {
          await succeed(`restore live --at latest --key-file key --endpoints ${url}`);
          assert.equal(await read(url, "a"), "1");
          assert.ok((await fetch(`${url}/v1/users/ann`)).ok);
        });
        await succeed("verify live/changes-* --key-file key");
      },
    );

    await context.test("it restores every kind of data of its feature level", async () => {
      const { files, key, moments } = await recordBackup(
        checkout,
        await temporaryDirectory(context),
        true,
        [`--feature-level=${previousRelease.featureLevel}`],
      );
      await unpack(files, join(folder, "all"));
      await writeFile(join(folder, "key"), key);
      for (const { at, state } of moments) {
        await withNode(async (url) => {
          await succeed(`restore all --at ${at} --key-file key --endpoints ${url}`);
          assert.deepEqual({ at, state: await stateOf(url) }, { at, state });
        });
      }
    });

    await context.test(
      "it refuses the deadlines of the next level, and changes nothing",
      async () => {
        const { files, key } = await recordBackup(checkout, await temporaryDirectory(context));
        await unpack(files, join(folder, "next"));
        await writeFile(join(folder, "key"), key);
        await withNode(async (url) => {
          const { code, stderr } = await old(
            `restore next --at latest --key-file key --endpoints ${url}`,
          );
          assert.equal(code, 1);
          assert.match(stderr, /Nothing was changed/);
          assert.deepEqual((await (await fetch(`${url}/v1/kv`)).json()).items, []);
        });
      },
    );

    await context.test(
      "it exports delayed jobs, and restores the latest backup with them",
      async () => {
        const large = "x".repeat(2 * 1024 * 1024);
        await withNode(async (url) => {
          await limitUser(url);
          for (const [name, query, body] of [
            ["one", "", "1"],
            ["two", "?delay=1h", "2"],
            ["large", "?delay=1h", large],
          ]) {
            assert.ok((await fetch(`${url}/v1/kv/q/${name}${query}`, { method: "PUT", body })).ok);
            const stream = await (await fetch(`${url}/v1/backups`, { method: "POST" })).bytes();
            await writeBackup(new DirectoryTarget(join(folder, `jobs/${name}`)), [stream], {});
          }
          await succeed(`export --snapshot --endpoints ${url} > exported`);
        });
        await withNode(async (url) => {
          await succeed(`restore jobs --at latest --endpoints ${url}`);
          assert.deepEqual([await read(url, "q/one"), await read(url, "q/two")], ["1", "2"]);
          assert.ok((await read(url, "q/large")) === large);
        });
        const { batches } = await readBackup(new DirectoryTarget(join(folder, "jobs/large")));
        const records = (await Array.fromAsync(batches())).flatMap((it) => it.records);
        assert.equal(records.filter((it) => it.type === "key" && isDelayed(it)).length, 2);
      },
    );

    await context.test("it refuses a partial backup", async () => {
      await withNode(async (url) => {
        await writerTo(url, {})("PUT /v1/kv/a", "1");
        const stream = await (await fetch(`${url}/v1/backups`, { method: "POST" })).bytes();
        const target = new DirectoryTarget(join(folder, "partial/one"));
        await writeBackup(target, [stream], { isPartial: () => true });
      });
      await withNode(async (url) => {
        for (const words of ["partial/one", "partial --at latest", "partial/one --prefix a"]) {
          const { code, stderr } = await old(`restore ${words} --endpoints ${url}`);
          assert.notEqual(code, 0, words);
          assert.match(stderr, /incomplete|no complete/);
        }
        assert.equal((await fetch(`${url}/v1/kv/a`)).status, 404);
      });
    });
  },
);
