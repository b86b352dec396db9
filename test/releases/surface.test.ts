import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { previousRecording } from "../e2e/previous-release.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { Checkout, whyNoPython } from "./checkout.ts";
import { knownBreaks } from "./known-breaks.ts";
import { breaks, formatSurface, parseSurface, type Surface } from "./surface.ts";

const recorded = join(import.meta.dirname, "recorded");
const checkout = new Checkout(join(import.meta.dirname, "../.."));

/** Returns the differences to the previous release that the changelog does not explain. */
async function unexplained(kind: "surface" | "python", current: Surface): Promise<string[]> {
  const text = await readFile(join(recorded, `${previousRecording}.${kind}.txt`), "utf8");
  const found = breaks(parseSurface(text), current);
  const known = knownBreaks.filter((each) => (each.kind ?? "surface") === kind);
  const stale = known.filter(({ difference }) => !found.some((line) => difference.test(line)));
  assert.deepEqual(stale, [], "known breaks that are none");
  return found.filter((line) => !known.some(({ difference }) => difference.test(line)));
}

test("the surface of the previous release is still there", { timeout: limits.jobMs }, async (t) => {
  const current = await checkout.run(await temporaryDirectory(t), (url) => checkout.surface(url));
  assert.deepEqual(await unexplained("surface", current), []);
});

test("the surface of its client for Python is still there", { skip: whyNoPython() }, async () => {
  assert.deepEqual(await unexplained("python", await checkout.pythonSurface()), []);
});

test("the changelog names each known break", async () => {
  const changelog = await readFile(join(import.meta.dirname, "../../CHANGELOG.md"), "utf8");
  const rows = changelog.split(/^#+ /m).find((part) => part.startsWith("What to change")) ?? "";
  assert.match(rows, /symptom/);
  assert.deepEqual(
    knownBreaks.filter(({ changelog: words }) => !rows.includes(words)),
    [],
  );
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
