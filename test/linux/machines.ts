// Machines with a real systemd: containers of systemd-nspawn, on a network without a way out.
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { existsSync, globSync, readFileSync } from "node:fs";
import { mkdir, mkdtemp, rename, rm, symlink, writeFile } from "node:fs/promises";
import { connect, type Server } from "node:net";
import { homedir, tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import { pipeline } from "node:stream";
import { setTimeout as delay } from "node:timers/promises";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { type Ended, run, runWell } from "../support/run.ts";
import { root } from "../tiers.ts";

const debian = [
  "--variant=minbase",
  "--include=systemd,systemd-sysv,dbus,libatomic1,libjemalloc2,sudo,openssl,procps,logrotate",
  "bookworm",
];

/** Units that could reach the host's kernel or devices, and timers that could disturb a test. */
const masked = [
  ...["systemd-sysctl", "systemd-modules-load", "systemd-binfmt", "systemd-pstore", "modprobe@"],
  ...["systemd-udevd", "getty@", "console-getty", "systemd-logind", "logrotate", "apt-daily"],
];

/** The address of the test itself. The machines have the addresses after it. */
const hubAddress = "10.0.0.1";
const path = "/usr/sbin:/usr/bin:/sbin:/bin";

const host = (program: string, ...args: string[]): Promise<string> =>
  runWell(program, args, { timeoutMs: 3 * limits.jobMs });

/** Returns the reason why no machine can boot here, or false. */
export function whyNoMachines(): string | false {
  const missing = ["systemd-nspawn", "debootstrap", "dpkg-deb", "ip"].find(
    (program) => spawnSync(program, ["--version"]).error !== undefined,
  );
  if (missing !== undefined) {
    return `needs ${missing}`;
  }
  const mayIsolate = spawnSync("unshare", ["--net", "--mount", "true"]).status === 0;
  return !mayIsolate && "needs root, with the right to create namespaces";
}

/** A container that has booted Debian. Its user `admin` may use sudo. */
export class Machine {
  readonly name: string;
  readonly #cgroup: string;
  readonly #folder: string;

  constructor(name: string, cgroup: string, folder: string) {
    this.name = name;
    this.#cgroup = cgroup;
    this.#folder = folder;
  }

  /** The host's path of the home folder of `admin`. Its files belong to user 1000. */
  get home(): string {
    return join(this.#folder, "home");
  }

  /** Returns the host's id of the machine's systemd, or null while none runs. */
  init(): string | null {
    const lists = globSync(`${this.#cgroup}/*/payload/init.scope/cgroup.procs`);
    return lists.map((list) => readFileSync(list, "utf8").split("\n")[0]).find(Boolean) ?? null;
  }

  /** Returns the arguments with which nsenter runs a script as `admin`, until a command fails. */
  entering(script: string): string[] {
    const user = ["setpriv", "--reuid=1000", "--regid=1000", "--init-groups"];
    const env = ["env", "-i", "-C", "/opt/admin", `PATH=${path}`, "HOME=/opt/admin"];
    const shell = ["bash", "-e", "-o", "pipefail", "-c", script];
    return [`--target=${this.init()}`, "--all", "--root", ...user, ...env, ...shell];
  }

  /** Runs a script, and resolves also if it fails. */
  attempt(script: string): Promise<Ended> {
    return run("nsenter", this.entering(script), { timeoutMs: limits.jobMs });
  }

  /** Runs a script and resolves to its output. Rejects with the end of the journal if it fails. */
  async run(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.attempt(script);
    if (code !== 0) {
      const journal = (await this.attempt("sudo journalctl -n 30 -u 'flotilla*'")).stdout;
      throw new Error(`${this.name}: ${script}\nended with ${code}:\n${stdout}${stderr}${journal}`);
    }
    return stdout.trim();
  }

  /** Waits until a systemd other than `before` has started all its units. */
  async booted(before: string | null = null): Promise<void> {
    await eventually(`the boot of ${this.name}`, limits.jobMs, async () => {
      if ([before, null].includes(this.init())) {
        return null;
      }
      await delay(300);
      // The state of the whole system has been seen at `starting` with no job left.
      const { stdout } = await this.attempt(
        "systemctl is-active multi-user.target || systemctl list-jobs",
      );
      if (!stdout.startsWith("active")) {
        throw new Error(stdout);
      }
      return true;
    });
  }
}

/** A network of machines. They end when it is disposed of, or when this process ends. */
export class Machines {
  readonly #children: ChildProcess[] = [];
  readonly #folder: string;
  readonly #cgroup: string;
  /** The network namespace with the bridge. */
  #hub = "";

  private constructor(folder: string, cgroup: string) {
    this.#folder = folder;
    this.#cgroup = cgroup;
  }

  static async create(): Promise<Machines> {
    const folder = await mkdtemp(join(tmpdir(), "flotilla-machines-"));
    const mount = await host("findmnt", "-f", "-n", "--types=cgroup2", "--output=TARGET");
    const [, own = ""] = /^0::(.*)/m.exec(readFileSync("/proc/self/cgroup", "utf8")) ?? [];
    const cgroup = join(mount.trim(), own, basename(folder));
    await mkdir(cgroup);
    return new Machines(folder, cgroup);
  }

  /** Boots machines that know each other by these names. Call it once. */
  async boot(names: readonly string[]): Promise<readonly Machine[]> {
    const base = await baseSystem();
    this.#hub = await this.#newNetwork();
    await ip(this.#hub, "link add name hub type bridge", `address add ${hubAddress}/24 dev hub`);
    // Otherwise the bridge takes the address of one of its ports.
    await ip(this.#hub, "link set dev hub address 02:00:00:00:00:01 up");
    const hosts = names.map((name, at) => `10.0.0.${at + 2} ${name}\n`).join("");
    const machines = names.map(async (name, at) => {
      const [folder, cgroup] = [join(this.#folder, name), join(this.#cgroup, name)];
      const network = await this.#newNetwork();
      const pair = `link add name ${name} type veth peer name eth0 netns ${network}`;
      await ip(this.#hub, pair, `link set dev ${name} master hub up`);
      await ip(network, `address add 10.0.0.${at + 2}/24 dev eth0`, "link set dev eth0 up");
      await configure(folder, name, hosts);
      await mkdir(cgroup);
      const isolated = ["--mount", "--pid", "--fork", join(import.meta.dirname, "boot.sh")];
      const args = [...isolated, name, base, folder, cgroup, network, root];
      this.#children.push(spawn("unshare", args, { stdio: ["pipe", "ignore", "inherit"] }));
      const machine = new Machine(name, cgroup, folder);
      await machine.booted();
      return machine;
    });
    return Promise.all(machines);
  }

  /** Lets the machines reach a server on the host's loopback. Returns its URL for them. */
  async relay(url: string): Promise<string> {
    // A socket stays in the network namespace in which it was made.
    const program = `const server = net.createServer().listen(9000, "${hubAddress}", () =>
      process.send("", server, () => process.exit()))`;
    const args = [`--net=${this.#hub}`, process.execPath, "--eval", program];
    const child = spawn("nsenter", args, { stdio: ["ignore", "inherit", "inherit", "ipc"] });
    const signal = AbortSignal.timeout(limits.settleMs);
    const [, server] = (await once(child, "message", { signal })) as [string, Server];
    server.unref().on("connection", (socket) => {
      const target = connect(Number(new URL(url).port), "127.0.0.1");
      pipeline(socket.unref(), target.unref(), socket, () => {});
    });
    return `http://${hubAddress}:9000`;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const running = this.#children.filter((it) => it.exitCode === null && it.signalCode === null);
    running.forEach((child) => child.stdin?.end());
    await Promise.all(running.map((child) => once(child, "exit")));
    await host("find", this.#cgroup, "-type", "d", "-delete");
    await rm(this.#folder, { recursive: true });
  }

  /** Returns the path of a new network namespace. */
  async #newNetwork(): Promise<string> {
    const script = "ip link set lo up && echo && exec cat";
    const child = spawn("unshare", ["--net", "sh", "-c", script]);
    this.#children.push(child);
    await once(child.stdout, "data", { signal: AbortSignal.timeout(limits.stepMs) });
    return `/proc/${child.pid}/ns/net`;
  }
}

async function ip(network: string, ...commands: string[]): Promise<void> {
  for (const command of commands) {
    await host("nsenter", `--net=${network}`, "ip", ...command.split(" "));
  }
}

/** Returns the folder of a minimal Debian, which stays in the cache for later runs. */
async function baseSystem(): Promise<string> {
  const cache = process.env["XDG_CACHE_HOME"] || join(homedir(), ".cache");
  const hash = createHash("sha256").update(debian.join(" ")).digest("hex").slice(0, 8);
  const folder = join(cache, "flotilla", `debian-${hash}`);
  if (!existsSync(folder)) {
    const sites = await host("apt-get", "indextargets", "--format=$(SITE)", "Codename: bookworm");
    const draft = `${folder}.${process.pid}`;
    await host("debootstrap", ...debian, draft, ...sites.split("\n", 1).filter(Boolean));
    await rename(draft, folder);
  }
  return folder;
}

/** Writes the files by which a machine differs from the base system, and its home folder. */
async function configure(folder: string, name: string, hosts: string): Promise<void> {
  const files = {
    "etc/hostname": `${name}\n`,
    "etc/hosts": `127.0.0.1 localhost\n${hosts}`,
    "etc/resolv.conf": "",
    "etc/machine-id": `${createHash("md5").update(name).digest("hex")}\n`,
    "etc/sudoers.d/admin": "Defaults !use_pty\nadmin ALL=(ALL) NOPASSWD: ALL\n",
    "etc/apt/apt.conf.d/yes": "APT::Get::Assume-Yes true;\n",
    "etc/dpkg/dpkg.cfg.d/quick": "force-unsafe-io\n",
  };
  await mkdir(join(folder, "files/etc/systemd/system"), { recursive: true });
  for (const [file, text] of Object.entries(files)) {
    await mkdir(dirname(join(folder, "files", file)), { recursive: true });
    await writeFile(join(folder, "files", file), text);
  }
  for (const unit of masked) {
    await symlink("/dev/null", join(folder, `files/etc/systemd/system/${unit}.service`));
  }
  await host("install", "-d", "-o", "1000", "-g", "1000", join(folder, "home"));
}
