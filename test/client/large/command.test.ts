import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { startCluster } from "../../support/cluster.ts";
import { startShell } from "../input/shell.ts";
import { startFront } from "./front.ts";

const sha = (bytes: Uint8Array) => createHash("sha256").update(bytes).digest("hex");

test("the command and large values", async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1, shards: 2 });
  const front = await startFront(context, urls[0] ?? "");
  const shell = await startShell(context, front.url);
  const run = (line: string) => shell.run(`export FLOTILLA_TIMEOUT=60s; ${line}`);
  const passes = async (line: string) => {
    const { code, stdout, stderr } = await run(line);
    assert.equal(code, 0, `${line}: ${stderr}`);
    return { stdout, stderr };
  };
  const fails = async (line: string, message: RegExp) => {
    const { code, stderr } = await run(line);
    assert.match(stderr, message);
    assert.notEqual(code, 0);
  };
  const linesOf = async (name: string) =>
    (await readFile(join(shell.folder, name), "utf8"))
      .trim()
      .split("\n")
      .map((line) => JSON.parse(line));
  const film = randomBytes(2 * 2 ** 20 + 1);
  const large = { size_bytes: film.length, sha256: sha(film) };
  await writeFile(join(shell.folder, "film"), film);

  await context.test("put and get stream through broken connections", async () => {
    front.faults.push("cut");
    assert.equal((await passes("flotilla put a/file @film --type video/mp4 --ttl 1h")).stderr, "");
    await passes("cat film | flotilla put a/pipe && flotilla put a/small text");
    front.faults.push("cut");
    await passes("flotilla get a/file | cmp - film");
  });

  await context.test(
    "get fails if its output is wrong or short, but not at a closed pipe",
    async () => {
      front.faults.push("flip");
      await fails("flotilla get a/pipe > copy", /SHA-256[^]*discard it/);
      await fails("ulimit -f 1024; flotilla get a/pipe > copy", /the output cannot be written/);
      assert.equal((await passes("flotilla get a/pipe | head -c 1 > copy")).stderr, "");
    },
  );

  await context.test("ls and watch print the value in JSON, or describe it", async () => {
    await passes("flotilla watch a/file --initial --count 1 -o json > lines");
    await passes("flotilla ls a/file -o json --omit-large >> lines");
    const [fetched, omitted] = await linesOf("lines");
    assert.equal(sha(Buffer.from(fetched.value, fetched.encoding)), large.sha256);
    assert.deepEqual([omitted.value, omitted.large], [undefined, large]);
    assert.match((await passes("flotilla ls a/ -o table")).stdout, /\(2\.0 MiB, SHA-256 /);
  });

  await context.test("work streams a job to its command", async () => {
    await passes(
      "flotilla enqueue {q}/ @film && flotilla work {q}/ --ttl 1m --count 1 -- cmp - film",
    );
  });

  await context.test("export and import carry the value, and notice damage", async () => {
    await passes("flotilla export a/ > all && flotilla import all --prefix b/");
    const lines = await linesOf("all");
    assert.deepEqual(
      lines.filter((line) => "value" in line).map(({ key }) => key),
      ["a/small"],
    );
    assert.equal(lines.at(-1).export_count, 3);
    await passes("flotilla ls b/ -o json --omit-large > lines");
    const [file, pipe, small] = await linesOf("lines");
    assert.deepEqual([file.large, pipe.large, small.value], [large, large, "text"]);
    assert.ok(file.content_type === "video/mp4" && file.expires_in_ms > 0);
    await fails("sed 3d all | flotilla import --prefix c/", /line 1: .* is incomplete/);
    await fails("sed '2{h;d};3G' all | flotilla import --prefix c/", /line 1: .*SHA-256/);
    const { stderr } = await passes("sed 3d all | flotilla import --prefix c/ --partial");
    assert.match(stderr, /is left out[^]*2 keys stored/);
  });
});
