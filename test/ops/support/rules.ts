import { readFileSync } from "node:fs";
import { parse } from "yaml";

/** The folder of the rules for Prometheus and their unit tests. */
export const rulesFolder = new URL("../../../deploy/prometheus/rules/", import.meta.url);

/** The parts of a rule that the tests read. */
export interface Rule {
  record?: string;
  alert?: string;
  expr: string;
  annotations?: Record<string, string>;
  labels?: Record<string, string>;
}

/** Returns the content of a YAML file in the folder of the rules. */
export function readRuleFile(name: string): unknown {
  return parse(readFileSync(new URL(name, rulesFolder), "utf8"));
}

/** All recording rules and alerts. */
export const rules = ["recording.yml", "alerts.yml"].flatMap((name) =>
  (readRuleFile(name) as { groups: { rules: Rule[] }[] }).groups.flatMap((group) => group.rules),
);
