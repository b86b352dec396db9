import { hasCode } from "../../errors.ts";
import { describeFailure } from "../failure.ts";
import { note } from "../output.ts";
import type { Connection } from "../settings.ts";

/**
 * Warns of each namespace that the cluster has and a complete backup lacks. Returns their names, or
 * null if the cluster does not tell. That is only noted, because the backup is good.
 */
export async function noteOmissions(
  client: Connection["client"],
  stored: ReadonlySet<string>,
  signal: AbortSignal,
): Promise<readonly string[] | null> {
  try {
    const all = await client.namespaces.list({ signal });
    const omitted = all.filter(({ name }) => !stored.has(name));
    for (const { name, state } of omitted) {
      const reason =
        state === "loading"
          ? "a restore or an import has not ended. `flotilla status` names the next step"
          : "it was not open to clients when the backup began";
      note(`Warning: the backup lacks the namespace ${name}: ${reason}.`);
    }
    return omitted.map(({ name }) => name);
  } catch (error) {
    if (hasCode(error, "upgrade_pending")) {
      return [];
    }
    note(`Could not check that the backup has every namespace: ${describeFailure(error).text}`);
    return null;
  }
}
