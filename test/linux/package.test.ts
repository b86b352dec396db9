// Runs alone, because containers use processors that the runner cannot count.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, globSync, readFileSync, rmSync } from "node:fs";
import { basename, join } from "node:path";
import { createInterface } from "node:readline";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { collectProgram, packTree } from "../../scripts/release/debian.ts";
import { startBucket } from "../backup/drill.ts";
import { credentials, withoutSeaweed } from "../backup/seaweed.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { type Machine, Machines, whyNoMachines } from "./machines.ts";

const settings = "/etc/flotilla/flotilla.conf";
const [oldVersion, newVersion] = ["90.0.0", "90.1.0"];

/** The commands of docs/linux.md. */
class Page {
  /** The blocks that the test has not asked for. */
  readonly unused = new Set<string>();
  readonly #sections = new Map<string, readonly string[]>();
  readonly #s3Url: string;

  constructor(s3Url: string) {
    this.#s3Url = s3Url;
    for (const section of readFileSync(join(root, "docs/linux.md"), "utf8").split(/^## /m)) {
      const blocks = [...section.matchAll(/^```sh\n([^]*?)^```$/gm)].map(([, text = ""]) => text);
      this.#sections.set(section.split("\n", 1).join(), blocks);
      blocks.forEach((block) => this.unused.add(block));
    }
  }

  /** Returns a block of a section, with the values that a reader has to fill in. */
  block(heading: string, at = 0): string {
    const block = this.#sections.get(heading)?.[at] ?? assert.fail(`no block ${at} in ${heading}`);
    this.unused.delete(block);
    return block
      .replace("https://s3.example.com", this.#s3Url)
      .replace("YOUR_ID", credentials.accessKey)
      .replace("YOUR_SECRET", credentials.secretKey);
  }
}

/** Builds two releases of the package. */
async function buildPackages(out: string): Promise<readonly [string, string]> {
  const [tree, build] = [join(out, "tree"), { source: root, out, commit: "HEAD" }];
  await collectProgram(root, tree);
  const first = await packTree({ ...build, version: oldVersion }, tree, "none");
  return [first, await packTree({ ...build, version: newVersion }, tree, "none")];
}

/** Makes a package the only one in the home folder of a machine. */
function hand(machine: Machine, file: string): void {
  globSync(join(machine.home, "*.deb")).forEach((old) => rmSync(old));
  copyFileSync(file, join(machine.home, basename(file)));
}

function show(machine: Machine, property: string, unit = "flotilla"): Promise<string> {
  return machine.run(`systemctl show --value -p ${property} ${unit}`);
}

/** Waits until the output of a script matches. */
function until(machine: Machine, script: string, pattern: RegExp): Promise<string> {
  return eventually(`${pattern} from ${script} on ${machine.name}`, limits.settleMs, async () => {
    const output = await machine.run(script);
    return pattern.test(output) ? output : delay(500, null);
  });
}

function logged(machine: Machine, pattern: RegExp): Promise<string> {
  return until(machine, "sudo journalctl -u flotilla", pattern);
}

/** Starts writer.ts. */
function startWriter(context: TestContext, machine: Machine) {
  const script = "exec /usr/lib/flotilla/node /opt/repository/test/linux/writer.ts";
  const child = spawn("nsenter", machine.entering(script), { stdio: ["pipe", "pipe", "inherit"] });
  const [keys, closed] = [new Array<string>(), once(child, "close")];
  createInterface(child.stdout).on("line", (key) => keys.push(key));
  context.after(() => void child.stdin.end());
  return {
    keys,
    /** Waits for 20 more acknowledged writes. */
    async advances(): Promise<void> {
      const goal = keys.length + 20;
      await eventually("more writes", limits.settleMs, async () => {
        assert.equal(child.exitCode, null, "a write has failed");
        return keys.length >= goal || null;
      });
    },
    async stop(): Promise<void> {
      child.stdin.end();
      assert.deepEqual(await closed, [0, null]);
    },
  };
}

const skip = whyNoMachines() || withoutSeaweed;

test("docs/linux.md works as typed, under systemd", { skip }, async (context) => {
  const folder = await temporaryDirectory(context);
  const [bucket, [oldPackage, newPackage]] = await Promise.all([
    startBucket(context, folder),
    buildPackages(folder),
  ]);
  await using machines = await Machines.create();
  const all = await machines.boot(["own", "n1", "n2", "n3"]);
  const [own, n1, n2, n3] = all as [Machine, Machine, Machine, Machine];
  const page = new Page(await machines.relay(bucket.AWS_ENDPOINT_URL));
  const healthy = () => own.run(page.block("Upgrade"));
  const install = page.block("2. Install the package");
  const configure = page.block("4. Configure each node");
  const start = page.block("6. Start the nodes");

  /** Runs a subtest. The later ones build on it, so a failure ends the test. */
  async function step(name: string, work: () => Promise<unknown>): Promise<void> {
    let hasPassed = false;
    await context.test(name, async () => {
      await work();
      hasPassed = true;
    });
    assert.ok(hasPassed, "the remaining steps have not run");
  }

  await step("an installation starts nothing, and hides the settings", async () => {
    all.forEach((machine) => hand(machine, oldPackage));
    await Promise.all(all.map((machine) => machine.run(install)));
    assert.equal(await show(n1, "ActiveState"), "inactive");
    assert.equal(await show(n1, "UnitFileState"), "disabled");
    const modes = await n1.run("stat -c '%a %U %G' /etc/flotilla/*.conf");
    assert.equal(modes, "640 root flotilla\n640 root flotilla");
    assert.equal(await n1.run("sudo dpkg --verify flotilla"), "");
    assert.equal(
      await n1.run("systemd-analyze verify --man=no flotilla{,-follower}.service 2>&1"),
      "",
    );
  });

  await step("wrong settings fail a start, name their line, and cause no loop", async () => {
    await own.run(`echo FLOTILLA_BACKUP_TARGT=/mnt/disk/backups | sudo tee -a ${settings}`);
    for (const unit of ["flotilla", "flotilla-follower"]) {
      assert.notEqual((await own.attempt(`sudo systemctl start ${unit}`)).code, 0);
      // A unit that waits for its restart is `activating`.
      assert.equal(await show(own, "ActiveState", unit), "failed");
    }
    await logged(own, /flotilla\.conf:\d+: .*FLOTILLA_BACKUP_TARGET/);
    await own.run(`sudo sed -i s/TARGT/TARGET/ ${settings}`);
  });

  await step("a node serves when its start returns, and backs up to a mount", async () => {
    await own.run("sudo install -d -o flotilla /mnt/disk/backups");
    await own.run("sudo systemctl start flotilla");
    assert.match(await show(own, "StatusText"), /^serving at http:\/\/127\.0\.0\.1:8080/);
    assert.equal(await own.run("flotilla put greeting hello; flotilla get greeting"), "hello");
    const pid = await show(own, "MainPID");
    assert.match(await own.run(`sudo cat /proc/${pid}/maps`), /libjemalloc/);
    assert.match(await own.run(`cat /proc/${pid}/status`), /NoNewPrivs:\s1\nSeccomp:\s2/);
    await until(own, "sudo find /mnt/disk/backups", /manifest\.json/);
  });

  await step("an installation fails if the node cannot start, and can be repeated", async () => {
    await own.run(`echo FLOTILLA_WRONG=1 | sudo tee -a ${settings}`);
    assert.notEqual((await own.attempt("sudo dpkg --install flotilla_*.deb")).code, 0);
    await own.run(`sudo sed -i /FLOTILLA_WRONG/d ${settings}; sudo dpkg --configure -a`);
    assert.equal(await own.run("flotilla get greeting"), "hello");
  });

  await step("data and keys outlive a removal and a purge", async () => {
    await own.run("sudo install -m 640 -g flotilla /dev/null /etc/flotilla/tls.key");
    await own.run("sudo systemctl enable flotilla; sudo apt remove flotilla");
    assert.equal((await own.attempt("pgrep -u flotilla")).code, 1);
    await own.run(page.block("Remove"));
    assert.equal(
      await own.run("stat -c '%n %G' /etc/flotilla/*"),
      "/etc/flotilla/tls.key flotilla",
    );
    await own.run(install);
    assert.equal(await show(own, "UnitFileState"), "disabled");
    assert.equal(await own.run("sudo systemctl start flotilla; flotilla get greeting"), "hello");
    await own.run("sudo systemctl stop flotilla; sudo rm -r /var/lib/flotilla");
  });

  await step("the first of three nodes says which it waits for", async () => {
    await own.run(page.block("3. Create the secrets"));
    for (const node of [n1, n2, n3]) {
      const copy = ["-a", join(own.home, "certs", node.name), node.home];
      await runWell("cp", copy, { timeoutMs: limits.stepMs });
      await node.run(configure + page.block("5. Turn on backups"));
    }
    assert.match(await n1.run(start), /Status: "waiting for n2, n3/);
    await Promise.all([n2, n3].map((node) => node.run(start)));
    await own.run(page.block("7. Create your administrator"));
    await until(n1, "systemctl status flotilla", /Status: "serving at https:/);
  });

  const writer = startWriter(context, own);

  /** Runs a step between writes, after which the cluster must become healthy. */
  const underLoad = (name: string, work: () => Promise<unknown>) =>
    step(name, async () => {
      await writer.advances();
      await work();
      await healthy();
      await writer.advances();
    });

  await underLoad("systemd restarts a killed node", async () => {
    await n1.run(`sudo kill -9 ${await show(n1, "MainPID")}`);
    await until(n1, "systemctl show -p NRestarts -p SubState flotilla", /=1\nSubState=running/);
  });

  await underLoad("a reload and logrotate keep the process", async () => {
    const pid = await show(n2, "MainPID");
    await n2.run(`echo FLOTILLA_LOG_FORMAT=json | sudo tee -a ${settings}`);
    await n2.run(page.block("Logs and changes"));
    await logged(n2, /\{.*reloaded the settings/);
    const refused = "flotilla get key --endpoints n2:8080 --ca certs/ca.crt --token wrong";
    const audit = "sudo cat /var/log/flotilla/audit.log";
    await own.attempt(refused);
    await until(n2, audit, /unauthenticated/);
    await n2.run("sudo logrotate --force /etc/logrotate.d/flotilla");
    await until(n2, audit, /^$/);
    await own.attempt(refused);
    await until(n2, audit, /unauthenticated/);
    assert.equal(await show(n2, "MainPID"), pid);
  });

  await underLoad("a node moves to a new disk", async () => {
    await n3.run(page.block("A new disk"));
    await logged(n3, /starting.*\/mnt\/disk\/flotilla/);
    const pid = await show(n3, "MainPID");
    assert.notEqual((await n3.attempt(page.block("A new disk"))).code, 0, "no second copy");
    assert.equal(await show(n3, "MainPID"), pid);
    const old = "flotilla start --node-id n3 --data /var/lib/flotilla --http-port 0 --peer-port 0";
    assert.equal((await n3.attempt(`sudo -u flotilla timeout 30 ${old}`)).code, 1);
  });

  await underLoad("a node stops in order at a reboot, and returns", async () => {
    const before = n3.init();
    await n3.attempt("sudo systemctl reboot");
    await n3.booted(before);
    assert.equal(await show(n3, "ActiveState"), "active");
    assert.match(
      await n3.run("sudo journalctl -u flotilla -b -1 -n 4"),
      /Deactivated successfully/,
    );
  });

  await underLoad("a node fills an empty disk", async () => {
    await n3.run("sudo systemctl stop flotilla; sudo rm -r /mnt/disk/flotilla");
    // This command is a step of docs/nodes.md.
    await n3.run("sudo install -d -m 700 -o flotilla -g flotilla /mnt/disk/flotilla");
    await n3.run("sudo systemctl start flotilla");
  });

  await underLoad("an upgrade restarts the running units, and keeps the settings", async () => {
    for (const node of [n1, n2, n3]) {
      const before = await node.run(`sudo cat ${settings}`);
      hand(node, newPackage);
      await healthy();
      const output = await node.run(page.block("Upgrade", 1));
      assert.match(output, /Stopping flotilla.service[^]*Unpacking[^]*Starting flotilla.service/);
      await logged(node, new RegExp(`flotilla\\[${await show(node, "MainPID")}\\].*${newVersion}`));
      assert.equal(await show(node, "ActiveState", "flotilla-follower"), "inactive");
      assert.equal(await node.run(`sudo cat ${settings}`), before);
      await writer.advances();
    }
  });

  await underLoad("an installation waits while another node is away", async () => {
    await n2.run("sudo systemctl stop flotilla");
    const pid = await show(n1, "MainPID");
    const installed = n1.run("sudo dpkg --install flotilla_*.deb >installation.log");
    await until(n1, "cat installation.log || true", /until the cluster can spare this machine/);
    await writer.advances();
    assert.equal(await show(n1, "MainPID"), pid);
    await n2.run("sudo systemctl start flotilla");
    await installed;
    assert.notEqual(await show(n1, "MainPID"), pid);
  });

  const assertKept = async (options: string): Promise<void> => {
    const found = new Set((await own.run(`flotilla ls written/ ${options}`)).split("\n"));
    assert.deepEqual(
      writer.keys.filter((key) => !found.has(key)),
      [],
    );
  };

  await step("no acknowledged write is lost", async () => {
    await writer.stop();
    context.diagnostic(`${writer.keys.length} acknowledged writes`);
    await assertKept("");
  });

  await step("the follower keeps a standby through an upgrade, until its promotion", async () => {
    const stoppedAt = Date.now();
    const alone = configure.replace(/n1=n1.*/, "own=own:7080");
    await own.run("flotilla certs --out certs --nodes own; cp -r certs/own .");
    await own.run(`cp certs/{administrator,backup.key} own\n${alone}${start}`);
    await own.run(`cp certs/administrator follower.token\n${page.block("A standby")}`);
    hand(own, newPackage);
    assert.match(await own.run(page.block("Upgrade", 1)), /Starting flotilla-follower/);
    await own.run("sudo systemctl reload flotilla-follower");
    assert.equal(await show(own, "ActiveState", "flotilla-follower"), "active");
    await eventually("a backup of the last write", limits.settleMs, async () => {
      const [, seconds] =
        /any moment up to ([\d.]+) s ago/.exec(await own.run("flotilla status")) ?? [];
      return Date.now() - 1000 * (Number(seconds) + 1) > stoppedAt || delay(1000, null);
    });
    const standby = "--endpoints own:8080 --context production";
    const variables = "export $(sudo grep -E '^(AWS|FLOTILLA_BACKUP)' /etc/flotilla/follower.conf)";
    const promote = "flotilla promote --key-file certs/backup.key --keep-tokens --close-source";
    await own.run(`${variables}; ${promote} --token @certs/administrator ${standby}`);
    await assertKept(standby);
    await until(own, "systemctl show -p ActiveState flotilla-follower", /=(inactive|failed)/);
  });

  assert.deepEqual([...page.unused], [], "the test has run every block of the page");
});
