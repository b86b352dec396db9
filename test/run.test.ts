import assert from "node:assert/strict";
import { globSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { join, matchesGlob } from "node:path";
import { describe, test, type TestContext } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { costOf, groupsOf } from "./costs.ts";
import { features } from "./features.ts";
import { runQueue } from "./queue.ts";
import { limits } from "./support/limits.ts";
import { run } from "./support/run.ts";
import { temporaryDirectory } from "./support/temporary.ts";
import { filesOf, nameOf, root, select, tierOf } from "./tiers.ts";

const all = globSync("test/**/*.test.ts", { cwd: root }).sort();

describe("The tiers of tests", () => {
  test("contain each other, and the last contains every test file", () => {
    assert.deepEqual(filesOf("full"), all);
    const gate = filesOf("gate");
    assert.ok(filesOf("quick").every((file) => gate.includes(file)));
  });

  test("keep tests that start programs through a helper out of the quick tier", () => {
    assert.equal(tierOf("test/e2e/access.test.ts"), "gate");
    assert.equal(tierOf("test/client/page.test.ts"), "full");
    assert.equal(tierOf("test/raft/quorum.test.ts"), "quick");
    assert.equal(tierOf("test/cluster.test.ts"), "quick");
  });

  test("have the tests of releases and of each feature in the gate", () => {
    const gate = filesOf("gate");
    assert.deepEqual(select(gate, ["releases"]), select(all, ["releases"]));
    for (const [feature, { gate: names }] of Object.entries(features)) {
      const own = select(gate, [feature]).map(nameOf);
      for (const name of names) {
        const isThere = own.some((each) => matchesGlob(each, name));
        assert.ok(isThere, `${name} is no test of ${feature}`);
      }
    }
  });

  test("are narrowed by a feature, a folder or a file, but not by a typo", () => {
    assert.ok(select(all, ["locks"]).includes("test/storage/locks.test.ts"));
    assert.deepEqual(select(all, ["./test/raft/"]), globSync("test/raft/*.test.ts").sort());
    const quorum = "test/raft/quorum.test.ts";
    assert.deepEqual(select(all, [quorum, "raft/quorum"]), [quorum]);
    assert.throws(() => select(all, ["raft", "raf"]), /raf is no folder, file or feature/);
  });

  test("put every file into one group, and files that need a process into their own", () => {
    const groups = groupsOf(all).map(({ files }) => files);
    assert.deepEqual(groups.flat().sort(), all);
    const isAlone = (name: string) =>
      groups.some((group) => group.join() === `test/${name}.test.ts`);
    const needy = ["server/engine", "server/jobs", "server/events", "sim/node/stopping"];
    assert.deepEqual([...needy, "raft/quorum"].filter(isAlone), needy);
  });

  test("give the whole machine to a file that asks for it", () => {
    assert.equal(costOf("test/soak/soak.test.ts").processors, Infinity);
    assert.ok(costOf("test/raft/quorum.test.ts").processors <= 1);
  });
});

describe("The queue", () => {
  /** Runs jobs that last one turn for each second. Returns the running jobs at each start. */
  async function startsOf(costs: Record<string, readonly [number, number]>, machine: number) {
    const running = new Set<string>();
    const starts: string[] = [];
    const jobs = Object.entries(costs).map(([name, [seconds, processors]]) => ({
      seconds,
      processors,
      async run() {
        starts.push([...running.add(name)].join("+"));
        for (let turn = 0; turn < seconds; turn++) {
          await nextTurn();
        }
        running.delete(name);
      },
    }));
    await runQueue(jobs, machine);
    return starts;
  }

  test("overlaps waiting jobs with a busy one, but no two busy ones", async () => {
    const costs = { a: [2, 0.3], busy: [20, 1.2], b: [3, 0.3], other: [10, 1.2] } as const;
    assert.deepEqual(await startsOf(costs, 2), ["busy", "busy+b", "busy+b+a", "other"]);
    assert.equal((await startsOf(costs, 4)).at(-1), "busy+other+b+a");
  });

  test("runs a job that needs the whole machine alone", async () => {
    const costs = { alone: [9, Infinity], large: [5, 1.5], small: [1, 0.25] } as const;
    assert.deepEqual(await startsOf(costs, 1), ["small", "alone", "large"]);
  });
});

describe("The runner of tests", { concurrency: true }, () => {
  /** Runs a test file with this code in a runner of its own, and returns its outcome. */
  async function outcomeOf(context: TestContext, code: string, testMs: number) {
    const file = join(await temporaryDirectory(context), "example.test.mjs");
    await writeFile(file, `import { describe, test } from "node:test";\n${code}`);
    const program = `${file}.runner.mjs`;
    await writeFile(
      program,
      `import { runFiles } from ${JSON.stringify(import.meta.resolve("./run-files.ts"))};
      console.log(JSON.stringify(await runFiles([${JSON.stringify(file)}], ${testMs})));`,
    );
    const env = { ...process.env, NODE_TEST_CONTEXT: undefined };
    const { stdout } = await run(process.execPath, [program], { env, timeoutMs: limits.settleMs });
    return JSON.parse(stdout);
  }

  // The skips below are in a fixture that the runner must report. This test skips nothing.
  test("reports every way of skipping", async (context) => {
    const code = `
      test("runs", { skip: false }, () => {});
      describe("suite", { skip: "no browser" }, () => test("inner", () => {}));
      test("outer", (context) => context.test("late", (inner) => inner.skip("no disk")));
      test.todo("planned");`;
    const { passed, failed, skipped } = await outcomeOf(context, code, limits.stepMs);
    assert.deepEqual([passed, failed], [2, 0]);
    assert.deepEqual(skipped, ["suite: no browser", "late: no disk", "planned: no reason given"]);
  });

  for (const [what, code] of [
    ["waits for ever", 'test("a", () => new Promise(() => setInterval(() => {}, 100)));'],
    ["leaves a timer running", 'test("a", () => void setInterval(() => {}, 100));'],
    ["blocks", 'test("a", () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0));'],
    ["cannot be loaded", 'import "./missing.mjs";'],
  ] as const) {
    test(`fails a test that ${what}`, async (context) => {
      const { failed, report } = await outcomeOf(context, code, 500);
      assert.ok(failed > 0, report);
    });
  }
});
