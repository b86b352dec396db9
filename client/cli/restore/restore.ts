import { allKeysOf } from "../../../storage/backup/records/counts.ts";
import { suggestions } from "../../../storage/backup/hints.ts";
import { takeInventory } from "../../../storage/backup/archive/inventory.ts";
import { type Manifest, segmentVersion } from "../../../storage/backup/files/manifest.ts";
import type { Backup } from "../../../storage/backup/read.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import type { Caller } from "../../connection/caller.ts";
import { paths } from "../../connection/http/wire.ts";
import { commandFor, openBackup, keysOf, targetOf } from "../backup/arguments.ts";
import { readBackups } from "../backup/history.ts";
import { exitCodes, refusal } from "../base/failure.ts";
import { type Input, UsageError } from "../base/input.ts";
import { note } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { conclude, type FinalReport } from "./conclusion.ts";
import { lostKeysOf } from "./lost-keys.ts";
import { restoreNamespace } from "./namespaces.ts";
import { pin } from "./pin.ts";
import { awaitPoint, withPoint } from "./point.ts";
import { conflictActions, restoreExactly, restorePrefix, type KeySelection } from "./prefix.ts";
import { post } from "./requests.ts";
import { explainingSignal } from "./interruptions.ts";
import { restoreWhole } from "./whole.ts";

/** The options that do not apply to the restore of one namespace. */
const nativeOptions = [
  "prefix",
  "shards",
  "arcs",
  "exact",
  "onConflict",
  "keepTokens",
  "recoverAdministrator",
  "skipSizeCheck",
  "allowEmpty",
];
/** The options of a restore that runs once, unlike `--follow`. */
export const singleOptions = [...nativeOptions, "namespace", "as", "dryRun", "at", "minRevision"];
const otherOptions = [...singleOptions, "keyFile", "cluster", "follow"];

/** Restores a backup into an empty cluster, or some keys or a namespace into any cluster. */
export async function restore(input: Input, connection: Connection): Promise<void> {
  const { caller } = connection;
  input.refuse(input.has("follow") ? [] : ["afterPromotion", "discard"], "needs --follow");
  if (input.has("abandon")) {
    const isAlone =
      input.args[0] === undefined && !otherOptions.some((name) => input.isTyped(name));
    if (!isAlone) {
      throw new UsageError("--abandon takes no target and no other option of a restore");
    }
    await pin(caller);
    return conclude(input, await abandonRestore(caller));
  }
  if (input.args[0] === undefined) {
    throw new UsageError("name the target that has the backup");
  }
  const namespace = input.text("namespace");
  if (namespace === undefined) {
    input.refuse(["as"], "needs --namespace");
  } else {
    input.refuse(nativeOptions, "does not apply to --namespace");
  }
  const selection = selectionOf(input);
  const isWhole = namespace === undefined && selection === null;
  const outcome = await withSource(input, caller, isWhole, (backup) => {
    if (namespace !== undefined) {
      return restoreNamespace(input, caller, backup, namespace);
    }
    if (selection === null) {
      return restoreWhole(input, caller, backup);
    }
    return input.has("exact")
      ? restoreExactly(input, connection, backup, selection.prefix)
      : restorePrefix(input, connection, backup, selection);
  });
  await conclude(input, outcome);
}

/** Calls `use` with the backup that the arguments name, or with one of the moment of `--at`. */
async function withSource(
  input: Input,
  caller: Caller,
  isWhole: boolean,
  use: (backup: Backup) => Promise<FinalReport>,
): Promise<FinalReport> {
  const at = input.text("at");
  const given = input.text("cluster");
  if (given === "") {
    throw new UsageError("--cluster needs the beginning of an id");
  }
  if (at === undefined) {
    input.refuse(input.has("exact") ? [] : ["cluster"], "needs --at, --exact or --follow");
    const { target, backup } = await openBackup(input, "restore");
    if (backup.manifest.version === segmentVersion) {
      throw new UsageError(
        `${target.name} is a segment: name the target of the nodes, and add --at`,
      );
    }
    if (isWhole) {
      await checkNotEmpty(input, target, backup.manifest);
    }
    const cluster = await pin(caller);
    const { cluster_id: id } = backup.manifest;
    if (input.has("exact") && !id.startsWith(given ?? cluster.cluster_id)) {
      const text = `the backup is of another cluster, and --exact deletes keys: add --cluster ${id} if you mean it`;
      throw refusal(text, exitCodes.usage);
    }
    return use(backup);
  }
  const target = await targetOf(input, "read");
  const keys = await keysOf(input);
  const cluster = await pin(caller);
  const ownBranch = (await readBackups(caller))?.continuous?.branch ?? undefined;
  const choice = { given, ownId: cluster.cluster_id, ownBranch, isWhole };
  const point = await awaitPoint(target, at, choice, keys);
  const needed = isWhole ? undefined : [input.text("namespace") ?? []].flat();
  return withPoint({ ...point, needed }, keys, async (backup) => {
    if (isWhole) {
      await checkNotEmpty(input, point.bases[0]?.target ?? target, backup.manifest);
    }
    return use(backup);
  });
}

function selectionOf(input: Input): KeySelection | null {
  const lost = lostKeysOf(input);
  const prefix = input.text("prefix") ?? (lost === null ? undefined : "");
  const action = input.text("onConflict") ?? (lost === null ? undefined : "skip");
  input.refuse(lost === null ? [] : ["exact"], "does not go with --shards or --arcs");
  if (prefix === undefined) {
    if (action !== undefined) {
      throw new UsageError("--on-conflict needs --prefix; a whole restore needs an empty cluster");
    }
    input.refuse(["exact"], "needs --prefix");
    return null;
  }
  if (input.has("exact")) {
    input.refuse(["onConflict"], "does not go with --exact, which overwrites");
    if (prefix === "") {
      throw new UsageError("--exact needs a prefix that is not empty");
    }
  }
  if (input.has("keepTokens") || input.has("recoverAdministrator")) {
    throw new UsageError("--prefix restores no users, so it takes no options for their tokens");
  }
  input.refuse(["allowEmpty", "minRevision"], "does not apply to --prefix");
  const onConflict = conflictActions.find((each) => each === (action ?? "fail"));
  if (onConflict === undefined) {
    throw new UsageError("--on-conflict must be fail, skip or overwrite");
  }
  return { prefix, lost, onConflict };
}

/** Deletes what an interrupted restore has stored, and opens the cluster to clients. */
async function abandonRestore(caller: Caller): Promise<FinalReport> {
  const path = `${paths.restores}/abandon`;
  await explainingSignal("Run the command again.", async () => {
    while ((await post(caller, path, new Uint8Array(0)))["complete"] === false) {
      // Each request deletes keys for a few seconds.
    }
  });
  return {
    document: { complete: true },
    sentence: "The restore is abandoned. None of its keys is left.",
    facts: [{ caller, states: ["open", "closed", "switched"] }],
  };
}

/** Time limit of the search for better backups. */
const searchMs = 30_000;

/** Throws if a backup has no keys and one beside it has, as when new nodes save an empty store. */
async function checkNotEmpty(input: Input, target: Target, { counts }: Manifest): Promise<void> {
  if (allKeysOf(counts) > 0 || input.has("allowEmpty")) {
    return;
  }
  const parent = target.above();
  const others =
    parent && (await takeInventory(parent, AbortSignal.timeout(searchMs)).catch(() => null));
  if (others === null || others.suggested.length === 0) {
    return note(`Warning: the backup ${target.name} has no keys.`);
  }
  const lines = [
    `the backup ${target.name} has no keys, but others beside it have.`,
    ...suggestions(others, commandFor("restore")),
    "If you do want the backup without keys, add --allow-empty.",
  ];
  throw refusal(lines.join("\n"));
}
