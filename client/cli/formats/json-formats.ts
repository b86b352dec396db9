/** Parsers for the JSON files of Flotilla, etcd, Consul and Cloudflare, and for one flat object. */
import { counted } from "../../../cluster/plural.ts";
import { spellingOf } from "../../base/json-spelling.ts";
import {
  bytesType,
  FileLine,
  quoted,
  ttlMsMax,
  type ImportItem,
  type ItemFields,
  type ReadContext,
} from "./items.ts";
import { JsonReader } from "./json-reader.ts";
import { LargeValueParts } from "./large-value-parts.ts";

/**
 * Reads the output of `export`, which begins with `export_start` and ends with `export_count`, so
 * truncation shows. A file with neither marker, as from older releases, is assumed to be complete.
 */
export async function* readExport(
  pieces: AsyncIterable<string>,
  context: ReadContext,
): AsyncGenerator<ImportItem> {
  let openExports = 0;
  let count = 0;
  let declaredCount: number | null = null;
  let last = new FileLine(context, 1);
  /** The large value whose parts are arriving. */
  let parts: LargeValueParts | null = null;
  const reader = new JsonReader(pieces, context.name);
  try {
    for await (const [fields, where] of objectsOf(reader, context)) {
      refuseForeign(fields, where);
      if (parts !== null && fields["part"] !== undefined) {
        await parts.add(fields, where);
      } else if (fields["part"] !== undefined && fields["value"] === undefined) {
        throw where.error(
          `this part of a value does not follow a line with "large", or is surplus`,
        );
      } else {
        await dropIncomplete(parts, context);
        const isLarge = fields["large"] !== undefined && fields["value"] === undefined;
        parts = isLarge ? new LargeValueParts(fields, where, context.keepsLarge === true) : null;
        if (!isLarge && !hasOnlyMarkers(fields)) {
          yield where.item(fields, count === 0 && (await isFlatFile(fields, reader)));
          count++;
        }
      }
      if (parts?.isComplete === true) {
        yield parts.item;
        count++;
        await parts.close();
        parts = null;
      }
      last = where;
      openExports += fields["export_start"] === true ? 1 : 0;
      if (fields["export_count"] !== undefined) {
        openExports--;
        declaredCount = (declaredCount ?? 0) + Number(fields["export_count"]);
      }
    }
    await dropIncomplete(parts, context);
  } finally {
    await parts?.close();
  }
  if (openExports > 0) {
    last.lack(
      "the export is incomplete: it was cut off, and its last line is missing, or it lacks shards or damaged keys",
    );
  } else if (declaredCount !== null && declaredCount > count) {
    last.lack(`the export had ${counted(declaredCount, "key")}, but this file has ${count}`);
  }
}

/** The markers share their lines with keys, unless the export has no keys. */
function hasOnlyMarkers(fields: ItemFields): boolean {
  const isMarker = (name: string): boolean => name === "export_start" || name === "export_count";
  return fields["export_start"] === true && Object.keys(fields).every(isMarker);
}

/** Returns whether the first object of a file is no line of an export, and fits `readObject`. */
async function isFlatFile(fields: ItemFields, reader: JsonReader): Promise<boolean> {
  const isLine = typeof fields["value"] === "string" && ("key" in fields || "key64" in fields);
  const isFlat = Object.values(fields).every((value) => typeof value !== "object");
  return !isLine && isFlat && (await reader.peek()) === null;
}

const redisTypes: readonly unknown[] = ["string", "hash", "list", "set", "zset", "stream"];
const redisConversion = `jq -c '[.] | flatten[] | select(.type == "string" and (.db // 0) == 0 and .ttl != 0) | {key, value, ttl: (if .ttl > 0 then "\\(.ttl)s" else null end)}' FILE | flotilla import`;

/** Throws if an object comes from Redis, or has a field that only `readCloudflare` honours. */
function refuseForeign(fields: ItemFields, where: FileLine): void {
  if ("key" in fields && redisTypes.includes(fields["type"])) {
    // Other tools name the end of a key in other ways, and the command would drop it.
    const advice =
      typeof fields["ttl"] === "number"
        ? `This converts those of database 0, if ttl has seconds and the values are not in base64:\n  ${redisConversion}`
        : `Write a line such as {"key":"a","value":"1","ttl":"90s"} for each`;
    throw where.error(`this is a dump of Redis, of which only strings can be stored. ${advice}`);
  }
  const name = ["expiration_ttl", "expiration"].find((each) => (fields[each] ?? null) !== null);
  if (name !== undefined || fields["base64"] === false) {
    throw where.error(
      `the field "${name ?? "base64"}" is unknown; for a bulk file of Cloudflare, use --format cloudflare`,
    );
  }
}

/** Refuses a large value whose last parts are missing, or leaves it out with `--partial`. */
async function dropIncomplete(parts: LargeValueParts | null, context: ReadContext): Promise<void> {
  if (parts === null) {
    return;
  }
  await parts.close();
  const cause = `the large value of ${quoted(String(parts.item.key))} is incomplete`;
  if (!context.mayBePartial) {
    throw new FileLine(context, parts.item.line).error(`${cause}; --partial leaves it out`);
  }
  context.warn(`${cause}, and is left out`);
}

const consulNames = /^(key|value|flags|(lock|create|modify)index|base64)$/i;

/** Reads the output of `consul kv export`. */
export async function* readConsul(
  pieces: AsyncIterable<string>,
  context: ReadContext,
): AsyncGenerator<ImportItem> {
  for await (const [fields, where] of objectsOf(new JsonReader(pieces, context.name), context)) {
    refuseForeign(fields, where);
    for (const name of Object.keys(fields).filter((each) => !consulNames.test(each))) {
      where.drop(name, fields[name]);
    }
    // Consul's HTTP API has the same names with capitals.
    const { key = fields["Key"], value = fields["Value"], flags = fields["Flags"] } = fields;
    if (Number(flags ?? 0) !== 0) {
      where.drop("flags", flags);
    }
    yield bytesItem(where.text(key, "key"), value, where);
  }
}

/** Reads a file for `wrangler kv bulk put`. Its times are in seconds. */
export async function* readCloudflare(
  pieces: AsyncIterable<string>,
  context: ReadContext,
): AsyncGenerator<ImportItem> {
  for await (const [fields, where] of objectsOf(new JsonReader(pieces, context.name), context)) {
    const { expiration: _at, expiration_ttl: _ttl, base64, metadata, ...others } = fields;
    if (typeof (base64 ?? false) !== "boolean") {
      throw where.error(`"base64" must be true or false, not ${quoted(base64)}`);
    }
    where.drop("metadata", metadata);
    const leftMs = cloudflareTtlMs(fields, where);
    yield where.item({
      ...others,
      ...(base64 === true && { encoding: "base64" }),
      ...(leftMs !== null && { expires_in_ms: leftMs }),
    });
  }
}

/** Returns the time that a key has left, or null. As in Cloudflare, `expiration_ttl` goes first. */
function cloudflareTtlMs(fields: ItemFields, where: FileLine): number | null {
  const isRelative = (fields["expiration_ttl"] ?? null) !== null;
  const name = isRelative ? "expiration_ttl" : "expiration";
  const given = fields[name] ?? null;
  if (given === null) {
    return null;
  }
  const seconds = typeof given === "number" || typeof given === "string" ? Number(given) : NaN;
  const leftMs = seconds * 1000 - (isRelative ? 0 : Date.now());
  if (!isRelative && seconds > 0 && seconds < 1e9) {
    throw where.error(
      `"${name}" must be seconds since 1970; a duration belongs in "expiration_ttl"`,
    );
  }
  if (!(seconds > 0 && leftMs <= ttlMsMax)) {
    const form = isRelative ? "seconds" : "seconds since 1970";
    throw where.error(`"${name}" must be ${form}, at most ten years ahead, not ${quoted(given)}`);
  }
  return Math.max(0, leftMs);
}

/** Number of keys without a value after which a dump counts as one of `--keys-only`. */
const valuelessMax = 10_000;

/** Reads the output of `etcdctl get -w json`, or only the objects of its list `kvs`. */
export async function* readEtcd(
  pieces: AsyncIterable<string>,
  context: ReadContext,
): AsyncGenerator<ImportItem> {
  // etcd omits an empty value, so the first keys wait until one shows that their dump has values.
  const held: ImportItem[] = [];
  let hasValues = context.mayBePartial;
  for await (const next of etcdKeysOf(pieces, context)) {
    if (next === "boundary") {
      if (held.length > 0) {
        break;
      }
      hasValues = context.mayBePartial;
      continue;
    }
    const [{ key, value, lease }, where] = next;
    if (Number(lease ?? 0) !== 0 && context.dropsLeases !== true) {
      throw where.error(
        "the key has a lease, whose time is not in the file. Use --from-etcd, or add --drop-leases to store such keys for good",
      );
    }
    held.push(bytesItem(where.base64(key, "key"), value ?? "", where));
    hasValues ||= (value ?? "") !== "";
    if (hasValues) {
      yield* held.splice(0);
    } else if (held.length === valuelessMax) {
      break;
    }
  }
  if (held[0] !== undefined) {
    new FileLine(context, held[0].line).lack("the keys have no values, as after --keys-only");
  }
}

/** Yields the keys, and a boundary before and after each list, because a file can join dumps. */
async function* etcdKeysOf(
  pieces: AsyncIterable<string>,
  context: ReadContext,
): AsyncGenerator<[ItemFields, FileLine] | "boundary"> {
  const reader = new JsonReader(pieces, context.name);
  for await (const _ of documentsOf(reader)) {
    const where = new FileLine(context, reader.line);
    const fields: Record<string, unknown> = {};
    let count: number | null = null;
    for await (const name of reader.names()) {
      if (name === "kvs") {
        count ??= 0;
        yield "boundary";
        for await (const _ of reader.elements()) {
          yield await readNextObject(reader, context);
          count++;
        }
        yield "boundary";
      } else {
        const { value } = await reader.value();
        if (["header", "more", "count", "key", "value", "lease"].includes(name)) {
          fields[name] = value;
        }
      }
    }
    if (count === null && fields["header"] === undefined) {
      yield [fields, where];
    } else if (fields["more"] === true || Number(fields["count"]) > (count ?? 0)) {
      where.lack("etcd has more keys than this file, as after --limit");
    }
  }
}

function bytesItem(key: Buffer, value: unknown, where: FileLine): ImportItem {
  const bytes = where.base64(value === null ? "" : value, "value");
  return { key, value: bytes, contentType: bytesType, ttlMs: null, line: where.line };
}

/** Reads one object whose names are the keys. Numbers and booleans keep their spelling. */
export async function* readObject(
  pieces: AsyncIterable<string>,
  context: ReadContext,
): AsyncGenerator<ImportItem> {
  const reader = new JsonReader(pieces, context.name);
  for await (const key of reader.names()) {
    const { value, text, line } = await reader.value();
    const where = new FileLine(context, line);
    if (typeof value === "object") {
      const cause = `the value of ${quoted(key)} must be text, a number or a boolean`;
      throw where.error(`${cause}, not ${quoted(value)}`);
    }
    yield where.item({ key, value: typeof value === "string" ? value : text });
  }
  if ((await reader.peek()) !== null) {
    const cause = `more text follows the JSON object; lines need the fields "key" and "value"`;
    throw new FileLine(context, reader.line).error(cause);
  }
}

/** Yields with the reader positioned at each top-level value, or at each element of an array. */
async function* documentsOf(reader: JsonReader): AsyncGenerator<void> {
  for (let next = await reader.peek(); next !== null; next = await reader.peek()) {
    if (next === "[") {
      yield* reader.elements();
    } else {
      yield;
    }
  }
}

async function* objectsOf(
  reader: JsonReader,
  context: ReadContext,
): AsyncGenerator<[ItemFields, FileLine]> {
  for await (const _ of documentsOf(reader)) {
    yield await readNextObject(reader, context);
  }
}

async function readNextObject(
  reader: JsonReader,
  context: ReadContext,
): Promise<[ItemFields, FileLine]> {
  const { value, text, line } = await reader.value();
  const where = new FileLine(context, line);
  if (typeof value !== "object" || value === null || Array.isArray(value)) {
    throw where.error(`expected a JSON object, but found ${quoted(value)}`);
  }
  // JSON.parse silently drops duplicate names. Count the names cheaply (an unescaped quote and a
  // colon), and parse again only if there are more names than keys.
  if ((text.match(/(?<![^\\]\\)"\s*:/g)?.length ?? 0) > Object.keys(value).length) {
    const { members, named } = spellingOf(text);
    const duplicate = members.find(([name, each]) => {
      const last = named.get(name);
      return each !== last && each.text !== last?.text;
    });
    if (duplicate !== undefined) {
      throw where.error(`${quoted(duplicate[0])} is given twice`);
    }
  }
  return [value as ItemFields, where];
}
