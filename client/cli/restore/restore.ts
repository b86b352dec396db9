import { readBackup } from "../../../storage/backup/read.ts";
import { parseDocument, paths } from "../../wire.ts";
import { targetAndKey } from "../backup/arguments.ts";
import { type Input, UsageError } from "../input.ts";
import type { Connection } from "../settings.ts";
import { conflictActions, restorePrefix, type Selection } from "./prefix.ts";
import { restoreWhole } from "./whole.ts";

/** The feature level from which a cluster has the routes for a restore. */
const featureLevelMin = 3;

/** Restores a backup into an empty cluster, or the keys with a prefix into any cluster. */
export async function restore(input: Input, { caller }: Connection): Promise<void> {
  const selection = selectionOf(input);
  const { target, key } = await targetAndKey(input);
  const backup = await readBackup(target, { key });
  // Checking a backup can take long. A wrong address or token should fail before that.
  const { body } = await caller.call({ method: "GET", path: paths.cluster, kind: "repeatable" });
  if (!(Number(parseDocument(body)["feature_level"]) >= featureLevelMin)) {
    throw new Error("some nodes run a release that cannot restore; see docs/upgrade.md");
  }
  await (selection === null
    ? restoreWhole(input, caller, backup)
    : restorePrefix(input, caller, backup, selection));
}

function selectionOf(input: Input): Selection | null {
  const prefix = input.text("prefix");
  const action = input.text("onConflict");
  if (prefix === undefined) {
    if (action !== undefined) {
      throw new UsageError("--on-conflict needs --prefix; a whole restore needs an empty cluster");
    }
    return null;
  }
  if (input.has("keepTokens") || input.has("recoverAdministrator")) {
    throw new UsageError("--prefix restores no users, so it takes no options for their tokens");
  }
  const onConflict = conflictActions.find((each) => each === (action ?? "fail"));
  if (onConflict === undefined) {
    throw new UsageError("--on-conflict must be fail, skip or overwrite");
  }
  return { prefix, onConflict };
}
