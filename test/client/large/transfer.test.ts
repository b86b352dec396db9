import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { startCluster } from "../../support/cluster.ts";
import { startShell } from "../input/shell.ts";
import { startFront } from "./front.ts";

const alone = { nodes: 1, replicationFactor: 1, shards: 1 };

test("large values on their way out of a cluster and into another", async (context) => {
  const { urls } = await startCluster(context, alone);
  const front = await startFront(context, urls[0] ?? "");
  const shell = await startShell(context, front.url);
  const run = async (line: string, code = 0) => {
    const ended = await shell.run(`export FLOTILLA_TIMEOUT=60s; ${line}`);
    assert.equal(ended.code, code, `${line}: ${ended.stderr}`);
    return ended.stdout + ended.stderr;
  };
  await writeFile(join(shell.folder, "film"), randomBytes(2 ** 20 + 1));
  await run("flotilla put film @film");

  await context.test("ls --stale needs no leader for a value", async () => {
    await run("flotilla ls --stale -o json > lines");
    assert.match(front.seen.at(-1)?.url ?? "", /consistency=stale/);
  });

  await context.test("import names a part that lacks the line of its key", async () => {
    await run("flotilla export --native-only > all");
    assert.match(await run("sed 1d all | flotilla import", 2), /line 1: this part .* "large"/);
  });

  await context.test("a restore keeps to the limit of the cluster", async (own) => {
    const limited = await startCluster(own, { ...alone, flags: ["--value-bytes-max=1MiB"] });
    const there = `--endpoints ${limited.urls[0]}`;
    await run(`flotilla backup saved --endpoints ${urls[0]}`);
    const refusal = await shell.run(`flotilla restore saved ${there} --timeout 60s`);
    assert.match(refusal.stderr, /1048577 bytes, .* higher --large-value-bytes-max/);
    const options = `${there} --timeout 60s --prefix f --on-conflict skip`;
    const byPrefix = await shell.run(`flotilla restore saved ${options}`);
    assert.match(byPrefix.stderr, /1048577 bytes, .* higher --large-value-bytes-max/);
    assert.equal(await run(`flotilla ls ${there}`), "");
  });

  await context.test("import needs only the permission to write", async () => {
    const direct = `export FLOTILLA_ENDPOINTS=${urls[0]}`;
    for (const command of [
      "put note text",
      "export > all",
      "role put writer w/=write",
      "user put bot writer",
      "token create bot > bot.token",
      "user put ann admin",
      "token create ann",
    ]) {
      await run(`${direct}; flotilla ${command}`);
    }
    const asBot = `${direct}; flotilla import all --token @bot.token`;
    assert.match(await run(`${asBot} --prefix w/`), /2 keys stored/);
    assert.match(await run(`${asBot} --prefix x/`, 1), /permission write[^]*Nothing was stored/);
  });
});
