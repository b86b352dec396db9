import { type AccessCommand, type AccessOutcome, featureOfChange } from "../access/access.ts";
import { closedText } from "../commands/closure.ts";
import { type MetaTables, upgradeFirst } from "./meta-tables.ts";

/** Changes users or roles, unless the cluster lacks the feature or is closed for writes. */
export function applyAccess(tables: MetaTables, command: AccessCommand): AccessOutcome {
  const { epoch } = tables.access.state;
  if (tables.predates(featureOfChange(command.change))) {
    return { type: "refused", epoch, code: "upgrade_pending", reason: upgradeFirst };
  }
  if (tables.isClosed) {
    return { type: "refused", epoch, code: "writes_closed", reason: closedText };
  }
  return tables.access.apply(command);
}
