import { decodeWith } from "../codec/wire-codec.ts";
import type { FrozenState } from "../state/frozen-state.ts";
import { IntactRows } from "../state/intact-rows.ts";
import { stateTable } from "../state/state-tables.ts";
import { isDeleted, type PendingDeletions } from "./long-deletion.ts";
import { idOfBytes } from "./message-codec.ts";
import { bytesOfVersion, type KeyValue, type LeaseRecord } from "./requests.ts";
import { changeField, headField, keyOfPosition, keyValueOf, leaseField } from "./rows.ts";

/** Some leases or keys of a namespace. */
export interface NamespaceBlock {
  readonly leases: readonly LeaseRecord[];
  readonly kvs: readonly KeyValue[];
}

const blockBytesMax = 1024 * 1024;
/** Number of keys per step. Each value lies in another block, and requests wait during the step. */
const keysPerStep = 50;

/** The state of a namespace at one applied index. The caller must close `state`. */
export interface FrozenNamespace {
  readonly state: FrozenState;
  readonly remainder: PendingDeletions | null;
}

/** The tables that `frozenRecords` scans. */
export const frozenTables: readonly number[] = [
  stateTable.namespaceHeads,
  stateTable.namespaceLeases,
];

/**
 * Yields the leases of a frozen namespace, and then the newest version of each live key. Empty
 * blocks show that it progresses. Throws a StoreFailure at the end unless all rows, with those of
 * the history, match the digest `expected`. If rows are known to be damaged, it leaves out the keys
 * that need them instead, and `intact.loss` names these keys.
 */
export async function* frozenRecords(
  { state, remainder }: FrozenNamespace,
  expected: string,
  intact = new IntactRows(state),
): AsyncGenerator<NamespaceBlock> {
  const intactLeases = intact.lacks(stateTable.namespaceLeases) ? new Set([0n]) : null;
  for await (const rows of intact.of(stateTable.namespaceLeases)) {
    const leases = rows.map(({ key, body }) => {
      return { id: idOfBytes(key), ttlSeconds: decodeWith(leaseField.read, body).ttlSeconds };
    });
    leases.forEach(({ id }) => intactLeases?.add(id));
    yield { leases, kvs: [] };
  }
  for await (const rows of intact.inSteps(stateTable.namespaceHeads, keysPerStep)) {
    const live = rows.flatMap(({ key, body }) => {
      const head = decodeWith(headField.read, body);
      const isLive = head.version > 0 && !isDeleted(remainder, key, head.lease);
      return isLive ? [{ key, head, position: keyOfPosition(head) }] : [];
    });
    await state.prepare(
      stateTable.namespaceChanges,
      live.map(({ position }) => position),
    );
    const kvs: KeyValue[] = [];
    let bytes = 0;
    for (const { key, head, position } of live) {
      if (
        intact.lacks(stateTable.namespaceChanges, position) ||
        intactLeases?.has(head.lease) === false
      ) {
        intact.leaveOut(key);
        continue;
      }
      const body =
        state.getIfKept(stateTable.namespaceChanges, position) ??
        (await state.get(stateTable.namespaceChanges, position));
      // Only the head of a deleted key that has come back lacks its change. The digest shows that.
      if (body === null) {
        continue;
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
  for await (const _step of intact.verify(expected)) {
    yield { leases: [], kvs: [] };
  }
}
