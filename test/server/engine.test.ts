import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { engineFlags, heapGrowth, warmUpFlags } from "../../server/runtime/engine.ts";

/** Address of the module for programs that run in a process of their own. */
const engine = import.meta.resolve("../../server/runtime/engine.ts");

test("V8 knows every flag that a node sets: it only prints a line about one that it does not know", () => {
  const known = execFileSync(process.execPath, ["--v8-options"], {
    encoding: "utf8",
    maxBuffer: 1e7,
  });
  for (const flag of [...engineFlags, ...warmUpFlags]) {
    const name = flag.replace(/^--(no-)?/, "--").replace(/=.*$/, "");
    assert.match(known, new RegExp(`^ +${name} \\(`, "m"), flag);
  }
});

test("a heap may grow less when it nears half of the memory budget", () => {
  const growths = [50, 200, 300, 400, 900].map((used) => heapGrowth(used, 1000));
  assert.deepEqual(growths, [120, 120, 60, 20, 20]);
});

test("V8's background threads have a lower priority than the main thread", () => {
  const program = `
    import { readdirSync, readFileSync } from "node:fs";
    import { getPriority } from "node:os";
    import { tuneEngine } from ${JSON.stringify(engine)};
    tuneEngine();
    const found = readdirSync("/proc/self/task").map((id) =>
      [readFileSync("/proc/self/task/" + id + "/comm", "utf8").trim(), getPriority(Number(id))]);
    const workers = found.filter(([name]) => name === "V8Worker").map(([, priority]) => priority);
    console.log(JSON.stringify([getPriority(), Math.min(...workers)]));`;
  const args = ["--input-type=module", "--eval", program];
  const [main, worker] = JSON.parse(execFileSync(process.execPath, args, { encoding: "utf8" }));
  assert.ok(worker > main, `${worker} is above ${main}`);
});

test("the size of the thread pool takes effect although it is set at run time", () => {
  const program = `
    import { readdirSync, readFileSync } from "node:fs";
    import { tuneEngine } from ${JSON.stringify(engine)};
    tuneEngine();
    const { stat } = await import("node:fs/promises");
    await Promise.all(Array.from({ length: 32 }, () => stat(".")));
    const names = readdirSync("/proc/self/task").map((id) =>
      readFileSync("/proc/self/task/" + id + "/comm", "utf8").trim());
    console.log(names.filter((name) => name === "libuv-worker").length);`;
  const { UV_THREADPOOL_SIZE: _, ...env } = process.env;
  const args = ["--input-type=module", "--eval", program];
  const output = execFileSync(process.execPath, args, { encoding: "utf8", env });
  assert.equal(output.trim(), "16");
});

test("V8 returns memory although the process continues to allocate", () => {
  const program = `
    import { collectGarbage, shrinkHeap, tuneEngine } from ${JSON.stringify(engine)};
    tuneEngine();
    const residentMiB = () => process.memoryUsage.rss() / 2 ** 20;
    const some = (count) => Array.from({ length: count }, (_, at) => ({ at, text: "x" + at }));
    let kept = some(2_000_000);
    const before = residentMiB();
    kept = null;
    shrinkHeap(true);
    collectGarbage();
    const timer = setInterval(() => {
      some(20_000);
      if (residentMiB() < before / 2) {
        clearInterval(timer);
        console.log("returned");
      }
    }, 10);`;
  const args = ["--input-type=module", "--eval", program];
  const output = execFileSync(process.execPath, args, { encoding: "utf8", timeout: 60_000 });
  assert.equal(output.trim(), "returned");
});

/** Optimizes a function, runs a collection while it is not in use, and returns V8's trace. */
function traceOfCollection(shrinks: boolean): string {
  const program = `
    import { setTimeout as delay } from "node:timers/promises";
    import { collectGarbage, shrinkHeap, tuneEngine } from ${JSON.stringify(engine)};
    tuneEngine();
    class Request { id = 1; }
    globalThis.idOfRequest = function idOfRequest(request) { return request.id; };
    %PrepareFunctionForOptimization(idOfRequest);
    idOfRequest(new Request());
    %OptimizeFunctionOnNextCall(idOfRequest);
    idOfRequest(new Request());
    globalThis.Request = Request;
    let isFreed = false;
    globalThis.registry = new FinalizationRegistry(() => (isFreed = true));
    registry.register({}, null);
    await delay(0);
    shrinkHeap(${shrinks});
    collectGarbage();
    while (!isFreed) {
      await delay(10);
    }`;
  const flags = ["--trace-gc", "--trace-deopt", "--no-memory-reducer", "--allow-natives-syntax"];
  const args = [...flags, "--input-type=module", "--eval", program];
  return execFileSync(process.execPath, args, { encoding: "utf8", timeout: 60_000 });
}

test("a collection runs in steps, and keeps optimized code unless it shrinks the heap", () => {
  const ordinary = traceOfCollection(false);
  assert.match(ordinary, /Mark-Compact \d.*finalize incremental marking/);
  assert.doesNotMatch(ordinary, /idOfRequest/);
  const shrinking = traceOfCollection(true);
  assert.match(shrinking, /Mark-Compact \(reduce\).*finalize incremental marking/);
  assert.match(shrinking, /idOfRequest.*for deoptimization/);
});
