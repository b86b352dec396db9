import {
  type Document,
  documentOf,
  listOf,
  parseDocument,
  pathWith,
  paths,
  text,
} from "../../wire.ts";
import { type Input, UsageError } from "../input.ts";
import { formatOf, print, printJson, report, tableText } from "../output.ts";
import type { Connection } from "../settings.ts";

/** Shows which shards have lost their majority, and what a recovery would do. */
export async function plan(input: Input, { caller }: Connection): Promise<void> {
  const path = `${paths.recovery}/plan`;
  const answer = parseDocument(
    (await caller.call({ method: "GET", path, kind: "repeatable" })).body,
  );
  const shards = listOf(answer["shards"]);
  if (formatOf(input) === "json") {
    printJson(answer);
  } else if (shards.length === 0) {
    print("Every shard has a majority of its voters. There is nothing to recover.");
  } else {
    print(await tableText(["shard", "survivor", "last entry", "may be lost"], shards.map(rowOf)));
    print(adviceOf(answer, shards).join("\n"));
  }
}

function rowOf({ shard, survivor, may_lose: mayLose }: Document): string[] {
  if (survivor === null) {
    return [text(shard), "none", "", text(mayLose)];
  }
  const { node_id: node, last_index: index } = documentOf(survivor);
  return [text(shard), text(node), text(index), text(mayLose)];
}

function adviceOf(answer: Document, shards: readonly Document[]): readonly string[] {
  const bans = namesOf(answer["bans"]);
  const bare = shards.filter(({ survivor }) => survivor === null).map(({ shard }) => text(shard));
  const lines = ["", "Nothing has been changed."];
  if (bans !== "") {
    lines.push(
      `No answer from ${bans}. If these nodes can return with their data, start them instead: that loses nothing.`,
      "The recovery bans their data directories for good.",
    );
  }
  lines.push("It ends the locks and claims of these shards, and their watches start again.");
  if (bare.length > 0) {
    lines.push(`--empty gives up all keys of shard ${bare.join(", ")}.`);
  }
  const empty = bare.length > 0 ? ` --empty ${bare.join()}` : "";
  return [
    ...lines,
    "To recover, run:",
    "",
    `  flotilla recover apply ${text(answer["plan_id"])}${empty}`,
  ];
}

/** Carries out a plan, or continues it. */
export async function apply(input: Input, { caller }: Connection): Promise<void> {
  const id = input.argument(0);
  const empty = input.text("empty")?.split(",") ?? [];
  if (!/^[0-9a-f]+$/.test(id)) {
    throw new UsageError("name the id that flotilla recover plan has printed");
  }
  if (!empty.every((shard) => /^\d+$/.test(shard))) {
    throw new UsageError("--empty needs numbers of shards, such as 3,7");
  }
  const path = pathWith(`${paths.recovery}/plans/${id}/apply`, { empty });
  const answer = parseDocument(
    (await caller.call({ method: "POST", path, kind: "repeatable" })).body,
  );
  const lines = listOf(answer["shards"]).map(
    ({ shard, node_id: node, is_empty: isEmpty }) =>
      `shard ${text(shard)} works again on ${text(node)}${isEmpty === true ? ", without any keys" : ""}`,
  );
  const banned = namesOf(answer["banned"]);
  lines.push(
    banned === ""
      ? "The cluster now copies these shards to its other nodes. Follow it with: flotilla status"
      : `Replicas are missing. To get them back, start ${banned} with empty data directories, and keep their old ones aside. ` +
          "Or add other nodes with --join, and run flotilla remove for each lost node. Then check: flotilla status",
  );
  report(input, answer, lines.join("\n"));
}

function namesOf(value: unknown): string {
  return Array.isArray(value) ? value.map(text).join(", ") : "";
}
