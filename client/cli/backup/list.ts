import { basename } from "node:path";
import { shortIdLength } from "../../../storage/backup/archive/chains.ts";
import {
  contentHint,
  explainNoFolder,
  listFolder,
  suggestions,
} from "../../../storage/backup/hints.ts";
import {
  type Inventory,
  type InventoryItem,
  takeInventory,
} from "../../../storage/backup/archive/inventory.ts";
import { storedBackupsDocument } from "../../calls/admin/backups.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { type Input, UsageError } from "../base/input.ts";
import {
  formatOf,
  note,
  print,
  printJson,
  printTable,
  sizeText,
  timeText,
} from "../base/output.ts";
import { commandFor, targetOf } from "./arguments.ts";

type Listed = Inventory & { readonly target: string };

/** Lists the backups in a target, or in that of the cluster's schedule. */
export async function backups(input: Input): Promise<void> {
  const listed = input.args[0] === undefined ? await askCluster(input) : await readTarget(input);
  if (input.has("json") || formatOf(input) === "json") {
    return printJson(listed);
  }
  if (listed.backups.length === 0) {
    return;
  }
  const head = ["taken", "cluster", "keys", "size", "state", "folder"];
  await printTable(head, listed.backups.map(rowOf));
  const reasons = listed.backups.flatMap(({ reason }) => reason ?? []);
  const { periods = [], problems = [] } = listed.continuous ?? {};
  if (periods.length === 0) {
    const lines = ["", ...reasons, ...problems, ...suggestions(listed, commandFor("restore"))];
    return print(lines.map(printable).join("\n"));
  }
  print("");
  await printTable(["from", "until", "cluster", "continuous backup"], timelineOf(periods));
  const isEncrypted = listed.backups.some(({ encrypted }) => encrypted === true);
  const command = `  ${commandFor("restore")(listed.target, isEncrypted)} --at latest`;
  const isSeveral = periods.some((period) => historyOf(period) !== historyOf(periods[0] ?? period));
  const several = "The target has several histories. If a restore lists them, add --cluster.";
  const advice = "This restores the newest moment, and --at TIME any other of these periods:";
  const lines = ["", ...reasons, ...problems, ...(isSeveral ? [several] : []), advice, command];
  print(lines.map(printable).join("\n"));
}

type Period = NonNullable<Inventory["continuous"]>["periods"][number];

function historyOf({ cluster_id: id, history }: Period): string {
  return history === id ? id.slice(0, shortIdLength) : history;
}

/** Returns a row for each period, and for each gap between two periods of a history. */
function timelineOf(periods: readonly Period[]): string[][] {
  return periods.flatMap((period, at) => {
    const [{ from, until }, name] = [period, historyOf(period)];
    const before = periods.slice(0, at).findLast((it) => historyOf(it) === name)?.until ?? from;
    const row = (start: string, end: string, what: string): string[] => {
      const length = timeText(Date.parse(end) - Date.parse(start));
      return [start, end, name, `${what}, ${length}`];
    };
    return [...(before < from ? [row(before, from, "GAP")] : []), row(from, until, "any moment")];
  });
}

async function readTarget(input: Input): Promise<Listed> {
  const target = await targetOf(input, "read");
  const listing = await listFolder(target);
  if (listing === null) {
    throw new Exit(exitCodes.notFound, await explainNoFolder(target));
  }
  const inventory = await takeInventory(target);
  if (inventory.backups.length === 0) {
    note(`There is no backup in "${target.name}"${contentHint(listing)}.`);
  }
  return { target: target.name, ...inventory };
}

async function askCluster(input: Input): Promise<Listed> {
  const { caller, client } = await (await import("../connect/settings.ts")).connectTo(input);
  const document = await storedBackupsDocument(caller).finally(() => client.close());
  if (document["target"] === null) {
    throw new UsageError("the node has no --backup-target: name the directory or s3://bucket/path");
  }
  const listed = document as unknown as Listed;
  if (listed.backups.length === 0) {
    note(`There is no backup in "${listed.target}".`);
  }
  return listed;
}

function rowOf(item: InventoryItem): string[] {
  const { taken_at: takenAt, key_count: keys, size_bytes: bytes } = item;
  const state = item.state === "complete" && keys === 0 ? "empty" : item.state;
  return [
    takenAt?.replace(/\.\d+Z$/, "Z") ?? "-",
    item.cluster_id?.slice(0, shortIdLength) ?? "-",
    String(keys ?? "-"),
    bytes === null ? "-" : sizeText(bytes),
    item.encrypted === true ? `${state}, encrypted` : state,
    printable(basename(item.target)),
  ];
}

/** Anybody who may write to the target chooses the names of its folders. */
function printable(text: string): string {
  return text.replace(/\p{Cc}/gu, "?");
}
