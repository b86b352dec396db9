import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { totalmem } from "node:os";
import { dirname, join } from "node:path";
import { test, type TestContext } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import {
  memoryLimit,
  ownMemoryBytes,
  processorLimit,
} from "../../server/base/runtime/machine-limits.ts";
import { RecentLoads } from "../../server/routing/recent-loads.ts";
import { idleLoad } from "../support/loads.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const n1 = NodeId("n1");
const n2 = NodeId("n2");

/** Two nodes whose event loops are busy for `share` of the time. n2 was started at `startedMs`. */
function cluster(share: number) {
  const state = { nowMs: 10_000, startedMs: 0, isConnected: true, asked: 0 };
  const load = (startedMs: number) => {
    const uptimeMs = state.nowMs - startedMs;
    return { ...idleLoad, uptimeMs, loopBusyMs: share * uptimeMs, machineIdleMs: 2 * uptimeMs };
  };
  const of = () => {
    state.asked += 1;
    return Promise.resolve(state.isConnected ? load(state.startedMs) : null);
  };
  const loads = new RecentLoads(n1, { own: () => load(0), of }, () => state.nowMs);
  const pass = async (ms: number) => {
    state.nowMs += ms;
    const found = loads.of(n2);
    await Promise.resolve();
    return found;
  };
  return { state, loads, pass };
}

test("the recent load is known after the second measurement", async () => {
  const { state, loads, pass } = cluster(0.3);
  assert.equal(loads.of(n1), null);
  assert.equal(state.asked, 0, "a node must not ask other nodes for its own load");
  assert.equal(await pass(0), null);
  assert.equal(await pass(1000), null);
  const use = await pass(10);
  assert.equal(use?.eventLoop.toFixed(2), "0.30");
  assert.equal(use.idleProcessors, 2);
  assert.equal(state.asked, 2);
});

test("a node that has restarted, is lost or was not asked for long has no known load", async () => {
  const { state, pass } = cluster(0.3);
  await pass(0);
  await pass(1000);
  assert.ok(await pass(10));
  state.startedMs = state.nowMs;
  await pass(1000);
  assert.equal(await pass(10), null);
  await pass(1000);
  assert.ok(await pass(10));
  assert.equal(await pass(10_000), null);
  await pass(1000);
  assert.ok(await pass(10));
  state.isConnected = false;
  await pass(1000);
  assert.equal(await pass(10), null);
});

test("a node that uses all the time of its container is saturated on an idle machine", () => {
  const useAt = (cores: number) => {
    let nowMs = 0;
    const own = () => {
      const times = { uptimeMs: nowMs, loopBusyMs: nowMs / 8, machineIdleMs: 7 * nowMs };
      return { ...idleLoad, ...times, processorMs: cores * nowMs, processorLimit: 0.5 };
    };
    const loads = new RecentLoads(n1, { own, of: () => Promise.resolve(null) }, () => nowMs);
    return [1000, 2000].map((ms) => {
      nowMs = ms;
      return loads.of(n1);
    })[1];
  };
  assert.deepEqual(useAt(0.5), { eventLoop: 1, idleProcessors: 0, leaderships: 0 });
  assert.deepEqual(useAt(0.125), { eventLoop: 0.25, idleProcessors: 0.75, leaderships: 0 });
});

test("the limit of a container is the lowest one of its groups and its cpuset", async (context) => {
  const v1 = "sys/fs/cgroup/cpu/cpu.cfs";
  const allowed = (list: string) => ({
    "proc/self/status": `Cpus_allowed:\tf\nCpus_allowed_list:\t${list}\n`,
    "proc/stat": "cpu  4\ncpu0 1\ncpu1 1\ncpu2 1\ncpu3 1\nintr 0\n",
  });
  for (const [groups, files, limit] of [
    ["0::/\n", { "sys/fs/cgroup/cpu.max": "max 100000\n" }, null],
    ["0::/a/b\n", { "sys/fs/cgroup/a/cpu.max": "5 10\n", "sys/fs/cgroup/a/b/cpu.max": "9 3" }, 0.5],
    [
      "3:cpuset:/\n2:cpu,cpuacct:/docker/x\n",
      { [`${v1}_quota_us`]: "150\n", [`${v1}_period_us`]: "100\n" },
      1.5,
    ],
    // containerd puts colons into the names of its groups.
    ["2:cpu,cpuacct:/a.slice:cri:b\n", { [`${v1}_quota_us`]: "1", [`${v1}_period_us`]: "2" }, 0.5],
    ["1:cpu:/\n", { [`${v1}_quota_us`]: "-1\n", [`${v1}_period_us`]: "100\n" }, null],
    ["", {}, null],
    ["0::/\n", allowed("0,2-3"), 3],
    ["0::/\n", allowed("0-3"), null],
    ["0::/\n", allowed("0-127"), null],
    ["0::/\n", { ...allowed("1"), "sys/fs/cgroup/cpu.max": "2 1" }, 1],
    ["0::/\n", { ...allowed("1"), "sys/fs/cgroup/cpu.max": "1 2" }, 0.5],
    ["0::/\n", { ...allowed("0-3"), "sys/fs/cgroup/cpu.max": "16 1" }, 4],
  ] as const) {
    assert.equal(processorLimit(await machineWith(context, groups, files)), limit, groups);
  }
});

test("the memory of a container is the lowest limit of its groups", async (context) => {
  const v1 = "sys/fs/cgroup/memory";
  const v2 = "sys/fs/cgroup";
  const whole = memoryLimit(await machineWith(context, "", {}));
  assert.ok(whole > 2 ** 28 && whole <= totalmem());
  for (const [groups, files, limit] of [
    ["0::/a/b\n", { [`${v2}/a/memory.max`]: "700\n", [`${v2}/a/b/memory.max`]: "max\n" }, 700],
    ["0::/a/b\n", { [`${v2}/a/memory.high`]: "600\n", [`${v2}/a/b/memory.max`]: "800\n" }, 600],
    ["0::/\n", { [`${v2}/memory.max`]: `${2 ** 50}\n` }, whole],
    ["4:memory:/a/b\n", { [`${v1}/a/memory.limit_in_bytes`]: "500\n" }, 500],
    ["4:memory:/x\n", { [`${v1}/memory.stat`]: "rss 1\nhierarchical_memory_limit 400\n" }, 400],
  ] as const) {
    assert.equal(memoryLimit(await machineWith(context, groups, files)), limit, groups);
  }
});

test("the memory of a node leaves out mapped files, where the system names them", async (context) => {
  const status = "VmRSS:\t 1468006 kB\nRssAnon:\t  401408 kB\nRssFile:\t 1066598 kB\n";
  const root = await machineWith(context, "", { "proc/self/status": status });
  assert.equal(ownMemoryBytes(root), 392 * 2 ** 20);
  assert.ok(ownMemoryBytes(await machineWith(context, "", {})) > 2 ** 24);
});

/** Returns a folder that stands for the root of a machine. */
async function machineWith(context: TestContext, groups: string, files: object): Promise<string> {
  const root = await temporaryDirectory(context);
  for (const [path, text] of Object.entries({ ...files, "proc/self/cgroup": groups })) {
    await mkdir(dirname(join(root, path)), { recursive: true });
    await writeFile(join(root, path), text);
  }
  return root;
}
