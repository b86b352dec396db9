import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import ts from "typescript";
import { rules } from "../../cluster/health/findings.ts";
import { sharedLimits } from "../../cluster/health/limit-findings.ts";
import type { FindingRule } from "../../cluster/health/rule.ts";
import { errorDefinitions } from "../../server/base/api/errors.ts";
import { Refusals } from "../../server/base/budget/refusals.ts";
import { refusals as namespaceRefusals } from "../../storage/namespace/requests.ts";
import { parse } from "../tidy-syntax.ts";
import { root } from "../tiers.ts";

/** A refusal has a finding, or one of these reasons to have none. */
const ownShare = "one client or user has exceeded its own share or rate";
const ownRequest = "only this request is wrong, too large or too slow";
const race = "the request has lost against other changes of the same thing";
const noLimit = "no limit causes it";
const internal = "only nodes get it";
const reasons = [ownShare, ownRequest, race, noLimit, internal];

/** The errors with the status 429, 503 or 507. */
const codes: Readonly<Record<string, string>> = {
  overloaded: "limit_reached",
  too_many_watchers: "limit_reached",
  disk_full: "writes_refused",
  no_leader: "no_leader",
  restoring: "restore_incomplete",
  writes_closed: "writes_closed",
  starting: "node_starting",
  client_limit: ownShare,
  rate_limited: ownShare,
  too_many_idempotency_keys: ownShare,
  upload_expired: ownRequest,
  key_locked: race,
  value_replaced: race,
  key_moving: noLimit,
  backup_failed: noLimit,
  backup_target_failed: noLimit,
  upgrade_pending: noLimit,
  login_unavailable: noLimit,
  shutting_down: noLimit,
};

const ofNamespaces: Readonly<Record<string, string>> = {
  no_space: "namespace_full",
  too_many_leases: "limit_reached",
  busy: "limit_reached",
  loading: "namespace_loading",
  writes_closed: "writes_closed",
  compacted: ownRequest,
  future_revision: ownRequest,
  key_not_found: ownRequest,
  lease_not_found: ownRequest,
  lease_exists: ownRequest,
  ttl_too_large: ownRequest,
  key_too_long: ownRequest,
  too_many_keys: ownRequest,
};

/** The errors `overloaded` that name no limit, by their files below server/, in their order. */
const unnamed: Readonly<Record<string, readonly string[]>> = {
  "control/reconfiguration/arcs/alignment-round.ts": [race],
  "control/reconfiguration/namespaces/requests.ts": [race],
  "control/reconfiguration/requests.ts": [race],
  "control/restore/closures.ts": [race],
  "control/restore/marks.ts": [race],
  "control/restore/settlement.ts": [race],
  // `CallLimits.countFailedWait` finds the limit.
  "data/keyspace/call.ts": ["limit_reached"],
  "data/keyspace/key-deletions.ts": [ownRequest, ownRequest],
  "data/keyspace/pages.ts": [race],
  "data/namespaces/revisions.ts": [ownRequest],
  "data/terraform/state-writer.ts": [race],
  "routing/failures.ts": ["writes_stalled"],
  "routing/request-server.ts": [internal],
};

const sources = globSync("**/*.ts", { cwd: join(root, "server") }).map((path) => ({
  path: path.replaceAll("\\", "/"),
  text: readFileSync(join(root, "server", path), "utf8"),
}));

/** Returns the file of each place that creates an error of a full node without naming a limit. */
function placesWithoutLimit(files: typeof sources): readonly string[] {
  const code = /"(overloaded|too_many_watchers)"/;
  const createsRefusal = (node: ts.Node): boolean =>
    (ts.isNewExpression(node) || ts.isCallExpression(node)) &&
    (node.arguments?.length ?? 0) > 1 &&
    code.exec(node.arguments?.[0]?.getText() ?? "")?.index === 0;
  return files
    .filter(({ text }) => code.test(text))
    .flatMap((file) =>
      parse(file)
        .nodes.filter((node) => createsRefusal(node) && !/\blimit: "\w+"/.test(node.getText()))
        .map(() => file.path),
    )
    .sort();
}

test("every refusal has a finding with an alert, or a reason to have none", () => {
  const refusing = Object.entries(errorDefinitions)
    .filter(([, { status }]) => [429, 503, 507].includes(status))
    .map(([code]) => code);
  assert.deepEqual(refusing.sort(), Object.keys(codes).sort());
  assert.deepEqual(namespaceRefusals.toSorted(), Object.keys(ofNamespaces).sort());
  assert.deepEqual(
    placesWithoutLimit(sources),
    Object.entries(unnamed).flatMap(([path, places]) => places.map(() => path)),
  );
  const table: Readonly<Record<string, FindingRule>> = rules;
  for (const each of [codes, ofNamespaces, unnamed].flatMap((it) => Object.values(it).flat())) {
    assert.ok(reasons.includes(each) || table[each]?.alert !== undefined, each);
  }
});

test("a new refusal without a limit is noticed", () => {
  const text = 'throw new ServiceError("overloaded", "at its limit: 5", { retryAfterMs });';
  assert.deepEqual(placesWithoutLimit([{ path: "new.ts", text }]), ["new.ts"]);
});

test("every shared limit is named by a refusal, and has a next step with a command or a flag", () => {
  for (const [limit, [, next]] of Object.entries(sharedLimits)) {
    assert.ok(
      sources.some(({ text }) => text.includes(`limit: "${limit}"`)),
      limit,
    );
    assert.match(next, /`.+`/);
  }
});

/** Returns the first and last second of each time in which refusals at these seconds count. */
function reachedDuring(seconds: readonly number[]): readonly number[][] {
  let second = 0;
  const refusals = new Refusals(() => 1000 * second);
  const periods: number[][] = [];
  for (; second < 1000; second++) {
    seconds.filter((at) => at === second).forEach(() => refusals.add({ limit: "queue" }));
    if (refusals.reached().length > 0) {
      const first = periods.at(-1)?.[1] === second - 1 ? periods.pop()?.[0] : second;
      periods.push([first ?? second, second]);
    }
  }
  return periods;
}

function every(step: number, first: number, last: number): number[] {
  return Array.from({ length: (last - first) / step + 1 }, (_, at) => first + at * step);
}

test("refusals count after six seconds, and no longer soon after their end", () => {
  assert.deepEqual(reachedDuring(every(1, 0, 30)), [[6, 42]]);
});

test("rare refusals count without a gap, until a minute after the last one", () => {
  assert.deepEqual(reachedDuring(every(10, 0, 100)), [[20, 140]]);
  assert.deepEqual(reachedDuring(every(55, 0, 550)), [[110, 610]]);
});

test("short bursts do not count, however many refusals they have", () => {
  assert.deepEqual(reachedDuring(every(1, 0, 5).flatMap((at) => Array(500).fill(at))), []);
  assert.deepEqual(reachedDuring([0, 1, 2, 30, 31, 32]), []);
  assert.deepEqual(reachedDuring(every(61, 0, 610)), []);
});

test("bursts at different limits do not add up", () => {
  let nowMs = 0;
  const refusals = new Refusals(() => (nowMs += 4000));
  for (const limit of ["queue", "memory", "queue", "memory"] as const) {
    refusals.add({ limit });
  }
  assert.deepEqual(refusals.reached(), []);
});
