import { recoveryPlanSchema, recoveryResultSchema } from "../../../cluster/documents/backups.ts";
import { jsonOf } from "../../../cluster/documents/schema.ts";
import { haltManual, haltText } from "../../../cluster/halt.ts";
import type { LostShard, RecoveryPlan } from "../../calls/admin/recovery.ts";
import { hasCode } from "../../base/errors.ts";
import { describeFailure, exitCodes } from "../base/failure.ts";
import { type Input, UsageError } from "../base/input.ts";
import { minRevisionOf } from "../base/min-revision.ts";
import { formatOf, print, printJson, report, tableText } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { refillOfMoved, refillOfShards } from "./refill.ts";

/** Time for which `apply` looks for incomplete large values. */
const checkMs = 30_000;
const mending =
  "These large values have lost a part. Store them again, delete them, or run: flotilla restore BACKUP --prefix KEY";

/** Shows which shards have halted or lost their majority, and what a recovery would do. */
export async function plan(input: Input, { client }: Connection): Promise<void> {
  const answer = await client.planRecovery();
  const { shards } = answer;
  if (formatOf(input) === "json") {
    printJson(jsonOf(recoveryPlanSchema, answer));
  } else if (shards.length === 0) {
    print("Every shard has a majority of its voters. There is nothing to recover.");
  } else {
    print(await tableText(["shard", "survivor", "last entry", "may be lost"], shards.map(rowOf)));
    print(adviceOf(answer).join("\n"));
  }
}

function rowOf({ shard, survivor, mayLose }: LostShard): string[] {
  return [String(shard), survivor?.nodeId ?? "none", survivor?.lastIndex ?? "", mayLose];
}

function adviceOf(plan: RecoveryPlan): readonly string[] {
  const { planId, bans, promotes, shards, lostKeys, openTransactions } = plan;
  const bare = shards.filter(({ survivor }) => survivor === null).map(({ shard }) => shard);
  const losses = lostKeys.map(({ mayLose }) => `ALSO LOST: ${mayLose}.`);
  const lost = losses.length > 0 ? [...losses, ...refillOfMoved(plan), ""] : [];
  const lines = ["", ...lost, ...shards.flatMap(haltLinesOf), "Nothing has been changed."];
  if (bans.length > 0) {
    lines.push(
      `No answer from ${bans.join(", ")}. If these nodes can return with their data, start them instead: that loses nothing.`,
      "If they still run behind a broken network, repair it instead: a recovery would split the cluster.",
      "The recovery bans their data directories for good.",
    );
  }
  if (promotes.length > 0) {
    lines.push(
      `It makes voters of the readers, because no other node answers. From then on, start ${promotes.join(", ")} without --role reader.`,
    );
  }
  lines.push("It ends the locks and claims of these shards, and their watches start again.");
  lines.push(
    `Open transactions of these shards: ${openTransactions}. The recovery ends them, and unlocks their keys.`,
  );
  if (shards.some(({ halt }) => halt?.losesAcknowledged !== false)) {
    lines.push(
      "A transaction over several shards stays half applied if some of its writes are lost, even one that has ended.",
      "A large value of any shard becomes unreadable if one of its chunks is lost.",
    );
  }
  if (bare.length > 0) {
    lines.push(`--empty gives up all keys of shard ${bare.join(", ")}.`);
  }
  const half = shards.filter(({ isHalfLoaded }) => isHalfLoaded).map(({ shard }) => shard);
  if (half.length > 0) {
    lines.push(
      `HALF LOADED: --half-loaded opens shard ${half.join(", ")} without all keys of the last restore. Keep your programs away until you have brought these back.`,
    );
  }
  const empty = bare.length > 0 ? ` --empty ${bare.join()}` : "";
  const halfLoaded = half.length > 0 ? ` --half-loaded ${half.join()}` : "";
  const command = `  flotilla recover apply ${planId}${empty}${halfLoaded}`;
  return [...lines, "To recover, run:", "", command];
}

function haltLinesOf({ shard, halt }: LostShard): string[] {
  if (halt === undefined) {
    return [];
  }
  const { entryIndex, commandKind, exception, key, key64 } = halt;
  const cause = haltText({ index: Number(entryIndex), command: commandKind, error: exception });
  return [
    `Shard ${shard} has halted at ${cause}.`,
    ...(key === undefined ? [] : [`The key of this command is ${JSON.stringify(key)}.`]),
    ...(key64 === undefined ? [] : [`The key of this command is ${key64} in base64url.`]),
    halt.losesAcknowledged
      ? "ACKNOWLEDGED WRITES MAY BE LOST. A release without this bug would go on without a loss."
      : "No acknowledged write is lost. A release without this bug would go on without a recovery.",
    commandKind === "expire"
      ? `The cluster repeats this command, so the shard can halt again: see ${haltManual}.`
      : "Stop the program that has sent this command first, or the shard halts again.",
    "",
  ];
}

function shardsOf(input: Input, option: "empty" | "halfLoaded"): readonly number[] {
  const shards = input.text(option)?.split(",") ?? [];
  if (!shards.every((shard) => /^\d+$/.test(shard))) {
    throw new UsageError(
      `--${option === "empty" ? option : "half-loaded"} needs numbers of shards, such as 3,7`,
    );
  }
  return shards.map(Number);
}

/** Carries out a plan, or continues it. */
export async function apply(input: Input, connection: Connection): Promise<void> {
  const { client } = connection;
  const id = input.argument(0);
  if (!/^[0-9a-f]+$/.test(id)) {
    throw new UsageError("name the id that flotilla recover plan has printed");
  }
  const halfLoaded = shardsOf(input, "halfLoaded");
  const result = await client.applyRecovery(id, {
    empty: shardsOf(input, "empty"),
    halfLoaded,
    minRevision: minRevisionOf(input)?.toString(),
  });
  const lines = result.shards.map(
    ({ shard, nodeId, isEmpty }) =>
      `shard ${shard} works again on ${nodeId}${isEmpty ? ", without any keys" : ""}`,
  );
  const banned = result.banned.join(", ");
  lines.push(
    banned === ""
      ? "The cluster now copies these shards to its other nodes. Follow it with: flotilla status --wait healthy"
      : `Replicas are missing. To get them back, start ${banned} with empty data directories, and keep their old files aside. ` +
          "With --processes, leave the folder processes in place if it holds nodes that are not banned. " +
          "Each needs its old --node-id, and a reader --role reader. " +
          "Give them --join if no node of their --initial-cluster is left. " +
          "A node that already waits with an empty directory is admitted now. " +
          "Or add other nodes with --join, and run flotilla remove for each lost node. Then run: flotilla status --wait healthy",
  );
  const half = result.shards.map(({ shard }) => shard).filter((it) => halfLoaded.includes(it));
  if (half.length > 0) {
    lines.push(`HALF LOADED: shard ${half.join(", ")} lacks keys of the last restore.`);
  }
  const empty = result.shards.filter(({ isEmpty }) => isEmpty).map(({ shard }) => shard);
  lines.push(...(await refillOfShards(connection, [...empty, ...half])));
  if (result.stillClosed !== undefined) {
    lines.push(`Clients are still refused: ${result.stillClosed}.`);
  }
  const keys: string[] = [];
  const signal = AbortSignal.timeout(checkMs);
  const obstacle = await findIncomplete(client, keys, signal).then(
    () => null,
    (error: unknown) => (signal.aborted ? "that takes longer" : describeFailure(error).text),
  );
  lines.push(...linesOf(keys));
  if (obstacle !== null) {
    lines.push(`Run flotilla recover check. Not all large values were checked: ${obstacle}`);
  }
  const found = { incomplete_keys: keys, is_checked: obstacle === null };
  report(input, { ...jsonOf(recoveryResultSchema, result), ...found }, lines.join("\n"));
}

/** Lists the large values that have lost a part, and fails if there are any. */
export async function check(input: Input, { client }: Connection): Promise<void> {
  const keys: string[] = [];
  await findIncomplete(client, keys);
  report(
    input,
    { incomplete_keys: keys },
    linesOf(keys).join("\n") || "No large value has lost a part.",
  );
  process.exitCode = keys.length > 0 ? exitCodes.error : process.exitCode;
}

function linesOf(keys: readonly string[]): string[] {
  const shown = keys.map((key) => `INCOMPLETE: ${JSON.stringify(key)}`);
  return keys.length > 0 ? [...shown, mending] : [];
}

/** Reads each large value, and adds the keys of the incomplete ones to `keys`. */
async function findIncomplete(
  client: Connection["client"],
  keys: string[],
  signal?: AbortSignal,
): Promise<void> {
  for await (const entry of client.list({ keysOnly: true, signal })) {
    if (!entry.large) {
      continue;
    }
    try {
      for await (const _piece of (await client.download(entry, { signal })) ?? []) {
        // Only a failure matters.
      }
    } catch (error) {
      if (hasCode(error, "value_incomplete")) {
        keys.push(entry.key);
      } else if (!hasCode(error, "value_gone")) {
        throw error;
      }
    }
  }
}
