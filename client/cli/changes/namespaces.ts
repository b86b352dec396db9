import { namespaceSchema } from "../../../cluster/documents/resources.ts";
import { jsonOf } from "../../../cluster/documents/schema.ts";
import { deleteNamespace, type NamespaceInfo } from "../../calls/admin/namespaces.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { durationOf, UsageError, type Input } from "../base/input.ts";
import { confirmOrExit, note, printList, report, sizeText, timeText } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";

/** Creates a namespace, or changes its settings. */
export async function create(input: Input, { client }: Connection): Promise<void> {
  const history = input.text("history");
  const made = await client.namespaces.create(input.argument(0), {
    quotaBytes: input.size("quota"),
    history: history === undefined ? undefined : historyOf(history),
  });
  report(
    input,
    jsonNamespace(made),
    `the namespace ${made.name} is ${made.state}: ${settingsText(made)}`,
  );
}

/** Lists all namespaces with their settings and counters. */
export async function list(input: Input, { client }: Connection): Promise<void> {
  const all = await client.namespaces.list({
    consistency: input.has("stale") ? "stale" : undefined,
  });
  await printList(
    input,
    all.map(jsonNamespace),
    ["namespace", "state", "shard", "revision", "keys", "leases", "used", "quota", "history"],
    all.map((each) => [
      each.name,
      each.state,
      ...[each.shard, each.revision, each.keyCount, each.leaseCount].map((n) => String(n ?? "-")),
      each.usedBytes === null ? "-" : sizeText(each.usedBytes),
      sizeText(each.quotaBytes),
      historyText(each),
    ]),
  );
}

/** Deletes a namespace, after the user has confirmed it. */
export async function remove(input: Input, { caller }: Connection): Promise<void> {
  const name = input.argument(0);
  if (!input.has("yes")) {
    if (!process.stdin.isTTY) {
      throw new UsageError(`this deletes all keys of the namespace ${name}: confirm it with --yes`);
    }
    await confirmOrExit(`Delete the namespace ${name} with all its keys?`, "nothing was deleted");
  }
  const outcome = await deleteNamespace(caller, name);
  if (!outcome.deleted) {
    throw new Exit(exitCodes.notFound, `there is no namespace ${name}`);
  }
  if (outcome.unarchived !== undefined) {
    note(`Warning: continuous backup may lack its last changes: ${outcome.unarchived}`);
  }
  report(input, outcome, `deleted the namespace ${name}`);
}

function historyOf(text: string): number {
  const ms = text === "0" ? 0 : durationOf(text, "--history");
  if (ms % 1000 !== 0) {
    throw new UsageError("--history must be whole seconds, such as 90s or 1h, or 0");
  }
  return ms;
}

/** Returns the settings of a namespace as text. */
export function settingsText(settings: Pick<NamespaceInfo, "quotaBytes" | "historyMs">): string {
  return `quota ${sizeText(settings.quotaBytes)}, history ${historyText(settings)}`;
}

function historyText({ historyMs }: Pick<NamespaceInfo, "historyMs">): string {
  return historyMs === 0 ? "unlimited" : timeText(historyMs);
}

function jsonNamespace(info: NamespaceInfo): object {
  return jsonOf(namespaceSchema, { ...info, historySeconds: info.historyMs / 1000 });
}
