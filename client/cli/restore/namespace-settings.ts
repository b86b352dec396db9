import type { NamedSettings } from "../../../storage/backup/records/namespace-records.ts";
import { describeQuota } from "../../../cluster/health/advice.ts";
import type { Caller } from "../../connection/caller.ts";
import { NamespaceAdmin, type NamespaceInfo } from "../../calls/admin/namespaces.ts";
import { settingsText } from "../changes/namespaces.ts";
import { describeFailure } from "../base/failure.ts";
import { note } from "../base/output.ts";

/** Says which existing namespaces a whole restore gives other settings. Call it before the load. */
export async function noteReplacedSettings(
  caller: Caller,
  heads: readonly NamedSettings[],
): Promise<void> {
  if (heads.length > 0) {
    for (const old of await namespacesOf(caller)) {
      const head = heads.find(({ name }) => name === old.name);
      if (head !== undefined && differ(old, head)) {
        note(
          `The namespace ${old.name} gets the settings of the backup: ${settingsText(head)}, instead of ${settingsText(old)}.`,
        );
      }
    }
  }
}

/** Says if the target of a restore has other settings than the backup, or no room left. */
export async function noteKeptSettings(caller: Caller, head: NamedSettings): Promise<void> {
  const target = (await namespacesOf(caller)).find(({ name }) => name === head.name);
  if (target === undefined) {
    return;
  }
  const { name, quotaBytes, usedBytes } = target;
  if (differ(target, head)) {
    note(
      `The namespace ${name} keeps its settings: ${settingsText(target)}. The backup has ${settingsText(head)}. \`flotilla namespace create\` changes them.`,
    );
  }
  const usage = { quotaBytes, usedBytes: usedBytes ?? 0, isLoading: false };
  describeQuota(name, usage).forEach((words) => note(words.join(" ")));
}

/** A failure is only noted, because the restore does not depend on the list. */
function namespacesOf(caller: Caller): Promise<readonly NamespaceInfo[]> {
  return new NamespaceAdmin(caller).list().catch((error: unknown) => {
    note(`Could not compare the settings of namespaces: ${describeFailure(error).text}`);
    return [];
  });
}

function differ(a: NamedSettings, b: NamedSettings): boolean {
  return a.quotaBytes !== b.quotaBytes || a.historyMs !== b.historyMs;
}
