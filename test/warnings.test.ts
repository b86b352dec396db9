// A warning is no fix: what would announce a wrong result, a loss or a leak must be a refusal.
import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { root } from "./tiers.ts";

const warning =
  /(?<!function )\b(?:warn|warnOnce|onWarning)\((?!\w+: |\): )|[`"][wW]arning: |\[.*"warn".*\]\(|level = .*"warn"/g;

/**
 * The number of warnings in each file, by the main reason why they need not be refusals. Some
 * files also report failures of work in the background.
 */
const warnings = {
  "the user has asked for it with a flag or a command": {
    "client/cli/changes/namespaces.ts": 1,
    "client/cli/formats/items.ts": 1,
    "client/cli/formats/json-formats.ts": 1,
    "client/cli/standby/promotion-record.ts": 2,
    "client/cli/transfer/import.ts": 1,
    "server/base/config/bootstrap-token.ts": 1,
    "server/control/reconfiguration/namespaces/requests.ts": 1,
    "server/control/recovery/coordinator.ts": 1,
    "server/control/recovery/survivor.ts": 1,
    "server/node/membership/old-copy-resolver.ts": 1,
    "server/node/membership/old-copy.ts": 3,
    "server/node/process/wiring.ts": 2,
    "server/node/replicas/row-scrub.ts": 2,
  },
  "a setting has no effect, and the one that applies gives right results": {
    "client/cli/standby/replicator-process.ts": 3,
    "server/base/tracing/tracing-settings.ts": 1,
    "server/node/membership/ignored-settings.ts": 1,
    "server/node/process/reload.ts": 1,
    "server/node/process/start-failures.ts": 1,
    "server/node/process/supervisor.ts": 4,
    "server/program.ts": 5,
  },
  "it reports a refusal, a repair or the closing of a replaced cluster": {
    "client/cli/restore/point.ts": 2,
    "client/cli/standby/replicator.ts": 3,
    "server/base/login/verifier.ts": 2,
    "server/control/backup/backups.ts": 1,
    "server/control/backup/continuous/promotion-checker.ts": 3,
    "server/node/membership/join-requests.ts": 1,
    "server/node/membership/membership-checker.ts": 1,
    "server/node/process/parts.ts": 2,
    "server/protocols/http/kit/byte-stream.ts": 1,
  },
  "a backup has all that can be read, and names what is unfinished or unchecked": {
    "client/cli/backup/take.ts": 1,
    "client/cli/backup/verify.ts": 1,
    "client/cli/restore/restore.ts": 1,
    "server/control/backup/schedule/monitor.ts": 2,
  },
  "the data is stored as it was given, in a form that may surprise": {
    "client/cli/formats/csv.ts": 1,
    "client/cli/transfer/groups.ts": 3,
  },
  "a Terraform state that cannot be read must be replaceable": {
    "server/data/terraform/state-writer.ts": 1,
  },
  "work in the background has failed or is slow, and no caller is there to be refused": {
    "server/base/runtime/disk-space-monitor.ts": 3,
    "server/base/runtime/lasting-failures.ts": 1,
    "server/base/tracing/otlp-exporter.ts": 2,
    "server/base/tracing/tracing-start.ts": 1,
    "server/control/backup/continuous/archiver.ts": 4,
    "server/control/backup/schedule/schedule.ts": 2,
    "server/control/reconfiguration/namespaces/opener.ts": 1,
    "server/control/recovery/census/diagnosis.ts": 2,
    "server/control/restore/settlement.ts": 1,
    "server/data/queues/queue-census.ts": 1,
    "server/node-process.ts": 1,
    "server/node/cluster-node.ts": 1,
    "server/node/data.ts": 1,
    "server/node/membership/joiner.ts": 1,
    "server/node/membership/member.ts": 2,
    "server/node/process/compactions.ts": 2,
    "server/node/process/outputs.ts": 2,
    "server/node/process/scrubber.ts": 2,
    "server/node/process/ticks.ts": 2,
    "server/node/replicas/healing.ts": 1,
    "server/node/replicas/raft-events.ts": 1,
    "server/protocols/etcd/listener.ts": 1,
    "server/telemetry/outage-log.ts": 2,
  },
};

test("The server and the command have only the known warnings", () => {
  const found = globSync("{server,storage,cluster,client/cli}/**/*.ts", { cwd: root })
    .map((file) => [file, readFileSync(join(root, file), "utf8").match(warning)?.length ?? 0])
    .filter(([, count]) => count !== 0);
  assert.deepEqual(Object.fromEntries(found), Object.assign({}, ...Object.values(warnings)));
});
