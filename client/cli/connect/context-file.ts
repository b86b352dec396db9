/** Reads and writes the file with the saved clusters. */
import {
  existsSync,
  mkdirSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { homedir } from "node:os";
import { dirname, join } from "node:path";
import { reasonOf } from "../base/input.ts";
import { parseJson, type JsonNode } from "../base/json-file.ts";
import { FileError } from "../base/text-file.ts";
import { readText } from "./credentials.ts";

/** The settings that a context can have. */
export const contextMembers = ["endpoints", "token", "ca", "cert", "key"] as const;

/**
 * How to reach a cluster. Certificates are given as file names. A token is given as text or as
 * `@file`.
 */
export type Context = { readonly [Name in (typeof contextMembers)[number]]?: string | undefined };

/** The file with all contexts, and the name of the one in use. */
export interface ContextFile {
  readonly current: string | null;
  readonly contexts: ReadonlyMap<string, Context>;
}

/** Returns the path of the context file. */
export function contextPath(): string {
  const folder = process.env["XDG_CONFIG_HOME"] || join(homedir(), ".config");
  return process.env["FLOTILLA_CONTEXTS"] || join(folder, "flotilla", "contexts.json");
}

/** Reads the context file. Without one, there are no contexts. */
export function readContexts(): ContextFile {
  const path = contextPath();
  const text = existsSync(path) ? readText(path) : "";
  if (text.trim() === "") {
    return { current: null, contexts: new Map() };
  }
  const file = membersOf(parseJson(text, path), ["current", "contexts"]);
  const saved = [...membersOf(file.get("contexts"), null)].map(([name, node]) => {
    const members = [...membersOf(node, contextMembers)].filter(
      // Empty endpoints stay an error, because the default is another cluster.
      ([each, { value }]) => value !== "" || each === "endpoints",
    );
    return [
      name,
      Object.fromEntries(members.map(([each, value]) => [each, stringOf(value)])),
    ] as const;
  });
  return { current: stringOf(file.get("current")) ?? null, contexts: new Map(saved) };
}

function membersOf(
  node: JsonNode | undefined,
  names: readonly string[] | null,
): ReadonlyMap<string, JsonNode> {
  if (node !== undefined && node.type !== "object") {
    throw new FileError(contextPath(), node.line, "expected a JSON object");
  }
  for (const [name, { line }] of node?.value ?? []) {
    if (names?.includes(name) === false) {
      throw new FileError(contextPath(), line, `unknown member "${name}"; use ${names.join(", ")}`);
    }
  }
  return node?.value ?? new Map();
}

function stringOf(node: JsonNode | undefined): string | undefined {
  if (node === undefined || node.value === null) {
    return undefined;
  }
  if (node.type !== "text") {
    throw new FileError(contextPath(), node.line, "expected text in double quotes");
  }
  return node.value;
}

/**
 * Replaces the context file in one step, so that a full disk does not destroy it. Only its owner
 * can read it, because it can contain tokens.
 */
export function writeContexts({ current, contexts }: ContextFile): void {
  const path = existsSync(contextPath()) ? realpathSync(contextPath()) : contextPath();
  const draft = `${path}.${process.pid}`;
  const text = `${JSON.stringify({ current, contexts: Object.fromEntries(contexts) }, null, 2)}\n`;
  try {
    if (existsSync(path) && !statSync(path).isFile()) {
      throw new Error("it is not a regular file");
    }
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    writeFileSync(draft, text, { mode: 0o600, flush: true });
    renameSync(draft, path);
  } catch (cause) {
    rmSync(draft, { force: true });
    throw new Error(`${path} cannot be written: ${reasonOf(cause)}`, { cause });
  }
}
