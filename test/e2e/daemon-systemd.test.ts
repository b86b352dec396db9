import assert from "node:assert/strict";
import { once } from "node:events";
import { chmod, chown, mkdir, readdir, rename, symlink, writeFile } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { describe, test } from "node:test";
import { defaultConfig } from "../../server/base/config/config.ts";
import type { Log } from "../../server/base/runtime/log.ts";
import { isUnmounted } from "../../server/node/process/mounts.ts";
import { checkOwner } from "../../server/node/process/start-failures.ts";
import { isReady } from "../support/cluster-view.ts";
import { freePorts } from "../support/cluster.ts";
import { type Machine, newMachine, startDaemon, startNode } from "../support/daemon.ts";

const managed = { isManaged: true };

describe("a node under a service manager", () => {
  test("is ready when it serves, and announces its stop", async (context) => {
    const node = await startNode(await newMachine(context), [], managed);
    const messages = await node.notifies(/READY=1/);
    assert.ok(await isReady(node.url));
    assert.match(messages, /^EXTEND_TIMEOUT_USEC=\d+ STATUS=/);
    assert.ok(messages.endsWith(`READY=1 STATUS=serving at ${node.url}\n`), messages);
    node.child.kill("SIGTERM");
    assert.equal(await node.ended, 0);
    assert.match(await node.messages(), /\nSTOPPING=1 .*\n$/);
  });

  test("names the nodes that it waits for, and keeps its status current", async (context) => {
    const machine = await newMachine(context);
    const port = await freePorts(2);
    const founders = `--initial-cluster=n1=127.0.0.1:${port},n2=127.0.0.1:${port + 1}`;
    const start = (at: number) =>
      startNode(machine, [founders, `--node-id=n${at + 1}`, `--peer-port=${port + at}`], managed);
    const first = await start(0);
    await first.notifies(/READY=1 STATUS=waiting for n2 to found the cluster\n$/);
    await first.says(/does not serve +state=waiting for n2/);
    const second = await start(1);
    await first.notifies(/\nSTATUS=serving at [^;]+\n$/);
    second.child.kill("SIGKILL");
    await first.notifies(/\nSTATUS=waiting for n2: no shard has a leader\n$/);
    first.child.kill("SIGKILL");
    await first.ended;
    await (await start(0)).notifies(/READY=1 STATUS=waiting for n2: no shard has a leader\n$/);
  });

  test("does not hold up the boot while nobody answers at --join", async (context) => {
    const address = `127.0.0.1:${await freePorts(1)}`;
    const node = await startNode(await newMachine(context), [`--join=${address}`], managed);
    await node.notifies(new RegExp(`READY=1 STATUS=waiting for ${address} to admit this node`));
  });

  test("serves without systemd-notify", async (context) => {
    const machine = await newMachine(context);
    const node = await startNode(machine, [], { ...managed, env: { PATH: machine.folder } });
    await node.says(/the service manager cannot be notified.*ENOENT/);
    await node.ready();
  });

  test("exits with 2 only if a restart cannot help", async (context) => {
    const machine = await newMachine(context);
    const owner = await startNode(machine, ["--data=owned"]);
    await owner.ready();
    await symlink("gone/data", join(machine.folder, "link"));
    const listener = createServer().listen(0, "127.0.0.1");
    context.after(() => listener.close());
    await once(listener, "listening");
    const cases: readonly (readonly [flags: string, code: number, said: RegExp])[] = [
      ["--tls-dir=absent", 2, /certificate in absent/],
      ["--tls-dir=absent --node-id=n1", 2, /certificate in absent/],
      ["--bootstrap-token-file=absent", 2, /first administrator/],
      ["--cluster-secret-file=absent", 2, /cluster secret/],
      ["--backup-target=backups --backup-key-file=absent", 2, /--backup-key-file .*key file/],
      ["--audit-log=absent/audit.log", 2, /--audit-log .*absent\/audit.log/],
      ["--data=link", 1, /link is a link to gone\/data, which does not exist/],
      ["--data=owned --node-id=n2", 2, /belongs to node n1/],
      ["--data=owned", 1, /another process uses/],
      [`--http-port=${(listener.address() as AddressInfo).port}`, 1, /--http-port .*EADDRINUSE/],
    ];
    for (const [flags, code, said] of cases) {
      const node = await startNode(machine, flags.split(" "), managed);
      assert.equal(await node.ended, code, node.output());
      assert.match(node.output(), said);
    }
    assert.equal(await (await startNode(machine, ["--tls-dir=absent"])).ended, 1);
  });

  test("tells a directory without permission from a late mount", async (context) => {
    const machine = await newMachine(context);
    await mkdir(join(machine.folder, "closed"));
    await chmod(join(machine.folder, "closed"), 0o555);
    const user = process.getuid?.() === 0 ? { uid: 65_534, gid: 65_534 } : {};
    const env = { TMPDIR: machine.folder };
    for (const [data, code] of Object.entries({ closed: 2, "closed/data": 1 })) {
      const node = await startNode(machine, [`--data=${data}`], { ...managed, ...user, env });
      assert.equal(await node.ended, code, node.output());
      const isOfRoot = "uid" in user && data === "closed";
      const said = isOfRoot
        ? /closed belongs to root.*chown -R 65534:65534/
        : /may not write there/;
      assert.match(node.output(), said);
    }
  });

  test("keeps root out of the data directory of another user", async (context) => {
    if (process.getuid?.() !== 0) {
      return context.skip("needs root");
    }
    const { folder } = await newMachine(context);
    await chown(folder, 65_534, 65_534);
    const warnings: string[] = [];
    const log = { warn: (_: object, text: string) => void warnings.push(text) } as Log;
    assert.throws(() => checkOwner(defaultConfig({ data: folder, config: "a" }), log), /sudo -u/);
    checkOwner(defaultConfig({ data: folder }), log);
    checkOwner(defaultConfig({ data: join(folder, "new"), config: "a" }), log);
    assert.match(warnings.join("\n"), /^.*sudo -u \S+$/);
  });

  test("knows the file systems of fstab that are not mounted", async (context) => {
    const { folder } = await newMachine(context);
    const planned = join(folder, "fstab");
    const mounted = join(folder, "mounts");
    await writeFile(planned, "# a /old\na / ext4\nb\t/data/ xfs\nc /my\\040disk xfs\nd /var xfs\n");
    await writeFile(mounted, "1 0 8:1 / / rw - ext4 a rw\n2 1 8:2 / /var rw - xfs d rw\n");
    const paths = ["/data", "/data/n1", "/my disk/n1", "/database", "/old/n1", "/var/lib"];
    const late = paths.filter((path) => isUnmounted(path, planned, mounted));
    assert.deepEqual(late, paths.slice(0, 3));
  });

  test("does not take a folder that is bound onto itself for its disk", async (context) => {
    const { folder } = await newMachine(context);
    const planned = join(folder, "fstab");
    const mounted = join(folder, "mounts");
    const disk = "LABEL=a /d/e ext4 nofail";
    const root = "1 0 8:1 /@ / ro - btrfs a subvol=/@";
    const bound = "2 1 8:1 /@/d/e /d/e rw shared:1 - btrfs a rw,subvol=/@";
    const real = "2 1 8:2 / /d/e rw - ext4 b rw";
    const outer = "2 1 8:2 / /d rw - ext4 b rw";
    for (const [line, mounts, isLate] of [
      [disk, [bound], true],
      [disk, [bound, bound.replace("2 1", "3 2")], true],
      [disk, [outer, "3 2 8:2 /e /d/e rw - ext4 b rw"], true],
      [disk, [real, real.replace("2 1", "3 2")], false],
      [disk, [bound, real.replace("2 1", "3 2")], false],
      ["/d/e /d/e none bind,noexec", [bound], false],
      ["/other /d/e none bind", [bound], true],
      ["/other /d/e none bind", [bound.replace("/@/d/e", "/@/other")], false],
      ["a /d/e btrfs subvol=@/d/e", [`${bound}/d/e`], false],
    ] as const) {
      await writeFile(planned, line);
      await writeFile(mounted, [root, ...mounts].join("\n"));
      assert.equal(isUnmounted("/d/e/n1", planned, mounted), isLate, `${line}: ${mounts.join()}`);
    }
  });

  test("creates no directory in the place of a disk that is not mounted", async (context) => {
    const machine = await newMachine(context);
    const at = (name: string) => join(machine.folder, name);
    await mkdir(at("disk"));
    await symlink("disk", at("link"));
    await writeFile(
      at("fstab.mjs"),
      `import fs from "node:fs";
      import { syncBuiltinESMExports } from "node:module";
      const read = fs.readFileSync;
      fs.readFileSync = (path, ...rest) =>
        path === "/etc/fstab" ? "a ${at("disk")} xfs" : read(path, ...rest);
      syncBuiltinESMExports();`,
    );
    const options = { ...managed, env: { NODE_OPTIONS: `--import=${at("fstab.mjs")}` } };
    const node = await startNode(machine, ["--data=link/n1"], options);
    await node.says(/link\/n1 is on a file system of \/etc\/fstab that is not mounted/);
    assert.equal(await node.ended, 1);
    assert.deepEqual(await readdir(at("disk")), []);
    const other = await startNode(machine, ["--data=n1", "--backup-target=disk/backups"], options);
    await other.says(/no cluster is founded.*backups is on a file system of \/etc\/fstab/);
    assert.equal(await other.ended, 1);
    assert.deepEqual(await readdir(at("disk")), []);
  });
});

function command(machine: Machine, words: string, options = {}) {
  return startDaemon(machine, ["client/cli/flotilla.mjs", ...words.split(" ")], options);
}

describe("a follower", () => {
  test("survives signals and closed outputs, and reports its state", async (context) => {
    const machine = await newMachine(context);
    const target = join(machine.folder, "target");
    const backups = ["--backup-continuous", "--backup-segment-interval=200ms"];
    const standby = await startNode(machine, ["--data=b"]);
    await standby.ready();
    const words = `restore ${target} --follow --endpoints=${standby.url}`;
    const first = await command(machine, words, managed);
    await first.notifies(/STATUS=Waiting: \S+ has no complete backup/);
    const source = await startNode(machine, ["--data=a", `--backup-target=${target}`, ...backups]);
    await first.notifies(/READY=1[^]*STATUS=following \S+target\n$/);
    for (const signal of ["SIGHUP", "SIGUSR1", "SIGUSR2"] as const) {
      first.child.kill(signal);
      await first.says(new RegExp(signal));
    }
    assert.doesNotMatch(first.output(), /Debugger/);
    [first.child.stdout, first.child.stderr].forEach((stream) => stream?.destroy());
    first.child.kill("SIGHUP");
    source.child.kill("SIGSTOP");
    await rename(target, `${target}-away`);
    await first.notifies(/STATUS=(Waiting|Trying again).*\n$/);
    await rename(`${target}-away`, target);
    source.child.kill("SIGCONT");
    await first.notifies(/STATUS=following \S+\n$/);

    // Two services must not take the standby from each other for ever.
    const second = await command(machine, words, managed);
    await first.notifies(/STATUS=Waiting while another replicator.*\n$/);
    await second.notifies(/READY=1/);
    second.child.kill("SIGTERM");
    assert.equal(await second.ended, "SIGTERM");
    assert.match(await second.messages(), /\nSTOPPING=1 /);
  });

  test("exits with 2 only under a service manager, if a restart cannot help", async (context) => {
    const machine = await newMachine(context);
    const standby = await startNode(machine);
    await standby.ready();
    const words = `restore target --follow --timeout=5s --endpoints=${standby.url}`;
    const nobody = `restore target --follow --timeout=1s --endpoints=127.0.0.1:${await freePorts(1)}`;
    const cases = [
      [`${words} --token=@absent`, 2],
      [`${words} --key-file=absent`, 2],
      ["restore target --follow --endpoints=127.0.0.1:99999", 2],
      [nobody, 5],
    ] as const;
    for (const [line, code] of cases) {
      const follower = await command(machine, line, managed);
      assert.equal(await follower.ended, code, follower.output());
    }
    assert.equal(await (await command(machine, `${words} --key-file=absent`)).ended, 1);
    assert.equal(await (await command(machine, words)).ended, 3);
    await mkdir(join(machine.folder, "target"), { mode: 0 });
    const user = process.getuid?.() === 0 ? { uid: 65_534, gid: 65_534 } : {};
    const env = { TMPDIR: machine.folder };
    const denied = await command(machine, words, { ...managed, ...user, env });
    assert.equal(await denied.ended, 2, denied.output());
    assert.match(denied.output(), /target cannot be read: permission denied/);
  });
});
