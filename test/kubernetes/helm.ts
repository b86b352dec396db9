import { join } from "node:path";
import { pathOf } from "../ecosystem/support/programs.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";

export const helmPath = pathOf("kubernetes-helm", "helm");

/** The flag that turns on the optional parts of the chart. */
export const allValues = `--values=${join(import.meta.dirname, "all-values.yaml")}`;

/** Runs a command of Helm that needs no cluster. */
export function helm(...args: string[]): Promise<string> {
  return runWell(helmPath, [...args, "--kube-version=1.34.0"], { timeoutMs: limits.settleMs });
}
