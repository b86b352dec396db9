import { parseDuration } from "../runtime/duration.ts";

/** One row of a table of settings. `Value` is the type of the parsed setting. */
export interface Setting<Value> {
  readonly section: string;
  readonly help: string;
  readonly unit: string;
  /**
   * Describes the allowed values, for error messages and docs. If it begins with "the path of", a
   * relative value in a settings file begins at the folder of that file.
   */
  readonly allowed: string;
  /** The default value as text, as a user would write it. */
  readonly defaultText: string;
  /** Parses a value. Returns null when the value is not allowed. */
  readonly parse: (text: string) => Parsed<Value> | null;
  /** Whether the flag needs no value. Without a value, it means `true`. */
  readonly isSwitch: boolean;
  /** Whether the flag may be given several times. Its values are then joined with commas. */
  readonly isRepeatable?: boolean;
}

/** A parsed value. The object distinguishes the valid value null from a parse error. */
export interface Parsed<Value> {
  readonly value: Value;
}

/** Settings by name. `httpPort` has the flag `--http-port` and `FLOTILLA_HTTP_PORT`. */
export type SettingsTable = Readonly<Record<string, Setting<unknown>>>;

/** The types of a table's values, by the name of the setting. */
export type ValuesOf<Table extends SettingsTable> = {
  readonly [Name in keyof Table]: Table[Name] extends Setting<infer Value> ? Value : never;
};

/** Returns the flag of a setting, without the leading dashes. */
export function flagOf(name: string): string {
  return name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
}

/** Returns the environment variable of a setting. */
export function variableOf(name: string): string {
  return `FLOTILLA_${flagOf(name).replaceAll("-", "_").toUpperCase()}`;
}

/** Members that the row of every setting has. */
interface Common {
  readonly section: string;
  readonly help: string;
}

/** Declares a setting that is a whole number from `min` to `max`. */
export function integer(
  row: Common & { default: number; min: number; max: number; unit?: string },
): Setting<number> {
  const { min, max } = row;
  return {
    ...described(row, row.unit ?? "", `a whole number from ${min} to ${max}`),
    defaultText: String(row.default),
    parse: (text) => within(/^-?\d{1,15}$/.test(text) ? Number(text) : null, min, max),
  };
}

const byteUnits: Readonly<Record<string, number>> = {
  "": 1,
  KiB: 2 ** 10,
  MiB: 2 ** 20,
  GiB: 2 ** 30,
};

/** Declares a setting that is a size in bytes, such as `64KiB`, `1MiB` or `4096`. */
export function bytes(
  row: Common & { default: string; min: string; max: string },
): Setting<number> {
  const min = sizeOf(row.min) ?? 0;
  const max = sizeOf(row.max) ?? 0;
  return {
    ...described(
      row,
      "bytes",
      `a size from ${row.min} to ${row.max}: a whole number of bytes, or with a unit as in 64KiB`,
    ),
    defaultText: row.default,
    parse: (text) => within(sizeOf(text), min, max),
  };
}

function sizeOf(text: string): number | null {
  const match = /^(\d{1,12})([KMG]iB)?$/.exec(text);
  const factor = byteUnits[match?.[2] ?? ""];
  return match === null || factor === undefined ? null : Number(match[1]) * factor;
}

/** Declares a setting that is a time with a unit, such as `6h`. Its value is in milliseconds. */
export function duration(
  row: Common & { default: string; min: string; max: string },
): Setting<number> {
  const min = parseDuration(row.min) ?? 0;
  const max = parseDuration(row.max) ?? 0;
  return {
    ...described(row, "", `a time from ${row.min} to ${row.max}, such as 30m or 6h`),
    defaultText: row.default,
    parse: (text) => within(parseDuration(text), min, max),
  };
}

/** Declares a setting that is text. `check` decides whether the text is allowed. */
export function text(
  row: Common & { default: string; allowed: string; check: (text: string) => boolean },
): Setting<string> {
  return {
    ...described(row, "", row.allowed),
    defaultText: row.default,
    parse: (text) => (row.check(text) ? { value: text } : null),
  };
}

/**
 * Declares a setting that is text or null. Users write null as the word in `row.otherwise`, which
 * is also the default.
 */
export function optionalText(
  row: Common & { otherwise: string; allowed: string; check: (text: string) => boolean },
): Setting<string | null> {
  return {
    ...described(row, "", row.allowed),
    defaultText: row.otherwise,
    parse: (text) =>
      text === row.otherwise ? { value: null } : row.check(text) ? { value: text } : null,
  };
}

/** Declares a setting that is one of several words. */
export function choice<Word extends string>(
  row: Common & { default: Word; words: readonly Word[] },
): Setting<Word> {
  return {
    ...described(row, "", `one of ${row.words.join(", ")}`),
    defaultText: row.default,
    parse: (text) => {
      const word = row.words.find((each) => each === text);
      return word === undefined ? null : { value: word };
    },
  };
}

/** Declares a setting that is true or false. The flag without a value means true. */
export function toggle(row: Common & { default: boolean }): Setting<boolean> {
  return {
    ...described(row, "", "true or false"),
    isSwitch: true,
    defaultText: String(row.default),
    parse: (text) =>
      /^(true|1)$/i.test(text)
        ? { value: true }
        : /^(false|0)$/i.test(text)
          ? { value: false }
          : null,
  };
}

/** Like `toggle`, for a setting that is null unless it is given. */
export function optionalToggle(row: Common): Setting<boolean | null> {
  return { ...toggle({ ...row, default: false }), defaultText: "" };
}

/** Declares a setting with a parser of its own. */
export function parsed<Value>(
  row: Common & {
    default: string;
    allowed: string;
    parse: (text: string) => Parsed<Value> | null;
  },
): Setting<Value> {
  return { ...described(row, "", row.allowed), defaultText: row.default, parse: row.parse };
}

function described(row: Common, unit: string, allowed: string) {
  return { section: row.section, help: row.help, unit, allowed, isSwitch: false };
}

function within(value: number | null, min: number, max: number): Parsed<number> | null {
  return value === null || value < min || value > max ? null : { value };
}

/** Returns the settings with their names, grouped by section. */
export function sectionsOf(
  table: SettingsTable,
): ReadonlyMap<string, readonly [string, SettingsTable[string]][]> {
  return Map.groupBy(Object.entries(table), ([, { section }]) => section);
}

/** Returns the part of `--help` that lists the settings. */
export function helpText(table: SettingsTable): string {
  const lines: string[] = [];
  for (const [section, rows] of sectionsOf(table)) {
    lines.push("", `${section}:`);
    for (const [name, row] of rows) {
      const unit = row.unit === "" ? "" : `, ${row.unit}`;
      const standard = row.defaultText === "" ? "none" : row.defaultText;
      lines.push(`  --${flagOf(name).padEnd(30)} ${row.help} (${standard}${unit})`);
    }
  }
  return lines.join("\n");
}
