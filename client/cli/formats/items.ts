/** The keys of a file, and the rules for their fields, which all formats share. */
import {
  jobJson,
  jobJsonForm,
  jobOfJson,
  type JobJson,
} from "../../../storage/backup/records/job-json.ts";
import { durationMsOf } from "../../../cluster/documents/duration.ts";
import type { LargeValue } from "../../base/values.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { FileError } from "../base/text-file.ts";

/** One key of a file. */
export interface ImportItem {
  readonly key: Buffer;
  /** Empty if `large` is set. */
  readonly value: Buffer;
  /** A value that came in parts. It can be read until the file's next key is. */
  readonly large?: LargeValue & { readonly read: () => AsyncIterable<Uint8Array> };
  readonly contentType: string;
  /** Null if the key does not expire, 0 if it has expired. */
  readonly ttlMs: number | null;
  /** Name of the key's TTL group. `ttlMs` is then the remaining time of the group. */
  readonly group?: Buffer;
  /** The delay and the failures of a key in a queue. */
  readonly job?: JobJson;
  /** The line on which the key begins, or 0 if the key comes from no file. */
  readonly line: number;
}

/** The name and the options of the file that is being read. */
export interface ReadContext {
  readonly name: string;
  /** Whether to accept a file that lacks keys or values. */
  readonly mayBePartial: boolean;
  /** Whether to accept keys whose lease, or other fields, cannot be stored. */
  readonly dropsLeases?: boolean;
  readonly dropsFields?: boolean;
  /** Whether large values will be read. Otherwise they are only checked. */
  readonly keepsLarge?: boolean;
  /** Tells the user about something odd in the file. Repetitions are dropped. */
  warn(text: string): void;
}

/** The fields of one key, by name. */
export type ItemFields = Readonly<Record<string, unknown>>;

/** Maximum length of the text of one key, in characters. It limits the memory of an import. */
export const itemCharactersMax = 128 * 1024 * 1024;

/** The longest time to live that a node accepts: ten years. */
export const ttlMsMax = 3650 * 86_400_000;
/** A new leader extends deadlines, so an export can have slightly more than `ttlMsMax`. */
const ttlExcessMsMax = 60_000;

/** Content type of bytes. */
export const bytesType = "application/octet-stream";
const textType = "text/plain; charset=utf-8";
/** The values of an HTTP header. Nodes apply the same rule. */
const contentTypePattern = /^(?![\t ])[\t\x20-\x7e\x80-\xff]{1,255}(?<![\t ])$/;

const knownNames = new Set([
  ...["key", "key64", "value", "encoding", "content_type", "expires_in_ms", "ttl", "ttl_ms"],
  ...["ttl_group", "ttl_group64"],
  // The cluster assigns these.
  ...["revision", "create_revision", "version"],
  ...["export_start", "export_count", "large"],
]);
/** Unknown fields with such names are probably meant to change what is stored. */
const meaningfulName = /^(op|keys?|values?)$|ttl|tll|expir|lease|enco?d|64|content|^type|match/i;

/** A line of a file. Its methods convert fields, and their errors name this line. */
export class FileLine {
  readonly #context: ReadContext;
  readonly line: number;

  constructor(context: ReadContext, line: number) {
    this.#context = context;
    this.line = line;
  }

  /** Returns the error for a mistake in this line. */
  error(cause: string): FileError {
    return new FileError(this.#context.name, this.line, cause);
  }

  /**
   * Converts the fields of a line of `export`, or of a row with the same names.
   *
   * @param isFlatFile whether these fields are the whole file, and could be keys themselves
   */
  item(fields: ItemFields, isFlatFile = false): ImportItem {
    const { key, key64, value, encoding } = fields;
    if ((key ?? key64 ?? null) === null || typeof value !== "string") {
      const cause = `expected the fields "key" and "value", both with text in quotes, but found ${quoted(fields)}`;
      const advice = isFlatFile ? "; for a flat JSON object, use --format json" : "";
      throw new Exit(exitCodes.error, this.error(cause + advice).message);
    }
    this.#checkNames(fields);
    if (key !== undefined && key64 !== undefined) {
      throw this.error(`there is both "key" and "key64"`);
    }
    const form = String(encoding ?? "utf8").toLowerCase();
    if (!["utf8", "utf-8", "base64"].includes(form)) {
      throw this.error(`"encoding" must be utf8 or base64, not ${quoted(encoding)}`);
    }
    const isBase64 = form === "base64";
    const ttlMs = this.#ttlMs(fields);
    return {
      key: key === undefined ? this.base64(key64, "key64") : this.text(key, "key"),
      value: isBase64 ? this.base64(value, "value") : this.text(value, "value"),
      contentType: this.#contentType(fields["content_type"] ?? (isBase64 ? bytesType : textType)),
      ttlMs,
      ...this.#group(fields, ttlMs),
      ...this.#job(fields),
      line: this.line,
    };
  }

  /** Throws if a field that cannot be stored has a value, unless the user has given it up. */
  drop(name: string, field: unknown): void {
    if ((field ?? "") !== "" && this.#context.dropsFields !== true) {
      throw this.error(`the field ${quoted(name)} cannot be stored; --drop-fields leaves it out`);
    }
  }

  /** Throws because the file lacks something, unless the user has accepted that. */
  lack(cause: string): void {
    if (!this.#context.mayBePartial) {
      throw this.error(`${cause}; --partial accepts such a file`);
    }
    this.#context.warn(cause);
  }

  /** Returns the UTF-8 of a field. */
  text(field: unknown, name: string): Buffer {
    if (typeof field !== "string") {
      throw this.error(`"${name}" must be text in quotes, not ${quoted(field)}`);
    }
    if (/\p{Surrogate}/u.test(field)) {
      throw this.error(`"${name}" has half of a surrogate pair, which is not text`);
    }
    return Buffer.from(field);
  }

  /** Decodes a field in base64 or base64url. Node.js alone would skip wrong characters. */
  base64(field: unknown, name: string): Buffer {
    const text = typeof field === "string" ? field.replace(/[\r\n]/g, "") : "?";
    const bytes = Buffer.from(text, "base64");
    const again = bytes.toString(/[-_]/.test(text) ? "base64url" : "base64");
    if (again.replace(/==?$/, "") !== text.replace(/==?$/, "")) {
      throw this.error(`"${name}" is not base64: ${quoted(field)}`);
    }
    return bytes;
  }

  #checkNames(fields: ItemFields): void {
    for (const name of Object.keys(fields).filter((each) => !knownNames.has(each))) {
      if (name === "job_state" && (fields[name] === null || jobFieldsOf(fields[name]) !== null)) {
        continue;
      }
      if (meaningfulName.test(name)) {
        const known = "key, key64, value, encoding, content_type, ttl, ttl_group and expires_in_ms";
        throw this.error(`the field ${quoted(name)} is unknown; the fields are ${known}`);
      }
      this.drop(name, fields[name]);
    }
  }

  #contentType(field: unknown): string {
    if (typeof field !== "string" || !contentTypePattern.test(field)) {
      throw this.error(`"content_type" must be an HTTP header of 1 to 255 characters`);
    }
    return field;
  }

  #group(fields: ItemFields, ttlMs: number | null): Pick<ImportItem, "group"> {
    const { ttl_group: text = null, ttl_group64: encoded = null } = fields;
    if (text === null && encoded === null) {
      return {};
    }
    if (text !== null && encoded !== null) {
      throw this.error(`there is both "ttl_group" and "ttl_group64"`);
    }
    const group =
      text === null ? this.base64(encoded, "ttl_group64") : this.text(text, "ttl_group");
    if (group.length === 0 || ttlMs === null) {
      throw this.error(`a TTL group needs a name, and its time in "expires_in_ms" or "ttl"`);
    }
    return { group };
  }

  #job({ job_state: field }: ItemFields): Pick<ImportItem, "job"> {
    const given = jobFieldsOf(field);
    if (given === null) {
      return {};
    }
    const job = jobOfJson(given);
    if (job === undefined) {
      const [name, value] = Object.entries(given).find(
        ([each, it]) => jobOfJson({ attempts: 0, [each]: it }) === undefined,
      ) ?? ["attempts"];
      const found = `its ${quoted(name)} is ${value === undefined ? "missing" : quoted(value)}`;
      throw this.error(`"job_state" must be ${jobJsonForm}, but ${found}`);
    }
    return { job: jobJson(job) };
  }

  #ttlMs({ ttl = null, expires_in_ms: left, ttl_ms: whole }: ItemFields): number | null {
    const name = left === undefined ? "ttl_ms" : "expires_in_ms";
    const given = (left === undefined ? whole : left) ?? null;
    if (given === null) {
      return ttl === null || ttl === "none" ? null : this.#durationMs(ttl);
    }
    if (ttl !== null) {
      throw this.error(`there is both "ttl" and "${name}"`);
    }
    const ms = typeof given === "string" && /^\d+$/.test(given) ? Number(given) : given;
    if (typeof ms !== "number" || ms < 0 || ms > ttlMsMax + ttlExcessMsMax) {
      throw this.error(`"${name}" must be milliseconds up to ten years, not ${quoted(given)}`);
    }
    return Math.min(Math.ceil(ms), ttlMsMax);
  }

  #durationMs(ttl: unknown): number {
    const ms = typeof ttl === "string" ? Math.ceil(durationMsOf(ttl) ?? 0) : 0;
    if (ms < 1 || ms > ttlMsMax) {
      throw this.error(
        `"ttl" must be a duration from 1ms to 3650d, such as 30s, not ${quoted(ttl)}`,
      );
    }
    return ms;
  }
}

/**
 * Returns the members of a `job_state`. Converters write it as JSON in a text, its numbers as text,
 * and null for what it lacks. Returns null for the data of another program under this name.
 */
function jobFieldsOf(field: unknown): ItemFields | null {
  let members: [string, unknown][];
  try {
    members = Object.entries((typeof field === "string" ? JSON.parse(field) : field) ?? {});
  } catch {
    return null;
  }
  if (!members.some(([name]) => ["attempts", "last_error", "delay_ms"].includes(name))) {
    return null;
  }
  const read = (name: string, value: unknown): unknown =>
    name !== "last_error" && typeof value === "string" && /^\d+$/.test(value) ? +value : value;
  return Object.fromEntries(
    members.flatMap(([name, value]) => (value === null ? [] : [[name, read(name, value)]])),
  );
}

/** Returns the beginning of something from a file, in a form that is safe for a terminal. */
export function quoted(field: unknown): string {
  const text = (JSON.stringify(field) ?? "nothing").replace(/\p{Cc}/gu, "?");
  return text.length > 60 ? `${text.slice(0, 59)}…` : text;
}

/** Returns the size of a key's value. */
export function sizeOf({ large, value }: ImportItem): number {
  return large?.sizeBytes ?? value.length;
}
