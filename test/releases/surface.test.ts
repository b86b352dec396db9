import assert from "node:assert/strict";
import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { Checkout, whyNoPython } from "./checkout.ts";
import { breaks, formatSurface, parseSurface } from "./surface.ts";

const recorded = join(import.meta.dirname, "recorded");
const checkout = new Checkout(join(import.meta.dirname, "../.."));

/** Differences between 200dab47 and 5aaf3e4c that remain. This list must not grow. */
const accepted = [
  // Counters are text; see docs/upgrade.md.
  /\.(version|epoch|term|commit_index|applied_index) was integer( \| absent)?, is string( \| absent)?$/,
  // These parameters were always required, but the document did not say so.
  /^(HEAD|PUT|POST|DELETE|GET) \/v1\/(kv|locks|cluster\/ring)(\/\{\})? request: \?(key64|op|owner) was string \| absent, is string$/,
  // Only the answer to the later `op=acknowledge` has no revision.
  /^POST \/v1\/kv\S* answer 200: body.revision was string, is string \| absent$/,
  // The document describes these uses in words. deprecated.test.ts shows that they work.
  /^DELETE \/v1\/kv (request: (if-match|if-none-match|idempotency-key|x-request-id)|answer 200: body.(deleted|revision|previous)) is gone$/,
  /^GET \/v1\/kv (request: \?(redirect|wait)|answer 200: line) is gone$/,
  /^GET \/v1\/locks answer 200: body.(key|key64|holder|waiters) is gone$/,
];

test("the surface of every release is still there", { timeout: limits.jobMs }, async (context) => {
  const current = await checkout.run(await temporaryDirectory(context), (url) =>
    checkout.surface(url),
  );
  const files = (await readdir(recorded)).filter((name) => name.endsWith(".surface.txt"));
  assert.ok(files.length >= 2);
  for (const file of files) {
    const released = parseSurface(await readFile(join(recorded, file), "utf8"));
    const isAccepted = (line: string): boolean =>
      file.startsWith("200dab47") && accepted.some((each) => each.test(line));
    const found = breaks(released, current).filter((line) => !isAccepted(line));
    assert.deepEqual(found, [], `changes since ${file}:\n${found.join("\n")}`);
  }
});

test("the surface of every client for Python is still there", { skip: whyNoPython() }, async () => {
  const current = await checkout.pythonSurface();
  const files = (await readdir(recorded)).filter((name) => name.endsWith(".python.txt"));
  assert.ok(files.length > 0);
  for (const file of files) {
    const found = breaks(parseSurface(await readFile(join(recorded, file), "utf8")), current);
    assert.deepEqual(found, [], `changes since ${file}:\n${found.join("\n")}`);
  }
});

test("removals and changes of types are breaks, additions are not", () => {
  const cases = [
    ["metrics", "a: counter | {shard}", "b: counter", "a is gone"],
    ["metrics", "a: counter | {shard}", "a: counter", "a was counter | {shard}, is counter"],
    ["metrics", "a: counter", "a: counter | {shard}\n  b: gauge", null],
    ["settings", "--a: 1..8", "--a: 2..9", "--a was 1..8, is 2..9"],
    ["settings", "--a: 1..8", "--a: 0..9", null],
    ["GET / request", '?a: "x" | "y"', '?a: "x"', '?a was "x" | "y", is "x"'],
    ["GET / request", "?a: string | absent", "?a: string", "?a was string | absent, is string"],
    ["GET / request", "?a: string", "?a: string\n  ?b: string", "?b is new and required"],
    ["GET / request", '?a: "x"', "?a: string | integer\n  ?b: string | absent", null],
    ["GET / answer 200", "a: integer", "a: string", "a was integer, is string"],
    ["GET / answer 200", "a: string", "a: string | null", "a was string, is string | null"],
    ["GET / answer 200", 'a: "x" | absent', 'a: "x" | "y"\n  b: string', null],
  ] as const;
  for (const [place, before, now, expected] of cases) {
    const released = parseSurface(`${place}\n  ${before}\n`);
    const current = parseSurface(`${place}\n  ${now}\n`);
    assert.equal(formatSurface(current), `${place}\n  ${now}\n`);
    assert.deepEqual(breaks(released, current), expected ? [`${place}: ${expected}`] : []);
  }
  assert.deepEqual(breaks(parseSurface("GET /\n  a: string"), new Map()), ["GET / is gone"]);
});
