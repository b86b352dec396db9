import {
  type BackupCommand,
  changeLedger,
  featureOfBackupChange,
} from "../commands/backup-ledger.ts";
import type { MetaOutcome } from "../commands/meta-commands.ts";
import { type MetaTables, upgradeFirst } from "./meta-tables.ts";

/** Changes the ledger of backups, unless the command is out of date. */
export function applyBackup(tables: MetaTables, command: BackupCommand): MetaOutcome {
  if (tables.predates(featureOfBackupChange(command.change))) {
    return tables.refusal(upgradeFirst);
  }
  const next = changeLedger(tables.backups, command);
  if (next === null) {
    return tables.outcome("stale");
  }
  tables.putBackups(next);
  return tables.outcome("changed");
}
