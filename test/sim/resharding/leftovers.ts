import { isDeepStrictEqual } from "node:util";
import { arcsOf } from "../../../cluster/sharding/arcs.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { decodeStoredRecord, groupOf } from "../../../storage/machine/keys/key-record.ts";
import { answersOfRow } from "../../../storage/retries/answer-rows.ts";
import { StateDigest } from "../../../storage/disk/digest.ts";
import { readU64 } from "../../../storage/disk/keys.ts";
import type { FrozenState } from "../../../storage/state/frozen-state.ts";
import type { StateRow } from "../../../storage/state/state-scan.ts";
import { stateTable } from "../../../storage/state/state-tables.ts";
import { text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";

type Table = keyof typeof stateTable;

/** Checks that the replicas of a node own the arcs of the map, and have no rows of other arcs. */
export async function checkLeftovers({ meta, replicas }: ClusterNode): Promise<true> {
  const shards = meta.map?.shards ?? [];
  for (const { id, lastMove = 0 } of shards) {
    const machine = replicas.machine(id);
    if (machine === null) {
      continue;
    }
    const { ownership } = machine;
    const { arcs } = ownership.row;
    const agrees = arcs === null || isDeepStrictEqual(arcs, arcsOf(shards, id));
    check(
      agrees && ownership.lastMove === lastMove,
      "one owner",
      () => `${id} differs from the map`,
    );
    const { state } = machine.freeze();
    const none = async (table: Table, isLeft: (row: StateRow) => boolean): Promise<void> => {
      const left = (await rowsOf(state, table)).find(isLeft);
      check(
        !left,
        "no leftovers",
        () => `shard ${id} has ${JSON.stringify(left && text(left.key))} in ${table}`,
      );
    };
    for (const table of ["transfer", "movingChanges", "movingGroups"] as const) {
      await none(table, () => true);
    }
    for (const table of ["keys", "locks", "deadlines", "groups"] as const) {
      await none(table, ({ key }) => !ownership.owns(key));
    }
    // The key of a row of the index has a byte for the clock, the due time, and the user's key.
    const indexed = new Set<string>();
    for (const { key, body } of await rowsOf(state, "keys")) {
      const record = decodeStoredRecord(body);
      const isOwn = record.ttlMs !== null && groupOf(record) === null;
      const times = [record.dueMs, record.delay?.dueMs ?? null].filter((ms) => ms !== null);
      times.forEach((ms) => indexed.add(`${ms} ${text(key)}`));
      // The key may have expired or got a row of the index since the state was frozen.
      const hasOld = machine.view.hasDeadline("key", key) || machine.get(key) === null;
      const runs = !isOwn || record.dueMs !== null || hasOld;
      check(runs, "deadlines run", () => `${text(key)} will never expire in shard ${id}`);
    }
    const rows = (await rowsOf(state, "dueIndex")).map(
      ({ key }) => `${readU64(key, 1)} ${text(key.subarray(9))}`,
    );
    const [odd] = indexed.symmetricDifference(new Set(rows));
    check(odd === undefined, "deadlines run", () => `the index of shard ${id} is wrong: ${odd}`);
    await none("answers", (row) => answersOfRow(row).some((it) => !ownership.owns(it.resource)));
    const names = await rowsOf(state, "groupNames");
    const all = await rowsOf(state, "groups");
    check(names.length === all.length, "no leftovers", () => `shard ${id} has other group names`);
    await state.close();
  }
  return true;
}

async function rowsOf(state: FrozenState, table: Table): Promise<readonly StateRow[]> {
  const scan = state.scan(state.rangeOf(stateTable[table]), new StateDigest());
  const all: StateRow[] = [];
  for (let rows; (rows = await scan.next(1000)).length > 0;) {
    all.push(...rows);
  }
  return all;
}
