import { isOfService, nearest } from "../../../cluster/daemon/unknown-names.ts";
import { flagOf, variableOf, type SettingsTable } from "./setting-kinds.ts";

/** Where the value of a setting comes from. */
export type SettingSource = "flag" | "environment" | "file" | "default";

/** The values of all settings, and the errors that were found while reading them. */
export interface SettingValues {
  readonly values: ReadonlyMap<string, unknown>;
  /** The text of each value, for `--print-config`. */
  readonly texts: ReadonlyMap<string, { readonly text: string; readonly source: SettingSource }>;
  /** Flags that are not settings, such as `--help`. */
  readonly commands: ReadonlySet<string>;
  /** Error messages, one sentence each. */
  readonly errors: readonly string[];
}

/**
 * Reads all settings of a table. A flag takes precedence over an environment variable, and that
 * over a variable of the settings file. Returns all errors, not only the first.
 */
export function readSettings(
  table: SettingsTable,
  commands: readonly string[],
  argv: readonly string[],
  env: Readonly<Record<string, string | undefined>>,
  file: Readonly<Record<string, string>> = {},
): SettingValues {
  const errors: string[] = [];
  const given = readFlags(table, commands, argv, errors);
  const values = new Map<string, unknown>();
  const texts = new Map<string, { text: string; source: SettingSource }>();
  for (const [name, row] of Object.entries(table)) {
    const flag = given.flags.get(name);
    // An empty variable counts as not set, because `${NAME:-}` in a compose file produces one.
    const text = env[variableOf(name)] ?? "";
    const variable = text === "" || isOfService(variableOf(name), text) ? undefined : text;
    const written = flag ?? variable ?? file[variableOf(name)];
    if (written === undefined) {
      values.set(name, row.parse(row.defaultText)?.value ?? null);
      texts.set(name, { text: row.defaultText, source: "default" });
      continue;
    }
    const result = row.parse(written);
    const source: SettingSource =
      flag !== undefined ? "flag" : variable !== undefined ? "environment" : "file";
    if (result === null) {
      const by = source === "flag" ? `--${flagOf(name)}` : variableOf(name);
      const other = source === "flag" ? variableOf(name) : `--${flagOf(name)}`;
      // An address may have a password in it.
      const shown = JSON.stringify(written.replace(/:\/\/.*@/s, "://...@"));
      errors.push(`${by} (${other}) is ${shown}; it must be ${row.allowed}`);
    } else {
      values.set(name, result.value);
    }
    texts.set(name, { text: written, source });
  }
  return { values, texts, commands: given.commands, errors };
}

interface GivenFlags {
  readonly flags: ReadonlyMap<string, string>;
  readonly commands: ReadonlySet<string>;
}

function readFlags(
  table: SettingsTable,
  knownCommands: readonly string[],
  argv: readonly string[],
  errors: string[],
): GivenFlags {
  const names = new Map(Object.keys(table).map((name) => [flagOf(name), name]));
  const known = [...names.keys(), ...knownCommands];
  const flags = new Map<string, string>();
  const commands = new Set<string>();
  for (let at = 0; at < argv.length; at++) {
    const argument = argv[at] ?? "";
    const match = /^--([^=]+)(?:=(.*))?$/s.exec(argument);
    const flag = match?.[1];
    if (flag === undefined) {
      errors.push(`${JSON.stringify(argument)} is not a flag; flags begin with --`);
      continue;
    }
    if (knownCommands.includes(flag)) {
      commands.add(flag);
      continue;
    }
    const name = names.get(flag);
    if (name === undefined) {
      errors.push(unknownFlag(flag, known));
      // Skip the next argument if it is probably the value of the unknown flag.
      at += match?.[2] === undefined && argv[at + 1]?.startsWith("--") === false ? 1 : 0;
      continue;
    }
    const earlier = flags.has(name) ? `${flags.get(name)},` : "";
    const before = table[name]?.isRepeatable === true ? earlier : "";
    if (before !== earlier) {
      errors.push(`--${flag} is given twice`);
    }
    const next = argv[at + 1];
    const hasValue = next !== undefined && !next.startsWith("--");
    if (match?.[2] !== undefined) {
      flags.set(name, before + match[2]);
    } else if (hasValue) {
      flags.set(name, before + next);
      at += 1;
    } else if (table[name]?.isSwitch === true) {
      flags.set(name, "true");
    } else {
      errors.push(`--${flag} has no value; it must be ${table[name]?.allowed}`);
    }
  }
  return { flags, commands };
}

function unknownFlag(flag: string, known: readonly string[]): string {
  const meant = nearest(flag, known);
  const hint = meant === null ? "--help lists all flags" : `did you mean --${meant}?`;
  return `--${flag} is not a flag of this program; ${hint}`;
}
