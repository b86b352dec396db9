import { decodeWith } from "../codec/wire-codec.ts";
import { StoreFailure } from "../disk/failure.ts";
import type { FrozenState } from "../state/frozen-state.ts";
import { IntactRows } from "../state/intact-rows.ts";
import { stateTable } from "../state/state-tables.ts";
import { isDeleted, remainderIn } from "./long-deletion.ts";
import { idOfBytes } from "./message-codec.ts";
import { bytesOfVersion, type KeyValue, type LeaseRecord } from "./requests.ts";
import { changeField, headField, keyOfPosition, keyValueOf, leaseField } from "./rows.ts";

/** Some leases or keys of a namespace. */
export interface NamespaceBlock {
  readonly leases: readonly LeaseRecord[];
  readonly kvs: readonly KeyValue[];
}

const blockBytesMax = 1024 * 1024;

const copiedTables: readonly number[] = [stateTable.namespaceLeases, stateTable.namespaceHeads];

/**
 * Yields the leases of a frozen namespace, and then the newest version of each live key. Empty
 * blocks show that it progresses. Throws a StoreFailure at the end unless all rows, with those of
 * the history, match the digest `expected`. If rows are known to be damaged, it leaves out the keys
 * that need them instead, and `intact.loss` names these keys.
 */
export async function* frozenRecords(
  state: FrozenState,
  expected: string,
  intact = new IntactRows(state),
): AsyncGenerator<NamespaceBlock> {
  const remainder = intact.attempt(() => remainderIn(state));
  if (remainder === undefined) {
    intact.lose("the record of a deletion that may be in progress");
  }
  const intactLeases = intact.lacks(stateTable.namespaceLeases) ? new Set([0n]) : null;
  for await (const rows of intact.of(stateTable.namespaceLeases)) {
    const leases = rows.map(({ key, body }) => {
      return { id: idOfBytes(key), ttlSeconds: decodeWith(leaseField.read, body).ttlSeconds };
    });
    leases.forEach(({ id }) => intactLeases?.add(id));
    yield { leases, kvs: [] };
  }
  for await (const rows of intact.of(stateTable.namespaceHeads)) {
    const kvs: KeyValue[] = [];
    let bytes = 0;
    for (const row of rows) {
      const head = decodeWith(headField.read, row.body);
      if (head.version === 0 || isDeleted(remainder ?? null, row.key, head.lease)) {
        continue;
      }
      const position = keyOfPosition(head);
      if (
        intact.lacks(stateTable.namespaceChanges, position) ||
        intactLeases?.has(head.lease) === false
      ) {
        intact.leaveOut(row.key);
        continue;
      }
      const body = state.get(stateTable.namespaceChanges, position);
      if (body === null) {
        throw new StoreFailure(
          "corrupt",
          `a namespace lacks a change of revision ${head.revision}`,
        );
      }
      const kv = keyValueOf(decodeWith(changeField.read, body), head.revision);
      if (bytes > 0 && bytes + bytesOfVersion(kv) > blockBytesMax) {
        yield { leases: [], kvs: kvs.splice(0) };
        bytes = 0;
      }
      kvs.push(kv);
      bytes += bytesOfVersion(kv);
    }
    yield { leases: [], kvs };
  }
  for (const table of Object.values(stateTable).filter((each) => !copiedTables.includes(each))) {
    for await (const _rows of intact.of(table)) {
      yield { leases: [], kvs: [] };
    }
  }
  if (intact.isWhole && intact.digest.toString() !== expected) {
    throw new StoreFailure("corrupt", "the rows of the namespace do not match its digest");
  }
}
