import { writeFileSync } from "node:fs";
import { arch, cpus, platform, release, totalmem } from "node:os";
import { decodeUtf8 } from "../../base/values.ts";
import type { Caller } from "../../connection/caller.ts";
import { paths } from "../../connection/http/wire.ts";
import { checkedPath } from "../base/descriptors.ts";
import type { Input } from "../base/input.ts";
import { formatOf, print, report } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { examinationText, examine, sentencesOf } from "./examine.ts";

/** Time that a node has for an answer. It waits a second for the loads of silent nodes. */
const answerMs = 3000;

/**
 * Lists what is wrong or risky, and writes one file with everything that a bug report needs. The
 * file contains no keys, no values and no tokens: the paths of slow requests are cut off before the
 * key. Findings do not change the exit code, so scripts can collect the file during an incident.
 */
export async function doctor(input: Input, { caller }: Connection): Promise<void> {
  const file = checkedPath(input.args[0] ?? "flotilla-report.json");
  const found = await examine(caller);
  const { findings } = found;
  const [cluster, load, health, slow, metrics] = await Promise.all([
    answersTo(caller, paths.cluster),
    answersTo(caller, paths.nodes),
    answersTo(caller, `${paths.ready}?verbose`),
    answersTo(caller, paths.slowRequests),
    answersTo(caller, paths.metrics),
  ]);
  if (formatOf(input) !== "json") {
    print(findings.length > 0 ? examinationText(found) : "No problems and no risks were found.");
  }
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
    verdict: { health: found.health, sentences: sentencesOf(found) },
    findings,
    cluster,
    load,
    health,
    slow_requests: slow,
    metrics,
  };
  writeFileSync(file, `${JSON.stringify(content, withoutSecrets, 2)}\n`);
  report(input, { file, findings }, `${file} is written. Attach it to a bug report.`);
}

/**
 * Returns the answers of all nodes by their addresses: JSON as a document, anything else as text.
 */
async function answersTo(caller: Caller, path: string): Promise<Record<string, unknown>> {
  const answers = await caller.direct.askAll(path, answerMs);
  return Object.fromEntries(
    answers.map(({ url, body }) => [url, documentOrText(decodeUtf8(body))]),
  );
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
