// Runs alone, because it overloads the machine on purpose.
import assert from "node:assert/strict";
import { test } from "node:test";
import { caseNamed } from "./cases.ts";
import { runTrial } from "./trial.ts";
import { brokenPromises } from "./verdict.ts";

/** The attacks that would need the most memory if a node did not limit it. */
const attacks = ["unread-answers", "touched-values", "list-pages", "large-puts"];

test("one bad client cannot use up the memory of a node or stop writes", async (context) => {
  const lines: string[] = [];
  const result = await runTrial("large", attacks.map(caseNamed), {
    attackSeconds: 3,
    settleSeconds: 0,
    limitMiB: 1024,
    onLine: (line) => lines.push(line),
  });
  context.diagnostic(JSON.stringify({ peakMiB: result.peakMiB, answers: result.answers }));
  const broken = brokenPromises(result, { isAlone: false });
  assert.deepEqual(broken, [], lines.slice(-60).join("\n"));
});
