import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { runProgram } from "../../scripts/lib/program.ts";
import { whyMissing } from "../ecosystem/support/programs.ts";
import { createCgroup, removeCgroup } from "./cgroup.ts";
import { buildImages } from "./images.ts";
import { cniFolder } from "./machine.ts";

const usage = `npm run test:kubernetes -- [options]
npm run test:kubernetes -- scale --help

Runs the Helm chart and the plain manifests on a Kubernetes of one machine. Needs root.

--commit REV     builds the image from this commit instead of the working tree
--only NAME      runs only one scenario: chart or manifests`;

function checkMachine(): void {
  const problems = [
    process.getuid?.() !== 0 && "run this as root",
    !existsSync(cniFolder) && "install Debian's containernetworking-plugins and conntrack",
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

/** Runs the scenarios in namespaces of their own. Their end kills every process in them. */
async function runIsolated(directory: string, pattern: string): Promise<void> {
  const cgroup = createCgroup();
  const namespaces = ["--net", "--mount", "--uts", "--ipc", "--pid", "--mount-proc"];
  const command = [
    ...["sh", join(import.meta.dirname, "isolate.sh"), process.execPath],
    ...["--test-reporter=spec", `--test-name-pattern=${pattern}`],
    ...[join(import.meta.dirname, "scenarios.ts"), join(directory, "images.tar"), cgroup],
  ];
  const child = spawn("unshare", [...namespaces, "--kill-child", ...command], {
    stdio: "inherit",
    env: { ...process.env, TMPDIR: directory },
  });
  process.prependOnceListener("exit", () => {
    child.kill("SIGKILL");
    removeCgroup(cgroup);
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
      only: { type: "string", default: "chart|manifests" },
      help: { type: "boolean", default: false },
    },
  });
  if (values.help) {
    console.log(usage);
    return;
  }
  if (!/^(chart|manifests|chart\|manifests)$/.test(values.only)) {
    throw new Error("--only needs chart or manifests");
  }
  checkMachine();
  const directory = mkdtempSync(join(tmpdir(), "flotilla-k8s-"));
  process.once("exit", () => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));
  await buildImages(directory, values.commit ?? null);
  await runIsolated(directory, `^the (${values.only}) `);
}

if (process.argv[2] === "scale") {
  process.argv.splice(2, 1);
  await import("../ecosystem/scale/cli.ts");
} else {
  await runProgram(main);
}
