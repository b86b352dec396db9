import { writeFileSync } from "node:fs";
import { arch, cpus, platform, release, totalmem } from "node:os";
import type { Caller } from "../caller.ts";
import { textOf } from "../values.ts";
import { paths } from "../wire.ts";
import { judge, readCluster } from "./cluster.ts";
import type { Input } from "./input.ts";
import { report } from "./output.ts";
import type { Connection } from "./settings.ts";

/**
 * Writes one file with everything that a bug report needs. It contains no keys, no values and no
 * tokens: the paths of slow requests are cut off before the key.
 */
export async function doctor(input: Input, { caller }: Connection): Promise<void> {
  const file = input.args[0] ?? "flotilla-report.json";
  const state = await readCluster(caller);
  const content = {
    written: new Date().toISOString(),
    machine: {
      platform: platform(),
      release: release(),
      arch: arch(),
      cpus: cpus().length,
      memory_bytes: totalmem(),
    },
    node_version: process.version,
    verdict: judge(state),
    cluster: await answersTo(caller, paths.cluster),
    load: await answersTo(caller, paths.nodes),
    health: await answersTo(caller, `${paths.ready}?verbose`),
    slow_requests: await answersTo(caller, paths.slowRequests),
    metrics: await answersTo(caller, paths.metrics),
  };
  writeFileSync(file, `${JSON.stringify(content, withoutSecrets, 2)}\n`);
  report(input, { file }, `${file} is written. Attach it to a bug report.`);
}

/**
 * Returns the answers of all nodes by their addresses: JSON as a document, anything else as text.
 */
async function answersTo(caller: Caller, path: string): Promise<object> {
  const answers = await caller.askAll(path);
  return Object.fromEntries(answers.map(({ url, body }) => [url, documentOrText(textOf(body))]));
}

function documentOrText(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return text;
  }
}

const secretNames = /^(target|url|key|key64|value|token|authorization)$/i;

function withoutSecrets(name: string, value: unknown): unknown {
  return secretNames.test(name) ? "(removed)" : value;
}
