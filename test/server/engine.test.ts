import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { stripTypeScriptTypes } from "node:module";
import { test } from "node:test";
import { heapGrowth } from "../../server/base/runtime/engine.ts";

/** Address of the module for programs that run in a process of their own. */
const engine = import.meta.resolve("../../server/base/runtime/engine.ts");

test("this version of Node accepts every V8 option of a node without a message", () => {
  const program = `
    import { fitHeapInto, tuneEngine } from ${JSON.stringify(engine)};
    tuneEngine();
    fitHeapInto(1);`;
  const args = ["--no-warnings", "--input-type=module", "--eval", program];
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { encoding: "utf8" });
  assert.deepEqual({ status, stdout, stderr }, { status: 0, stdout: "", stderr: "" });
});

test("a node survives hot code in a V8 that may not compile to machine code", () => {
  // Without WebAssembly, Node.js cannot load TypeScript.
  const source = stripTypeScriptTypes(readFileSync(new URL(engine), "utf8"));
  const program = `${source}
    tuneEngine();
    const next = (number) => number + 1;
    for (let number = 0; number < 300_000; ) number = next(number);`;
  for (const flag of ["--jitless", "--lite-mode"]) {
    const args = [flag, "--input-type=module", "--eval", program];
    const { status, signal } = spawnSync(process.execPath, args);
    assert.deepEqual({ status, signal }, { status: 0, signal: null }, flag);
  }
});

test("an option on the command line of Node.js keeps its value", () => {
  // The tag is a hash of V8's options.
  const program = `
    import { cachedDataVersionTag } from "node:v8";
    import { tuneEngine } from ${JSON.stringify(engine)};
    tuneEngine();
    console.log(cachedDataVersionTag());`;
  const tagWith = (...flags: string[]) =>
    execFileSync(process.execPath, [...flags, "--input-type=module", "--eval", program]).toString();
  const usual = tagWith();
  assert.equal(tagWith("--concurrent-turbofan-max-threads=1"), usual);
  assert.notEqual(tagWith("--invocation-count-for-turbofan=20000"), usual);
  assert.notEqual(tagWith("--invocation_count_for_turbofan=20000"), usual);
  assert.equal(tagWith("--nomaglev"), tagWith("--no-maglev"));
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
    const workers = found.filter(([name]) => name.includes("V8Worker")).map(([, priority]) => priority);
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
