// Runs alone, because twelve busy nodes need both processors of a small machine to catch up.
import assert from "node:assert/strict";
import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setDefaultCACertificates } from "node:tls";
import type { ClusterBody } from "../../cluster/health/cluster-body.ts";
import { freePorts } from "../../scripts/lib/free-ports.ts";
import { newCertificates } from "../support/certificates.ts";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { flotillaWith } from "../support/command.ts";
import { type Daemon, type Machine, newMachine, startDaemon } from "../support/daemon.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Writers } from "../support/writers.ts";
import { type Host, newHost } from "./supervised-machine.ts";

const options = { timeout: 4 * limits.jobMs, skip: process.platform !== "linux" };

/** Three machines that found a cluster. */
async function threeHosts(machine: Machine, certificates?: string) {
  const hosts: Host[] = [];
  for (const id of ["n1", "n2", "n3"]) {
    hosts.push(await newHost(machine, id, certificates === undefined ? "http" : "https"));
  }
  const founders = `--initial-cluster=${hosts.map(({ id, peer }) => `${id}=${peer}`).join(",")}`;
  const services = new Map<Host, Daemon>();
  const start = async (host: Host, count: number): Promise<void> => {
    const own = certificates ? `--tls-dir=${join(certificates, host.id)}` : `--node-id=${host.id}`;
    services.set(host, await host.start([own, founders, "--shards=3", `--processes=${count}`]));
  };
  const end = (host: Host, signal: NodeJS.Signals): Promise<unknown> => {
    const { child, ended } = services.get(host) ?? assert.fail();
    child.kill(signal);
    return ended;
  };
  return { hosts: hosts as [Host, Host, Host], start, end };
}

function until(what: string, host: Host, holds: (view: ClusterBody) => boolean): Promise<true> {
  return eventually(what, limits.jobMs, async () => holds(await clusterSeenBy(host.url())) || null);
}

function assertOneVoterOnEachMachine({ shards }: ClusterBody): void {
  for (const { voters } of shards) {
    assert.deepEqual(voters.map((id) => id.split(".")[0]).sort(), ["n1", "n2", "n3"]);
  }
}

function writersTo(hosts: Iterable<Host>): Writers {
  const urls = () => [...hosts].map((host) => host.url());
  return new Writers({ writers: 3, keyOf: (writer, at) => `${writer}-${at}`, urls, pauseMs: 100 });
}

test("from 1 to 4 processes and back, with TLS, no request fails", options, async (context) => {
  const machine = await newMachine(context);
  const { folder, ca } = await newCertificates(context, undefined, 4);
  setDefaultCACertificates([await readFile(ca, "utf8")]);
  const { hosts, start, end } = await threeHosts(machine, folder);
  const [first] = hosts;
  const flotilla = async (...words: readonly string[]): Promise<void> => {
    const env = { FLOTILLA_CA: ca, FLOTILLA_ENDPOINTS: first.url() };
    const command = await startDaemon(machine, ["client/cli/flotilla.mjs", ...words], { env });
    assert.equal(await command.ended, 0, command.output());
  };
  // As behind a load balancer, a machine gets requests until it has ended, and again when ready.
  const serving = new Set(hosts);
  const restartEach = async (count: number, running: number): Promise<void> => {
    for (const host of hosts) {
      assert.equal(await end(host, "SIGTERM"), 0);
      serving.delete(host);
      await host.gone();
      await start(host, count);
      await host.ready(running);
      serving.add(host);
    }
  };
  await Promise.all(hosts.map((host) => start(host, 1).then(() => host.ready(1))));
  await using writers = writersTo(serving);
  await restartEach(4, 4);
  await until("further processes of each machine vote", first, ({ shards }) =>
    hosts.every(({ id }) =>
      shards.some(({ voters }) => voters.some((it) => it.startsWith(`${id}.`))),
    ),
  );
  await restartEach(1, 4);
  for (const { id } of hosts) {
    for (const number of [4, 3, 2]) {
      await flotilla("remove", `${id}.${number}`);
    }
  }
  for (const host of hosts) {
    await eventually("the directories are renamed", limits.settleMs, async () => {
      const names = await readdir(join(host.data, "processes"));
      return names.filter((name) => name.startsWith("removed-")).length === 3 || null;
    });
  }
  await restartEach(1, 1);
  await writers.stop();
  assert.equal((await first.pids()).length, 1);
  const view = await clusterSeenBy(first.url());
  assert.equal(view.nodes.length, 3);
  assertOneVoterOnEachMachine(view);
  assert.deepEqual(await writers.lostAt(first.url()), []);
  assert.deepEqual(writers.failures.slice(0, 3), []);
});

test(
  "three machines found a cluster of nine, and no kill loses a write",
  options,
  async (context) => {
    const { hosts, start, end } = await threeHosts(await newMachine(context));
    const [first, second, third] = hosts;
    await Promise.all(hosts.map((host) => start(host, 3).then(() => host.ready(3))));
    await until("a second process votes", first, ({ shards }) =>
      shards.some(({ voters }) => voters.includes("n1.2")),
    );
    await using writers = writersTo(hosts);
    const written = (): Promise<number> => {
      const sinceMs = performance.now();
      const ask = () => Promise.resolve(writers.allWrittenSince(sinceMs));
      return eventually("all writers go on", limits.settleMs, ask);
    };
    await written();
    const child = await first.pidOf(2);
    process.kill(child, "SIGKILL");
    await first.pidOf(2, child);
    await first.ready(3);

    const children = await Promise.all([1, 2, 3].map((number) => second.pidOf(number)));
    process.kill(await second.pidOf(1), "SIGSTOP");
    void end(second, "SIGKILL");
    await start(second, 3);
    await second.ready(3);
    assert.deepEqual(
      (await second.pids()).filter((pid) => children.includes(pid)),
      [],
    );
    await written();

    for (const number of [1, 2, 3]) {
      process.kill(await third.pidOf(number), "SIGKILL");
    }
    await end(third, "SIGKILL");
    await third.gone();
    await written();
    await start(third, 3);
    await third.ready(3);
    await writers.stop();
    assert.deepEqual(await writers.lostAt(third.url(3)), []);
    const view = await clusterSeenBy(first.url());
    assert.equal(view.nodes.length, 9);
    assertOneVoterOnEachMachine(view);
  },
);

test("a machine leaves with all its processes, and no key with it", options, async (context) => {
  const machine = await newMachine(context);
  const [old, rest] = [await newHost(machine, "n1"), await newHost(machine, "n2")];
  const service = await old.start(["--processes=2", "--replication-factor=1", "--shards=3"]);
  await old.ready(2);
  await rest.start(["--node-id=n2", `--join=${old.peer}`]);
  await rest.ready(1);
  await until("n1.2 has a shard", rest, ({ shards }) =>
    shards.some(({ voters }) => voters.join() === "n1.2"),
  );
  const keys = Array.from({ length: 20 }, (_, at) => `${rest.url()}/v1/kv/key${at}`);
  await Promise.all(keys.map((url) => fetch(url, { method: "PUT", body: "kept" })));
  // The command knows only the machine that leaves.
  const flotilla = flotillaWith(machine.folder, { FLOTILLA_ENDPOINTS: old.url() });
  for (const words of ["drain n1 --dry-run", "undrain n1", "can-stop n1", "remove n1 --dry-run"]) {
    const [command = "", ...others] = words.split(" ");
    const { stderr } = await flotilla(command, ...others);
    assert.match(stderr, RegExp(`also has n1\\.2.*flotilla ${command} --machine n1`));
  }
  assert.doesNotMatch((await flotilla("can-stop", "n1", "n1.2")).stderr, /also has/);
  for (const words of [[], ["n1", "--machine=n1"], ["--machine="]]) {
    assert.equal((await flotilla("remove", ...words)).code, 2);
  }
  const removal = await flotilla("remove", "--machine=n1");
  assert.equal(removal.code, 0, removal.stderr);
  assert.equal(await service.ended, 0);
  for (const url of keys) {
    assert.equal(await (await fetch(url)).text(), "kept");
  }
  const again = await flotilla("remove", "--machine=n1", `--endpoints=${rest.url()}`);
  assert.deepEqual([again.code, again.stderr], [0, removal.stderr.replace(/.*waits.*\n/g, "")]);
});

test("three machines with two processes get new addresses", options, async (context) => {
  const machine = await newMachine(context);
  const { hosts, start, end } = await threeHosts(machine);
  const [first] = hosts;
  await Promise.all(hosts.map((host) => start(host, 2).then(() => host.ready(2))));
  // A drain leaves the votes of shard 0 with further processes, which no flag names.
  const flotilla = flotillaWith(machine.folder, { FLOTILLA_ENDPOINTS: first.url() });
  for (const id of ["n1", "n2"]) {
    assert.equal((await flotilla("drain", id)).code, 0);
  }
  assert.equal((await flotilla("put", "key", "kept")).code, 0);
  await Promise.all(hosts.map((host) => end(host, "SIGTERM")));

  const port = await freePorts(6);
  const founders = hosts.map(({ id }, at) => `${id}=127.0.0.1:${port + 2 * at}`).join();
  for (const [at, host] of hosts.entries()) {
    const own = [`--node-id=${host.id}`, `--peer-port=${port + 2 * at}`, "--processes=2"];
    await host.start([...own, `--initial-cluster=${founders}`]);
  }
  await Promise.all(hosts.map((host) => host.ready(2)));
  await until("the map has the new addresses", first, ({ nodes }) =>
    nodes.every((node, at) => node.peer_address === `127.0.0.1:${port + at}`),
  );
  assert.equal((await flotilla("get", "key")).stdout.trim(), "kept");
});
