import assert from "node:assert/strict";
import { once } from "node:events";
import { readdir, readFile, rename, writeFile } from "node:fs/promises";
import { createServer } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { Client } from "../support/client.ts";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { newMachine, startDaemon } from "../support/daemon.ts";
import { eventually } from "../support/eventually.ts";
import { limits, notInGate } from "../support/limits.ts";
import { newHost } from "./supervised-machine.ts";

const options = { timeout: limits.jobMs, skip: process.platform !== "linux" };
const slow = { ...options, skip: options.skip || notInGate.skip };

test(
  "one service runs two nodes, restarts one, and leaves none behind",
  options,
  async (context) => {
    const machine = await newMachine(context);
    const host = await newHost(machine, "n1");
    const file = join(machine.folder, "flotilla.conf");
    const settings = `FLOTILLA_SHARDS=1\nFLOTILLA_REPLICATION_FACTOR=1\nFLOTILLA_PROCESSES=2\nFLOTILLA_HTTP_SHARED_PORT=${host.sharedPort}\n`;
    await writeFile(file, settings);
    const service = await host.start([`--config=${file}`], { isManaged: true });
    assert.match(await service.notifies(/READY=1/), /READY=1 STATUS=2 of 2 serve/);
    const view = await clusterSeenBy(host.url(2));
    assert.deepEqual([view.node_id, view.is_shared_port], ["n1.2", undefined]);
    assert.equal((await clusterSeenBy(`http://127.0.0.1:${host.sharedPort}`)).is_shared_port, true);
    const check = async () =>
      (await startDaemon(machine, ["server/healthcheck.ts"], { env: host.env })).ended;
    assert.equal(await check(), 0);

    // A process that starts again does not see the mistake, which only a reload reports.
    await writeFile(file, `${settings}FLOTILLA_SHARD=1\n`);
    const killed = await host.pidOf(2);
    process.kill(killed, "SIGKILL");
    await host.pidOf(2, killed);
    await host.ready(2);
    service.child.kill("SIGHUP");
    await service.says(/n1\.2.*the settings are wrong/);

    process.kill(await host.pidOf(2), "SIGSTOP");
    assert.equal(await check(), 1);
    service.child.kill("SIGKILL");
    await host.gone();
  },
);

test("a machine keeps its directories running, whatever befalls one", slow, async (context) => {
  const host = await newHost(await newMachine(context), "n1");
  const early = await host.start(["--processes=3", "--shards=1"]);
  await host.pidOf(1);
  early.child.kill("SIGKILL");
  await host.gone();
  const first = await host.start(["--processes=3", "--shards=1"]);
  await eventually("all three vote in all shards", limits.jobMs, async () => {
    const { shards } = await clusterSeenBy(host.url());
    return shards.every(({ voters, local }) => voters.length === 3 && local !== null) || null;
  });
  await host.ready(3);
  const client = new Client([1, 2, 3].map(host.url));
  assert.equal((await client.put(0, "a", "1")).status, 201);
  const twin = await host.start(["--processes=4"]);
  assert.equal(await twin.ended, 1);
  assert.match(twin.output(), /another process uses this directory/);
  first.child.kill("SIGTERM");
  assert.equal(await first.ended, 0);

  // Without the flag, and with a damaged process 1, the other two still have a majority.
  await writeFile(join(host.data, "flotilla.json"), "damaged");
  const second = await host.start([]);
  await second.says(/a process cannot run/);
  assert.match(second.output(), /except the folder `processes`/);
  assert.equal((await client.sendUntilAnswered(1, "/v1/kv/a", {})).text, "1");
  const { cluster_id } = await clusterSeenBy(host.url(2));
  for (const name of (await readdir(host.data)).filter((each) => each !== "processes")) {
    await rename(join(host.data, name), `${host.data}-${name}`);
  }
  second.child.kill("SIGHUP");
  await host.ready(3);
  assert.equal((await clusterSeenBy(host.url())).cluster_id, cluster_id);
});

test("a start that fails ends as that of a single node does", slow, async (context) => {
  const machine = await newMachine(context);
  const host = await newHost(machine, "n1");
  const secret = `--cluster-secret-file=${join(machine.folder, "missing")}`;
  assert.equal(await (await host.start(["--processes=2", secret], { isManaged: true })).ended, 2);
  const other = createServer().listen(host.sharedPort, "127.0.0.1");
  context.after(() => other.close());
  await once(other, "listening");
  assert.equal(
    await (
      await host.start(["--processes=2", `--http-port=${host.sharedPort}`])
    ).ended,
    1,
  );
  const single = await host.start([`--http-shared-port=${host.sharedPort}`, "--shards=1"]);
  assert.equal(await single.ended, 1);
  assert.match(single.output(), /shared port could not be opened.*--http-shared-port/s);
});

test(
  "a reader of the log that stalls stops no node, also after a restart",
  slow,
  async (context) => {
    const machine = await newMachine(context);
    const host = await newHost(machine, "n1");
    const flags = ["--processes=2", "--shards=1", "--replication-factor=1", "--log-requests"];
    const service = await host.start([...flags, "--audit-log=audit", "--audit-data"]);
    await host.ready(2);
    service.child.stdout?.pause();
    const stopped = await host.pidOf(2);
    process.kill(stopped, "SIGTERM");
    await host.pidOf(2, stopped);
    await host.ready(2);
    const client = new Client([host.url(1), host.url(2)]);
    for (let count = 0; count < 1000; count++) {
      const signal = AbortSignal.timeout(limits.stepMs);
      await client.send(count, `/v1/kv/${"k".repeat(1000)}`, { signal });
    }
    service.child.stdout?.resume();
    service.child.kill("SIGTERM");
    assert.equal(await service.ended, 0);
    const lines = (await readFile(join(machine.folder, "audit"), "utf8")).trim().split("\n");
    const nodes = Object.groupBy(lines, (line) => String(JSON.parse(line).node_id));
    assert.deepEqual([nodes["n1"]?.length, nodes["n1.2"]?.length], [500, 500]);
  },
);

test("a process counts the audit lines that a closed output loses", slow, async (context) => {
  const host = await newHost(await newMachine(context), "n1");
  const flags = ["--processes=2", "--shards=1", "--replication-factor=1"];
  const service = await host.start([...flags, "--audit-log=-", "--audit-data"]);
  await host.ready(2);
  service.child.stdout?.destroy();
  await eventually("process 1 counts a lost line", limits.stepMs, async () => {
    await new Client([host.url()]).put(0, "a", "1");
    const metrics = await (await fetch(`${host.url()}/metrics`)).text();
    return /^flotilla_log_lost_lines_total\{log="audit"\} [1-9]/m.exec(metrics);
  });
});

test("the health check does without process 1 after its removal", slow, async (context) => {
  const machine = await newMachine(context);
  const host = await newHost(machine, "n1");
  const flags = ["--processes=2", "--shards=1", "--replication-factor=1", "--idle-when-removed"];
  const service = await host.start(flags);
  await host.ready(2);
  await fetch(`${host.url(2)}/v1/nodes/n1`, { method: "DELETE" });
  await service.says(/idles until you stop it/);
  const check = async () =>
    (await startDaemon(machine, ["server/healthcheck.ts"], { env: host.env })).ended;
  assert.equal(await check(), 0);
  process.kill(await host.pidOf(2), "SIGSTOP");
  assert.equal(await check(), 1);
  service.child.kill("SIGKILL");
  await host.gone();
});
