import assert from "node:assert/strict";
import { stat, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { commands } from "../../client/cli/commands.ts";
import { lookWhileCalm } from "../support/calm.ts";
import { getJson } from "../support/cluster-view.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { runFlotilla } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { listen } from "../support/sockets.ts";
import { startShell } from "./input/shell.ts";

test("The command", async (context) => {
  const started = await startCluster(context, { nodes: 4, replicationFactor: 1 });
  const { urls } = started;
  const { folder, run } = await startShell(context, urls.join(), ["sh"], limits.jobMs);

  const state = { method: "POST", body: '{"version": 4, "serial": 1}' };
  await fetch(`${urls[0]}/v1/terraform/team-a/network`, state);
  await fetch(`${urls[0]}/v1/kv/mail-failed/17`, { method: "PUT", body: "a dead letter" });

  // This cluster has no continuous backup. e2e/continuous-backup.test.ts runs these two with one.
  const refusals = new Map([
    ["promote [target]", /this cluster is no standby/],
    ["history <key>", /has no continuous backup/],
    // e2e/switchover.test.ts runs this one with two clusters.
    ["switchover [target]", /there is no context west/],
    // e2e/access-terms.test.ts runs this one on a node with an issuer.
    ["login add <user> <issuer> <claims...>", /knows no issuer "corp"/],
  ]);
  // Three seconds after `undrain`, replicas return to n2, so `can-stop` and `transfer` come first.
  const undrain = commands.filter(({ usage }) => usage === "undrain [node]");
  const ordered = commands
    .filter((each) => !undrain.includes(each))
    .flatMap((each) => (each.usage === "remove [node]" ? [...undrain, each] : [each]));
  assert.equal(ordered.length, commands.length);
  // The exit codes of these commands also report a node that is silent for a moment.
  const verdicts = ["status", "can-stop [node...]"];
  const untilGood = () =>
    eventually("all nodes find the cluster good", limits.settleMs, async () => {
      const all = await Promise.all(
        urls.map((url) => getJson<{ health: string }>(`${url}/v1/health`)),
      );
      return all.every(({ health }) => health === "good") || null;
    });
  const runWhileGood = (line: string) =>
    lookWhileCalm(started, urls[0] ?? "", untilGood, () => run(line));
  for (const { usage, examples } of ordered) {
    await context.test(`${usage} does what its help shows`, async () => {
      assert.ok(examples.length > 0);
      for (const line of examples) {
        const { code, stderr } = await (verdicts.includes(usage) ? runWhileGood(line) : run(line));
        assert.equal(code === 0, !refusals.has(usage), `${line}\n${stderr}`);
        assert.match(stderr, refusals.get(usage) ?? /^/);
      }
    });
  }

  await context.test("imports values that together are larger than one batch", async () => {
    const values = [..."x".repeat(30)].map((letter) => letter.repeat(200_000));
    values.push("\n".repeat(1024 * 1024), "水".repeat(300_000), "水".repeat(300_000));
    const lines = values.map((value, at) => JSON.stringify({ key: `large-${at}`, value }));
    await writeFile(join(folder, "large"), lines.join("\n"));
    const { code, stderr } = await run("flotilla import large --timeout 60s");
    assert.equal(code, 0, stderr);
    assert.match(stderr, /33 keys stored/);
  });

  await context.test("its exit code shows the kind of error", async () => {
    const codes = {
      "flotilla gett a": 2,
      "flotilla get": 2,
      "flotilla put a b --ttl soon": 2,
      "flotilla get none": 3,
      "flotilla put a b && flotilla cas a none c": 4,
      [`flotilla get a --endpoints 127.0.0.1:${await freePorts(1)} --timeout 200ms`]: 5,
      "flotilla lock job -- sh -c 'exit 7'": 7,
    };
    for (const [line, code] of Object.entries(codes)) {
      const ended = await run(line);
      assert.equal(ended.code, code, `${line}\n${ended.stderr}`);
    }
  });

  await context.test("a saved token is for its owner only, and works in every folder", async () => {
    const saved = join(folder, "contexts.json");
    await writeFile(saved, '{"current": null, "contexts": {}}', { mode: 0o644 });
    await writeFile(join(folder, "token"), "flt_secret");
    const { code, stdout, stderr } = await run(
      "flotilla context safe --endpoints $FLOTILLA_ENDPOINTS --token @token && flotilla context -o json && cd / && flotilla ls",
    );
    assert.equal(code, 0, stderr);
    assert.ok(!stdout.includes("token"), stdout);
    assert.equal((await stat(saved)).mode & 0o777, 0o600);
  });

  await context.test("it does not change the bytes of a value", async () => {
    const bytes = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));
    await writeFile(join(folder, "bytes"), bytes);
    const { code, stderr } = await run(
      "flotilla put bytes @bytes && flotilla export bytes > saved && flotilla del bytes && flotilla import saved && flotilla get bytes | cmp - bytes",
    );
    assert.equal(code, 0, stderr);
  });

  await context.test("a copy has all keys, also those that are not text", async () => {
    const put = `${urls[0]}/v1/kv?key64=${Buffer.from("odd/\xff", "latin1").toString("base64url")}`;
    await fetch(put, { method: "PUT", body: "odd" });
    const { code, stderr } = await run(
      "flotilla export odd > saved && flotilla del --prefix odd --yes && flotilla import saved",
    );
    assert.equal(code, 0, stderr);
    assert.equal(await (await fetch(put)).text(), "odd");
  });

  await context.test("it completes words in three shells", async () => {
    for (const shell of ["bash", "zsh", "fish"]) {
      const { stdout } = await run(`flotilla completion ${shell}`);
      assert.match(stdout, /complete --/, shell);
    }
    assert.match((await run("flotilla complete -- sta")).stdout, /status/);
    assert.match((await run("flotilla complete -- shards ''")).stdout, /^add\t.*^remove\t/ms);
  });
});

test("flotilla status says why a node does not answer", async (context) => {
  const server = createServer((_request, response) => {
    response.writeHead(503, { "content-type": "application/problem+json" });
    response.end(JSON.stringify({ code: "starting", detail: "this node is starting" }));
  });
  const words = ["status", "--endpoints", await listen(context, server), "--timeout", "3s"];
  const { stderr } = await runFlotilla(words);
  assert.match(stderr, /this node is starting/);
});
