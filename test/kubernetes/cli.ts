import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { runProgram } from "../../scripts/lib/program.ts";
import { withoutSeaweed } from "../backup/seaweed.ts";
import { whyMissing } from "../ecosystem/support/programs.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { createCgroup, removeCgroup } from "./cgroup.ts";
import { buildImages } from "./images.ts";
import { cniFolder } from "./machine.ts";

const usage = `npm run test:kubernetes -- [options]
npm run test:kubernetes -- scale --help

Runs the Helm chart and the plain manifests on a Kubernetes of one machine. Needs root.

--commit REV     builds the image from this commit instead of the working tree
--only NAME      runs only one scenario: chart, manifests or standby
--steps PATTERN  runs only the steps whose name matches this regular expression
--keep           only starts Kubernetes, and keeps it running
--in DIRECTORY   runs the scenarios in a Kubernetes that --keep has started`;

const scenarios = ["chart", "manifests", "standby"];

function checkMachine(): void {
  const problems = [
    process.getuid?.() !== 0 && "run this as root",
    !existsSync(cniFolder) && "install Debian's containernetworking-plugins and conntrack",
    withoutSeaweed,
    whyMissing("etcd"),
    whyMissing("coredns"),
    whyMissing("kubernetes-server", "kubelet"),
    whyMissing("kubernetes-client", "kubectl"),
    whyMissing("kubernetes-helm", "helm"),
  ].filter((problem) => problem !== false);
  if (problems.length > 0) {
    throw new Error(problems.join("\n"));
  }
}

/** Starts Kubernetes in namespaces of its own, whose end kills every process in them. */
async function startMachine(directory: string): Promise<ChildProcess> {
  const cgroup = createCgroup();
  const namespaces = ["--net", "--mount", "--uts", "--ipc", "--pid", "--mount-proc"];
  const command = [
    ...["sh", join(import.meta.dirname, "isolate.sh"), process.execPath],
    ...[join(import.meta.dirname, "machine.ts"), directory, cgroup],
  ];
  const child = spawn("unshare", [...namespaces, "--kill-child", ...command], {
    stdio: "inherit",
    env: { ...process.env, TMPDIR: directory },
  });
  child.unref();
  process.prependOnceListener("exit", () => {
    child.kill("SIGKILL");
    removeCgroup(cgroup);
  });
  await eventually("the start of Kubernetes", 3 * limits.jobMs, async () => {
    assert.equal(child.exitCode, null, "Kubernetes has not started");
    return readFileSync(join(directory, "ready"), "utf8") || null;
  });
  const first = readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, "utf8");
  writeFileSync(join(directory, "pid"), first.trim());
  return child;
}

/** Runs the scenarios in the namespaces of the Kubernetes that has this directory. */
async function runScenarios(directory: string, only: string, steps: string): Promise<void> {
  const read = (name: string): string => readFileSync(join(directory, name), "utf8");
  const namespaces = ["--net", "--mount", "--uts", "--ipc", "--pid", `--target=${read("pid")}`];
  const command = [
    ...[process.execPath, "--test-reporter=spec", `--test-name-pattern=^the (${only}) `],
    ...[join(import.meta.dirname, "scenarios.ts"), read("ready"), steps],
  ];
  const child = spawn("nsenter", [...namespaces, ...command], {
    stdio: "inherit",
    env: { ...process.env, TMPDIR: directory },
  });
  const [code] = await once(child, "exit");
  if (code !== 0) {
    throw new Error("the run on Kubernetes has failed");
  }
}

async function main(): Promise<void> {
  const { values } = parseArgs({
    options: {
      commit: { type: "string" },
      only: { type: "string", default: scenarios.join("|") },
      steps: { type: "string", default: "" },
      keep: { type: "boolean", default: false },
      in: { type: "string" },
      help: { type: "boolean", default: false },
    },
  });
  if (values.help) {
    console.log(usage);
    return;
  }
  if (!values.only.split("|").every((name) => scenarios.includes(name))) {
    throw new Error("--only needs chart, manifests or standby");
  }
  checkMachine();
  if (values.in !== undefined) {
    return runScenarios(values.in, values.only, values.steps);
  }
  const directory = mkdtempSync(join(tmpdir(), "flotilla-k8s-"));
  process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));
  await buildImages(directory, values.commit ?? null);
  const machine = await startMachine(directory);
  if (values.keep) {
    console.log(`Kubernetes runs until you end this command. Use it with --in ${directory}`);
    machine.ref();
    return;
  }
  await runScenarios(directory, values.only, values.steps);
}

if (process.argv[2] === "scale") {
  process.argv.splice(2, 1);
  await import("../ecosystem/scale/cli.ts");
} else {
  await runProgram(main);
}
