import * as field from "../../codec/fields.ts";

/** The numbers of records outside of namespaces. */
type NativeCounts = Readonly<Record<"roles" | "users" | "groups" | "keys" | "answers", number>>;

/** The number of records of each kind in a stream. The names are those of the manifest. */
export interface RecordCounts extends NativeCounts {
  readonly namespaces: number;
  readonly namespace_keys: number;
}

/** The last record. A stream without it is incomplete. A count that it lacks is 0. */
export interface EndRecord extends NativeCounts, Partial<Omit<RecordCounts, keyof NativeCounts>> {
  readonly type: "end";
}

const { uint } = field;

const nativeCountFields = { roles: uint, users: uint, groups: uint, keys: uint, answers: uint };

const namespaceCountFields = { namespaces: uint, namespace_keys: uint };

/** The binary form of `RecordCounts`. */
export const countFields: field.Fields<RecordCounts> = {
  ...nativeCountFields,
  ...namespaceCountFields,
};

const nativeCounts = field.struct<NativeCounts>(nativeCountFields);
const namespaceCounts = field.struct(namespaceCountFields);

/** The binary form of an `EndRecord`. It has the counts of namespaces only if there are any. */
export const endField = new field.Field<EndRecord>(
  (writer, record) => {
    const counts = sumOf(record);
    nativeCounts.write(writer, counts);
    if (counts.namespaces > 0) {
      namespaceCounts.write(writer, counts);
    }
  },
  (reader) => ({
    type: "end",
    ...nativeCounts.read(reader),
    ...(reader.remaining > 0 && namespaceCounts.read(reader)),
  }),
);

/** The counts of a stream without records. */
export const noRecords: RecordCounts = {
  keys: 0,
  groups: 0,
  answers: 0,
  users: 0,
  roles: 0,
  namespaces: 0,
  namespace_keys: 0,
};

/** The property of `RecordCounts` that counts each kind of record. */
const countNames = new Map<string, keyof RecordCounts>([
  ["role", "roles"],
  ["user", "users"],
  ["group", "groups"],
  ["key", "keys"],
  ["answer", "answers"],
  ["namespace", "namespaces"],
  ["namespace_key", "namespace_keys"],
]);

/** Adds a record to `counts`, if records of its kind are counted. */
export function countRecord(
  counts: Record<keyof RecordCounts, number>,
  { type }: { readonly type: string },
): void {
  const name = countNames.get(type);
  if (name !== undefined) {
    counts[name] += 1;
  }
}

/** Adds counts. The result has all counts, and no other property. */
export function sumOf(...parts: readonly Partial<RecordCounts>[]): RecordCounts {
  const sum = { ...noRecords };
  for (const name of countNames.values()) {
    sum[name] = parts.reduce((total, part) => total + (part[name] ?? 0), 0);
  }
  return sum;
}

/** Returns the name of a count in which the last record differs from `counts`, if there is one. */
export function differingCount(
  end: EndRecord,
  counts: RecordCounts,
): keyof RecordCounts | undefined {
  return [...countNames.values()].find((name) => (end[name] ?? 0) !== counts[name]);
}

/** Returns the number of all keys, with those of namespaces. */
export function allKeysOf(counts: RecordCounts): number {
  return counts.keys + counts.namespace_keys;
}
