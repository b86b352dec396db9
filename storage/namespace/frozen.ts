import { decodeWith } from "../codec/wire-codec.ts";
import { StoreFailure } from "../disk/failure.ts";
import { StateDigest } from "../state/digest.ts";
import type { FrozenState } from "../state/frozen-state.ts";
import type { StateRow } from "../state/state-scan.ts";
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
const blockRowsMax = 500;

const copiedTables: readonly number[] = [stateTable.namespaceLeases, stateTable.namespaceHeads];

/**
 * Yields the leases of a frozen namespace, and then the newest version of each live key. Empty
 * blocks show that it progresses. Throws a StoreFailure at the end unless all rows, with those of
 * the history, match the digest `expected`.
 */
export async function* frozenRecords(
  state: FrozenState,
  expected: string,
): AsyncGenerator<NamespaceBlock> {
  const digest = new StateDigest();
  const remainder = remainderIn(state);
  for await (const rows of rowsOf(state, stateTable.namespaceLeases, digest)) {
    const leases = rows.map(({ key, body }) => {
      return { id: idOfBytes(key), ttlSeconds: decodeWith(leaseField.read, body).ttlSeconds };
    });
    yield { leases, kvs: [] };
  }
  for await (const rows of rowsOf(state, stateTable.namespaceHeads, digest)) {
    const kvs: KeyValue[] = [];
    let bytes = 0;
    for (const row of rows) {
      const head = decodeWith(headField.read, row.body);
      if (head.version === 0 || isDeleted(remainder, row.key, head.lease)) {
        continue;
      }
      const body = state.get(stateTable.namespaceChanges, keyOfPosition(head));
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
    for await (const _rows of rowsOf(state, table, digest)) {
      yield { leases: [], kvs: [] };
    }
  }
  if (digest.toString() !== expected) {
    throw new StoreFailure("corrupt", "the rows of the namespace do not match its digest");
  }
}

async function* rowsOf(
  state: FrozenState,
  table: number,
  digest: StateDigest,
): AsyncGenerator<readonly StateRow[]> {
  const scan = state.scan(table, digest);
  try {
    for (let rows = await scan.next(blockRowsMax); rows.length > 0;) {
      yield rows;
      rows = await scan.next(blockRowsMax);
    }
  } finally {
    await scan.close();
  }
}
