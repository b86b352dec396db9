import assert from "node:assert/strict";
import { mkdir, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { writeCertificates } from "../../scripts/lib/certificate-folders.ts";
import { budgetsOf, memoryWarning } from "../../server/base/config/budgets.ts";
import { certifiedId } from "../../server/base/config/certificates.ts";
import { type Config, readConfig } from "../../server/base/config/config.ts";
import { automaticCount, processNumbers } from "../../server/base/config/processes.ts";
import { createLog } from "../../server/base/runtime/log.ts";
import { helloBeforeStart } from "../../server/node/membership/identify.ts";
import { ProcessIdentities } from "../../server/node/process/process-identities.ts";
import { settingsOfProcess } from "../../server/node/process/supervised.ts";
import { activityOfAll, restartPauseMs } from "../../server/node/process/supervisor.ts";
import { diskIdOf } from "../../server/telemetry/load-meter.ts";
import { sizeOfFiles } from "../../server/telemetry/directory-size.ts";
import { createIdentity, noMembership } from "../../storage/directory/identity-file.ts";
import { refuseForeignFiles } from "../../storage/directory/new-directory.ts";
import { newCertificates } from "../support/certificates.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const GiB = 2 ** 30;
const destination = { write: () => {} };
const log = createLog({ node: NodeId("test"), level: "error", format: "json", destination });

function configOf(flags: string): Config {
  const reading = readConfig(flags.split(" "), {}, "");
  return reading.type === "config" ? reading.config : assert.fail(JSON.stringify(reading));
}

function errorsOf(flags: string): string {
  const reading = readConfig(flags.split(" "), {}, "");
  return reading.type === "errors" ? reading.lines.join("\n") : "";
}

async function makeMember(path: string, id: string, clusterId: string | null = "c"): Promise<void> {
  await mkdir(path, { recursive: true });
  const own = { nodeId: NodeId(id), instanceId: "i", incarnation: 1, isComplete: true };
  await createIdentity(path, { ...noMembership, ...own, clusterId });
}

test("auto is half of the processors, at most 8, with a GiB for each", () => {
  const counts = [0.5, 3, 8, 64].map((processors) => automaticCount(processors, 64 * GiB));
  assert.deepEqual(counts, [1, 1, 4, 8]);
  assert.equal(automaticCount(16, 3.5 * GiB), 3);
  assert.deepEqual(processNumbers(configOf("--processes=auto --memory-budget=1GiB")), [1]);
});

test("settings with which several processes cannot work are refused", () => {
  for (const [flags, pattern] of [
    ["--peer-port=8083", /--http-port and --peer-port collide: .* 8080 to 8083/],
    ["--http-port=7082", /collide: .* 7080 to 7083/],
    ["--http-shared-port=8081", /--http-port and --http-shared-port collide/],
    ["--etcd-listen=7083", /--etcd-listen and --peer-port collide/],
    ["--peer-port=0", /--peer-port=0/],
    ["--http-advertise=a:65533", /process 4 would need the port 65536/],
    ["--memory-budget=2047MiB", /each needs at least 512MiB/],
    ["--cluster-secret-file=/dev/fd/63", /--cluster-secret-file .* is a stream/],
    ["--backup-key-file=/dev/stdin --backup-target=b", /--backup-key-file .* is a stream/],
    ["--initial-cluster=n1=127.0.0.1:7080,n2=127.0.0.1:7082", /names 127.0.0.1:7082/],
    ["--initial-cluster=n1=127.0.0.1:7080,n1.2=127.0.0.1:7090", /names n1\.2/],
  ] as const) {
    assert.match(errorsOf(`--processes=4 ${flags}`), pattern);
    assert.equal(errorsOf(flags), "");
  }
  assert.equal(errorsOf("--processes=4 --peer-port=8084 --http-shared-port=8079"), "");
  for (const count of ["0", "65", "2.5", "02"]) {
    assert.match(errorsOf(`--processes=${count}`), /from 1 to 64, or auto/);
  }
});

test("every directory runs whatever --processes says, and is checked", async (context) => {
  const data = await temporaryDirectory(context);
  for (const name of ["4", "10", "removed-3-17", "lost+found"]) {
    await mkdir(join(data, "processes", name), { recursive: true });
  }
  await writeFile(join(data, "processes/4/store"), "x");
  assert.deepEqual(processNumbers(configOf(`--data=${data}`)), [1, 4, 10]);
  assert.deepEqual(processNumbers(configOf(`--data=${data} --processes=2`)), [1, 2, 4, 10]);
  assert.match(errorsOf(`--data=${data} --peer-port=8089`), /collide/);
  assert.equal(await sizeOfFiles(data), 0);
  await refuseForeignFiles(data);
});

test("a folder of processes on a missing disk stops the start", async (context) => {
  const data = await temporaryDirectory(context);
  await symlink(join(data, "missing"), join(data, "processes"));
  assert.match(errorsOf(`--data=${data}`), /processes may hold nodes, but cannot be read/);
});

test("a further process has its own id, ports and files, and a part of the budgets", () => {
  const machine = configOf(
    "--processes=4 --data=d --node-id=b --initial-cluster=a=[::1]:6000,b=[::1]:7080 --etcd-listen=2379 " +
      "--http-advertise=b:80 --memory-budget=8GiB --node-token-file=t",
  );
  const place = { number: 3, count: 4, firstId: NodeId("b"), join: ["127.0.0.1:7080"] };
  assert.partialDeepStrictEqual(settingsOfProcess(machine, place), {
    ...{ nodeId: "b.3", machine: "b", data: join("d", "processes", "3"), nodeTokenFile: "t.3" },
    ...{ httpPort: 8082, peerPort: 7082, httpAdvertise: "b:82", peerAdvertise: "[::1]:7082" },
    ...{ memoryBudget: 2 * GiB, watchersMax: 40_000, rowCacheBytes: GiB / 16 },
    ...{ logDiskBytes: GiB / 4, backupFeedBytes: GiB / 4, join: place.join },
  });
  const { initialCluster, etcdListen } = settingsOfProcess(machine, place);
  assert.deepEqual([initialCluster.size, etcdListen.length], [0, 0]);
  const first = settingsOfProcess(machine, { number: 1, count: 4, firstId: null, join: [] });
  assert.deepEqual([first.nodeId, first.initialCluster.size, first.etcdListen.length], ["b", 2, 1]);
  const budgetIn = (limitGiB: number): number =>
    settingsOfProcess(configOf("--processes=4"), place, limitGiB * GiB).memoryBudget / GiB;
  assert.deepEqual([64, 3, 1].map(budgetIn), [1, 0.75, 0.5]);
  assert.equal(settingsOfProcess(configOf("--memory-budget=1GiB"), place).memoryBudget, GiB / 2);
});

test("one process fits into its container, or warns that it does not", () => {
  const [usual, given] = [configOf("--processes=1"), configOf("--memory-budget=1000000000")];
  const small = { memoryBudget: 0.75 * GiB, watchersMax: 15_000 };
  assert.partialDeepStrictEqual(budgetsOf(usual, 1, 0.75 * GiB), small);
  assert.deepEqual({ ...usual, ...budgetsOf(usual, 1, 64 * GiB) }, usual);
  assert.deepEqual({ ...given, ...budgetsOf(given, 1, 0.75 * GiB) }, given);
  assert.equal(memoryWarning(usual, 1, 0.75 * GiB), null);
  assert.equal(memoryWarning(given, 1, 999_997_440), null);
  assert.match(memoryWarning(given, 1, 0.75 * GiB) ?? "", /768MiB, but --memory-budget is higher/);
  assert.match(memoryWarning(usual, 2, 0.75 * GiB) ?? "", /each process needs 512MiB/);
});

test("only the processes of one machine say that they share a disk", async (context) => {
  const data = await temporaryDirectory(context);
  await mkdir(join(data, "processes/2"), { recursive: true });
  const config = configOf(`--data=${data}`);
  const of = (id: string, number: number) =>
    diskIdOf(settingsOfProcess(config, { number, count: 2, firstId: NodeId(id), join: [] }));
  assert.equal(of("a", 1), of("a", 2));
  assert.notEqual(of("a", 1), of("b", 1));
  assert.equal(diskIdOf(config), undefined);
});

test("members start at once, new processes need a sponsor, and none founds a second cluster", async (context) => {
  const data = await temporaryDirectory(context);
  const places = new ProcessIdentities(configOf(`--data=${data}`), [1, 2, 3], log);
  const of = async (number: number, sponsor: number | null) => {
    const place = await places.of(
      number,
      sponsor === null ? null : { number: sponsor, isReader: false },
    );
    return place && [place.firstId, ...place.join];
  };
  assert.deepEqual([await of(1, null), await of(2, null)], [[null], null]);
  await makeMember(join(data, "processes/3"), "db.1.3");
  assert.deepEqual(await of(1, null), ["db.1", "127.0.0.1:7082"]);
  assert.deepEqual(await of(3, null), ["db.1", "127.0.0.1:7080"]);
  assert.deepEqual([await of(2, null), await of(2, 3)], [null, ["db.1", "127.0.0.1:7082"]]);
  await makeMember(data, "db.1");
  assert.deepEqual(await of(1, null), [null]);
});

test("a certificate decides which processes start, and gives process 1 its id", async (context) => {
  const { folder } = await newCertificates(context, ["n7"], 3);
  const config = configOf(`--data=${folder}/data --tls-dir=${folder}/n7`);
  assert.equal(await certifiedId(config, log), "n7");
  const uncertified = async () =>
    (await new ProcessIdentities(config, [1, 3, 5], log).check())?.numbers;
  assert.deepEqual(await uncertified(), [5]);
  const renewal = { out: folder, nodes: ["n7"], names: [], cluster: "test", days: 1 };
  await writeCertificates(renewal);
  assert.deepEqual(await uncertified(), [5], "a renewal keeps the count");
  await writeCertificates({ ...renewal, processes: 1 });
  assert.deepEqual(await uncertified(), [3, 5]);
  const long = configOf(`--data=${folder}/data --node-id=${"n".repeat(63)}`);
  await assert.rejects(new ProcessIdentities(long, [1, 2], log).check(), /too long/);
});

test("a directory that never joined does not run beyond --processes", async (context) => {
  const data = await temporaryDirectory(context);
  await makeMember(join(data, "processes/2"), "n1.2", null);
  await makeMember(join(data, "processes/3"), "n1.3");
  assert.deepEqual(processNumbers(configOf(`--data=${data}`)), [1, 3]);
  assert.deepEqual(processNumbers(configOf(`--data=${data} --processes=2`)), [1, 2, 3]);
});

test("a process receives the role of its sponsor and the addresses of members", async (context) => {
  const data = await temporaryDirectory(context);
  const config = configOf(`--data=${data} --initial-cluster=n1=[::1]:7080,n2=[::1]:6000`);
  const places = new ProcessIdentities(config, [1, 2, 3], log);
  const settingsOf = async (number: number) =>
    settingsOfProcess(
      config,
      (await places.of(number, { number: 1, isReader: true })) ?? assert.fail(),
    );
  await makeMember(join(data, "processes/3"), "n1.3");
  assert.deepEqual((await settingsOf(1)).join, ["127.0.0.1:7082", "[::1]:6000"]);
  await makeMember(data, "n1");
  assert.deepEqual(await places.newcomers(), [2]);
  assert.deepEqual([...(await settingsOf(1)).siblings], [["n1.3", "127.0.0.1:7082"]]);
  assert.deepEqual([...(await settingsOf(3)).siblings], [["n1", "127.0.0.1:7080"]]);
  assert.deepEqual([(await settingsOf(2)).role, (await settingsOf(3)).role], ["reader", null]);
  assert.equal(helloBeforeStart(await settingsOf(2), "i").machine, "n1");
});

test("the pause before a restart doubles to 30 s, and a steady run resets it", () => {
  const pauses = [0, 1000, 16_000, 30_000].map((lastMs) => restartPauseMs(lastMs, 500));
  assert.deepEqual(pauses, [1000, 2000, 30_000, 30_000]);
  assert.equal(restartPauseMs(30_000, 60_000), 1000);
});

test("a machine serves only when all its processes do", () => {
  const of = (...types: ("serving" | "waiting" | "working")[]) =>
    activityOfAll(new Map(types.map((type, at) => [at + 1, { type, text: type }])));
  assert.equal(of("serving", "serving").type, "serving");
  assert.equal(of("serving", "waiting").type, "waiting");
  assert.deepEqual(of("waiting", "serving", "working"), {
    type: "working",
    text: "1 of 3 serve; process 3: working",
  });
});
