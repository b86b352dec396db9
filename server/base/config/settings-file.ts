import { readFileSync, statSync } from "node:fs";
import { dirname, isAbsolute, resolve } from "node:path";
import tls from "node:tls";
import { clientVariables, nearestVariable } from "../../../cluster/daemon/unknown-names.ts";
import { messageOf } from "../../../cluster/errors.ts";
import { decodeText } from "../../../cluster/text-file.ts";
import { mistakeIn } from "../../../storage/backup/targets/open-target.ts";
import { mistakeInPath } from "./paths.ts";
import { type Setting, type SettingsTable, variableOf } from "./setting-kinds.ts";
import {
  authoritiesVariable,
  type Environment,
  isLibraryPath,
  libraryVariables,
} from "./variables.ts";

/** The content of the file of `--config`. */
export interface SettingsFile {
  /** The variables that have a value. Paths are absolute. */
  readonly variables: Readonly<Record<string, string>>;
  /** Error messages. They repeat no value and no line, because the file may have secrets. */
  readonly errors: readonly string[];
}

const fileKiBMax = 256;
const errorsMax = 20;
/** The beginning of a line that was appended to a file without a final line end. */
const appended = /(FLOTILLA|AWS|OTEL|NODE_EXTRA)_[A-Z\d_]+=/;
/** A comment may mention a variable, but not in the middle of a word or as the value of another. */
const appendedToComment = new RegExp(`(^\\s*[#;]|\\s#).*([A-Za-z\\d./]|[A-Z]=)${appended.source}`);
const appendedText = "runs into another variable. Put each on a line of its own";

/** The reason why a line is refused. */
class Refusal extends Error {}

/**
 * Reads a file of lines NAME=VALUE. Shells, systemd and Docker each read such lines in their own
 * way, so a value that could have two meanings is refused.
 */
export function readSettingsFile(path: string, table: SettingsTable): SettingsFile {
  let lines: readonly string[];
  try {
    lines = readSettingsText(path).split(/\r*\n|[\r\u0085\u2028\u2029]/);
  } catch (error) {
    return { variables: {}, errors: [`the settings file cannot be read: ${messageOf(error)}`] };
  }
  const rows = new Map(Object.entries(table).map(([name, row]) => [variableOf(name), row]));
  rows.delete(variableOf("config"));
  const known = [...rows.keys(), ...libraryVariables];
  const variables: Record<string, string> = {};
  const errors: string[] = [];
  const seen = new Map<string, number>();
  for (const [at, line] of lines.entries()) {
    const hidesVariable = appendedToComment.test(line);
    if (/^\s*([#;]|$)/.test(line) && !hidesVariable) {
      continue;
    }
    if (errors.length === errorsMax) {
      errors.push(`${path}:${at + 1}: the rest of the file was not checked`);
      break;
    }
    try {
      if (hidesVariable) {
        throw new Refusal(`a comment ${appendedText}`);
      }
      const [name, written] = partsOf(line, known);
      if (seen.has(name)) {
        throw new Refusal(`${name} is given twice, first in line ${seen.get(name)}`);
      }
      seen.set(name, at + 1);
      const value = unquoted(name, written);
      if (value !== "") {
        variables[name] = checked(name, value, rows.get(name), dirname(path));
      }
    } catch (error) {
      if (!(error instanceof Refusal)) {
        throw error;
      }
      errors.push(`${path}:${at + 1}: ${error.message}`);
    }
  }
  return { variables, errors };
}

function readSettingsText(path: string): string {
  const entry = statSync(path);
  if (!entry.isFile()) {
    throw new Error(`${path} is ${entry.isDirectory() ? "a folder" : "not a regular file"}`);
  }
  if (entry.size > fileKiBMax * 1024) {
    throw new Error(`${path} is larger than ${fileKiBMax} KiB`);
  }
  return decodeText(readFileSync(path), path);
}

/** Returns the name of a line, which is one of `known`, and all that follows the equals sign. */
function partsOf(line: string, known: readonly string[]): readonly [string, string] {
  const [, name, written = ""] = /^(?:export\s+)?([\w.-]{1,80})\s*=(.*)$/.exec(line.trim()) ?? [];
  if (name === undefined) {
    throw new Refusal("this line must be NAME=VALUE, or a comment that begins with #");
  }
  if (!known.includes(name)) {
    throw new Refusal(unknownName(name, known));
  }
  return [name, written];
}

function unknownName(name: string, known: readonly string[]): string {
  if (clientVariables.includes(name)) {
    return `${name} is for the command and the clients, which do not read this file`;
  }
  if (name === "AWS_CA_BUNDLE") {
    return `${name} has no effect on a node; use ${authoritiesVariable}`;
  }
  if (/^(FLOTILLA_CONFIG|NODE_OPTIONS|NODE_COMPILE_CACHE|UV_THREADPOOL_SIZE)$/.test(name)) {
    return `${name} is needed before this file is read; set it in the environment`;
  }
  const meant = nearestVariable(name, known);
  if (meant !== null) {
    return `${name} is not a setting; did you mean ${meant}?`;
  }
  // A secret in base64 that has slipped into a line of its own also ends with an equals sign.
  const shown = /^[A-Z]+(_[A-Z\d]+)+$/.test(name) ? name : "the name in this line";
  return `${shown} is not a setting; --help lists all settings`;
}

/** Returns a value without its quotes and its comment. */
function unquoted(name: string, written: string): string {
  const [, single, double] = /^\s*(?:'([^']*)'|"([^"]*)")(?:\s+#.*)?$/.exec(written) ?? [];
  // The end of `/mnt/disk #2` may be no comment.
  const value = single ?? double ?? written.replace(/\s#(?!\d).*/, "").trim();
  const isBare = single === undefined && double === undefined;
  const quote = "Put the value in single quotes if it is meant so";
  const signs: readonly (readonly [applies: boolean, sign: RegExp, what: string])[] = [
    [true, /\p{Cc}|\p{Cf}|[^\S ]/u, "has a tab or another invisible character"],
    [true, /^[‘’‚“”„«»]|[‘’“”«»]$/, `has typographic quotes. Use ' or "`],
    [isBare, appended, appendedText],
    [isBare, /["']/, "has quotes that do not enclose the whole value on one line"],
    [!isBare, /^ | $/, "begins or ends with a space"],
    [single === undefined, /[$`]/, `has $ or \`, but this file replaces no variables. ${quote}`],
    [single === undefined, /\\/, `has \\, but this file has no escapes. ${quote}`],
    [isBare, /#/, `has a # that may begin a comment. ${quote}, or put spaces around the #`],
    [isBare, /(?<!,) |[;<>]|^=|,$/, `has a space or a stray sign, such as ; or <. ${quote}`],
  ];
  const found = signs.find(([applies, sign]) => applies && sign.test(value));
  if (found !== undefined) {
    throw new Refusal(`${name} ${found[2]}`);
  }
  return value;
}

/** Checks a value, even if a flag will override it. A relative path begins at `folder`. */
function checked(
  name: string,
  value: string,
  row: Setting<unknown> | undefined,
  folder: string,
): string {
  const parsed = row?.parse(value);
  if (parsed === null) {
    throw new Refusal(`${name} must be ${row?.allowed}`);
  }
  const isPath = row === undefined ? isLibraryPath(name) : row.allowed.startsWith("the path of");
  if (!isPath || parsed?.value === null || (value === "-" && row?.allowed.endsWith("or -"))) {
    return value;
  }
  const isTarget = row?.allowed.includes("s3://") === true;
  const mistake = isTarget ? mistakeIn(value) : mistakeInPath(value);
  if (mistake !== null) {
    throw new Refusal(`${name} ${mistake}`);
  }
  return isAbsolute(value) || /^s3:/i.test(value) ? value : resolve(folder, value);
}

/**
 * Adds the file's variables for libraries to `env`, unless it has them. Returns an error if one of
 * them cannot take effect, and otherwise null.
 */
export function exportVariables({ variables }: SettingsFile, env: Environment): string | null {
  const authorities = env[authoritiesVariable] ? undefined : variables[authoritiesVariable];
  try {
    if (authorities !== undefined) {
      trust(authorities);
    }
  } catch (error) {
    return `${authoritiesVariable} of the settings file cannot be used: ${messageOf(error)}`;
  }
  for (const name of libraryVariables.filter((each) => each in variables)) {
    env[name] ||= variables[name];
  }
  return null;
}

/** Adds authorities to those of the process. Node.js reads their variable only at its start. */
function trust(path: string): void {
  if (typeof tls.setDefaultCACertificates !== "function") {
    throw new Error("this version of Node.js reads it only from the environment");
  }
  const pem = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
  const certificates = decodeText(readFileSync(path), path).match(pem);
  if (certificates === null) {
    throw new Error(`${path} has no certificate in the format PEM`);
  }
  tls.setDefaultCACertificates([...tls.getCACertificates(), ...certificates]);
}
