import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import type { Closing, Standby } from "../../client/cli/standby/standby-client.ts";
import { Switchover } from "../../client/cli/standby/switchover.ts";
import { closureAfter, closureAfterGates } from "../../server/control/restore/next-closure.ts";
import { jsonClosure } from "../../server/protocols/http/restore/routes.ts";
import { chainName } from "../../storage/backup/archive/chains.ts";
import type { Closure } from "../../storage/commands/closure.ts";

const sourceId = "a".repeat(32);
const standbyId = "b".repeat(32);
const chain = chainName(sourceId, 1);
const final = { chain, number: 8, stamp: "s8", revision: 80 };

/** A closed source, and a standby that `flotilla promote` has opened, or has begun to open. */
function pairOf(start: Partial<Closure>, segment: number, isOpen: boolean) {
  const state = { closure: { step: 1, number: 1, standbyId, final: null, ...start } as Closure };
  const read = async () => jsonClosure(state.closure).switchover as Closing;
  const stamp = `s${segment}`;
  const place = { chain, applied: segment, applying: segment, stamp };
  const standby = { ...place, run: "promote-1", needs_records: false } as Standby;
  const steps = new Switchover({
    source: {
      ...{ id: sourceId, read, check: async () => {} },
      change: (action, { number }) => {
        const sent = closureAfter(state.closure, { action, standbyId, number }, 0);
        const next = closureAfterGates(sent, sent);
        state.closure = next.phase === "closed" ? { ...next, final } : next;
        return read();
      },
    },
    standby: {
      ...{ id: standbyId, check: async () => {}, release: async () => {} },
      read: async () =>
        isOpen
          ? { standby: null, promotedAt: { chain, segment, stamp } }
          : { standby, promotedAt: null },
      promote: (confirm) => confirm(standby),
    },
    ...{ sleep: async () => {}, note() {} },
  });
  return { steps, state };
}

for (const start of [
  { phase: "closing" },
  { phase: "closed", final },
  { phase: "switched" },
] as const) {
  for (const isOpen of [true, false]) {
    const what = isOpen ? "a plain promotion" : "an interrupted plain promotion";
    test(`after ${what}, a source that is ${start.phase} names both ways out`, async () => {
      const { steps, state } = pairOf(start, 7, isOpen);
      for (const action of ["run", "undo", "run"] as const) {
        await assert.rejects(steps[action](), ({ message }) => {
          assert.match(message, /may lack.*keep the standby.*--undo --without-standby/s);
          assert.doesNotMatch(message, /Run the command/);
          return true;
        });
        assert.match(state.closure.phase, /^(closing|closed|undoing|switched)$/);
      }
    });
  }
}

test("a plain promotion at the final segment can be completed, but not undone", async () => {
  const { steps } = pairOf({ phase: "closed", final }, 8, true);
  await assert.rejects(steps.undo(), /without --undo to complete/);
  assert.equal((await steps.run()).phase, "switched");
});

test("only the step that reads a cluster's state reports the success of these commands", () => {
  const folder = new URL("../../client/cli/restore/", import.meta.url);
  const reports = (name: string) =>
    /^import \{[^}]*\b(report|printJson)\b/m.test(readFileSync(new URL(name, folder), "utf8"));
  assert.deepEqual(readdirSync(folder).filter(reports), ["conclusion.ts"]);
});
