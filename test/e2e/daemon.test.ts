import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync } from "node:fs";
import {
  chmod,
  mkdir,
  open,
  readdir,
  readFile,
  rename,
  rm,
  stat,
  writeFile,
} from "node:fs/promises";
import { join } from "node:path";
import { describe, test } from "node:test";
import { newCertificates } from "../support/certificates.ts";
import { freePorts } from "../support/cluster.ts";
import { newMachine, startDaemon, startNode } from "../support/daemon.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { onSmallDisk, whyNoSmallDisk } from "../support/small-disk.ts";

const audited = ["--audit-log=-", "--audit-data"];

async function put(url: string, key = "key"): Promise<void> {
  const signal = AbortSignal.timeout(limits.stepMs);
  const answer = await fetch(`${url}/v1/kv/${key}`, { method: "PUT", body: "value", signal });
  assert.ok(answer.ok, await answer.text());
}

async function lostLines(url: string, log: "node" | "audit"): Promise<number> {
  const metrics = await (await fetch(`${url}/metrics`)).text();
  return Number(new RegExp(`log_lost_lines_total{log="${log}"} (\\d+)`).exec(metrics)?.[1]);
}

async function modeOf(...path: string[]): Promise<number> {
  return (await stat(join(...path))).mode & 0o777;
}

describe("signals", () => {
  test("SIGHUP creates a rotated audit file, and other signals do no harm", async (context) => {
    const machine = await newMachine(context);
    const audit = join(machine.folder, "audit.log");
    const node = await startNode(machine, [`--audit-log=${audit}`, "--audit-data"]);
    await node.ready();
    await rename(audit, `${audit}.1`);
    for (const signal of ["SIGPIPE", "SIGUSR1", "SIGUSR2", "SIGHUP"] as const) {
      node.child.kill(signal);
    }
    await Promise.all([/SIGUSR1/, /SIGUSR2/, /reloaded the settings/].map(node.says));
    await eventually("a new audit file", limits.stepMs, async () => existsSync(audit) || null);
    await put(node.url);
    node.child.kill("SIGTERM");
    node.child.kill("SIGINT");
    assert.equal(await node.ended, 0);
    assert.match(node.output(), /already stopping[^]*node stopped/);
    assert.doesNotMatch(node.output(), /Debugger|need a restart/);
    assert.match(await readFile(audit, "utf8"), /"operation":"put"/);
  });

  test("SIGHUP applies a settings file, unless it is wrong", async (context) => {
    const machine = await newMachine(context);
    const file = join(machine.folder, "flotilla.conf");
    await writeFile(file, "AWS_SECRET_ACCESS_KEY=first-secret\nAWS_REGION=here\n");
    const secret = join(machine.folder, "secret");
    await writeFile(secret, "a".repeat(64));
    const files = ["--cluster-secret-file=secret", "--backup-target=b", "--backup-key-file=secret"];
    const node = await startNode(machine, [`--config=${file}`, ...files], { isManaged: true });
    const reload = async (...lines: string[]): Promise<void> => {
      await writeFile(file, ["AWS_REGION=here", "FLOTILLA_LOG_REQUESTS=true", ...lines].join("\n"));
      node.child.kill("SIGHUP");
    };
    await node.ready();
    await reload("FLOTILLA_LOG_LEVL=debug");
    await node.says(/the settings are wrong.*flotilla.conf:3/);
    await put(node.url);
    await reload("FLOTILLA_LOG_FORMAT=json", "FLOTILLA_ZONE=b", "AWS_SECRET_ACCESS_KEY=new-secret");
    await node.says(/"settings":\["--zone","AWS_SECRET_ACCESS_KEY"\],"msg":".*need a restart/);
    assert.doesNotMatch(node.output(), /request answered|(first|new)-secret/);
    await put(node.url);
    await node.says(/"msg":"request answered"/);
    await reload("FLOTILLA_LOG_LEVEL=error");
    await node.says(/reloaded the settings +changed=\["--log-level"/);
    await rm(secret);
    await reload("FLOTILLA_BOOTSTRAP_TOKEN_FILE=a", "FLOTILLA_AUDIT_LOG=a/b", "FLOTILLA_TLS_DIR=a");
    await node.says(
      /would fail.*--tls-dir.*--cluster-secret.*--bootstrap.*--backup-key.*--audit-log/,
    );
    await node.notifies(/STATUS=serving at \S+ the next start would fail: .*\n$/);
    await writeFile(secret, "b".repeat(64));
    await reload("FLOTILLA_LOG_LEVEL=error");
    await node.says(/need a restart.*the content of --backup-key-file/);
    await node.notifies(/needs a restart for the content of --cluster-secret-file.*\n$/);
    node.child.kill("SIGTERM");
    assert.equal(await node.ended, 0);
    assert.doesNotMatch(node.output(), /node stopped/);
  });

  test("SIGHUP during the start reloads certificates, and keeps a good one", async (context) => {
    const [machine, certificates] = [await newMachine(context), await newCertificates(context)];
    const [folder, port] = [join(certificates.folder, "n1"), await freePorts(2)];
    const founders = `--initial-cluster=n1=127.0.0.1:${port},n2=127.0.0.1:${port + 1}`;
    const node = await startNode(machine, [founders, `--peer-port=${port}`, `--tls-dir=${folder}`]);
    await node.says(/: starting/);
    node.child.kill("SIGHUP");
    await node.says(/reloading[^]*waiting for the other nodes/);
    await certificates.renew();
    node.child.kill("SIGHUP");
    await node.says(/waiting for the other nodes[^]*reloaded the certificate/);
    await writeFile(join(folder, "tls.key"), "broken");
    await node.says(/the old one stays in use/);
    node.child.kill("SIGHUP");
    await node.says(/the old one stays in use[^]*the old one stays in use/);
  });

  for (const signal of ["SIGHUP", "SIGKILL"] as const) {
    test(`a local cluster leaves no node behind after ${signal}`, async (context) => {
      const [machine, port] = [await newMachine(context), await freePorts(2)];
      const flags = ["--nodes=1", "--data=data", `--base-port=${port}`];
      const words = ["scripts/start.mjs", ...flags, `--peer-base-port=${port + 1}`];
      const cluster = await startDaemon(machine, words);
      const pid = Number(/pid (\d+)/.exec(await cluster.says(/More:/))?.[1]);
      const answers = () => fetch(`http://127.0.0.1:${port}/livez`).then(Boolean, () => false);
      machine.cleanUps.push(async () => (await answers()) && process.kill(pid, "SIGKILL"));
      cluster.child.stdout?.destroy();
      cluster.child.kill(signal);
      assert.equal(await cluster.ended, signal === "SIGHUP" ? 0 : signal);
      await eventually("the node ends", limits.settleMs, async () => !(await answers()) || null);
    });
  }
});

describe("outputs", () => {
  test("a node serves when its outputs are closed, and reports the loss", async (context) => {
    const node = await startNode(await newMachine(context), audited);
    await node.ready();
    assert.equal(await lostLines(node.url, "audit"), 0);
    for (const stream of [node.child.stdout, node.child.stderr]) {
      await once(stream?.destroy() ?? assert.fail(), "close");
    }
    await put(node.url);
    await put(node.url);
    assert.equal(await lostLines(node.url, "audit"), 2);
    assert.ok((await lostLines(node.url, "node")) > 0);
    await eventually("health shows the loss", limits.stepMs, async () => {
      const health = await (await fetch(`${node.url}/v1/health`)).text();
      return health.includes('"audit_lines_lost"') || null;
    });
    node.child.kill("SIGTERM");
    assert.equal(await node.ended, 0);
  });

  test("a reader that pauses loses only whole lines, and learns how many", async (context) => {
    // The output of a child is a socket, which this path cannot open.
    const flags = ["--audit-log=/dev/stdout", "--audit-data", "--log-format=json"];
    const node = await startNode(await newMachine(context), flags);
    await node.ready();
    node.child.stdout?.pause();
    const key = "k".repeat(1000);
    const operations = Array.from({ length: 20 }, (_, at) => ({
      op: "get",
      key: `{a}${key}${at}`,
    }));
    const request = { method: "POST", body: JSON.stringify({ operations }) };
    let sent = 0;
    for (; sent % 50 !== 0 || (await lostLines(node.url, "audit")) === 0; sent++) {
      assert.ok(sent < 500, "more than 10 MB wait for the reader");
      const answer = await fetch(`${node.url}/v1/batch`, request);
      assert.ok(answer.ok, await answer.text());
    }
    const lost = await lostLines(node.url, "audit");
    node.child.stdout?.resume();
    const lines = (await node.says(/"lost_lines":\d+}\n/)).trimEnd().split("\n");
    const records = lines.map((line) => JSON.parse(line) as Record<string, unknown>);
    assert.equal(records.filter((record) => "operation" in record).length, sent - lost);
    assert.equal(records.find((record) => "lost_lines" in record)?.["lost_lines"], lost);
    assert.match(node.output(), new RegExp(`"lines":${lost},.*lines of the audit log were lost`));
  });

  test("a node starts and serves while the disk of its logs is full", async (context) => {
    const obstacle = await whyNoSmallDisk();
    if (obstacle !== null) {
      return context.skip(obstacle);
    }
    const machine = await newMachine(context);
    const disk = join(machine.folder, "logs");
    const [log, audit] = [join(disk, "node.log"), join(disk, "audit.log")];
    await mkdir(disk);
    await onSmallDisk.prepare(disk);
    machine.cleanUps.push(() => onSmallDisk.cleanUp(disk));
    // The last block of each file has room for a part of a line.
    await Promise.all([log, audit].map((path) => writeFile(path, `${"x".repeat(4085)}\n`)));
    await assert.rejects(writeFile(join(disk, "filler"), Buffer.alloc(65 << 20)), /ENOSPC/);
    await using file = await open(log, "a");
    const flags = [`--audit-log=${audit}`, "--audit-data", "--log-requests"];
    const node = await startNode(machine, flags, { stdio: ["ignore", file.fd, file.fd] });
    await node.ready();
    await put(node.url, "lost");
    const isCounted = async () => (await lostLines(node.url, "audit")) === 1 || null;
    await eventually("the loss is counted", limits.stepMs, isCounted);
    await rm(join(disk, "filler"));
    await put(node.url, "kept");
    node.child.kill("SIGTERM");
    assert.equal(await node.ended, 0);
    assert.match(await readFile(log, "utf8"), /lines of this log were lost +lines=\d+ .*ENOSPC/);
    assert.match(
      await readFile(audit, "utf8"),
      /\n{"time":"[^"]+","user".*"kept".*\n.*"lost_lines":1}/,
    );
  });
});

describe("the start", () => {
  test("names the directory and the target first, and hides new files", async (context) => {
    const machine = await newMachine(context);
    const { folder } = machine;
    await mkdir(join(folder, "existing"));
    await mkdir(join(folder, "volume"));
    await chmod(join(folder, "existing"), 0o755);
    await chmod(join(folder, "volume"), 0o2775);
    const mask = process.umask(0o002);
    context.after(() => process.umask(mask));
    const expected = { new: 0o700, existing: 0o755, "volume/data": 0o770 };
    for (const [data, mode] of Object.entries(expected)) {
      const own = data === "new" ? ["--backup-target=backups", "--audit-log=audit.log"] : [];
      const node = await startNode(machine, [`--data=${data}`, ...own]);
      await node.ready();
      node.child.kill("SIGTERM");
      await node.ended;
      const backups = data === "new" ? join(folder, "backups") : "none";
      const [first = ""] = node.output().split("\n");
      assert.ok(first.endsWith(`data=${join(folder, data)}  backups=${backups}`), first);
      assert.equal(await modeOf(folder, data), mode, data);
      for (const name of await readdir(join(folder, data), { recursive: true })) {
        assert.equal((await modeOf(folder, data, name)) & 0o047, 0o040, name);
      }
    }
    assert.equal(await modeOf(folder, "audit.log"), 0o600);
  });
});
