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
import type { Spelling } from "../../base/json-spelling.ts";
import { reasonOf, UsageError } from "../base/input.ts";
import { parseJson } from "../base/json-file.ts";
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
      ([each, { text }]) => text !== '""' || each === "endpoints",
    );
    return [
      name,
      Object.fromEntries(members.map(([each, value]) => [each, stringOf(value, each)])),
    ] as const;
  });
  return { current: stringOf(file.get("current"), "current") ?? null, contexts: new Map(saved) };
}

function membersOf(node: Spelling | undefined, names: readonly string[] | null): Spelling["named"] {
  if (node !== undefined && node.text !== "{") {
    throw new UsageError(`${contextPath()}: expected a JSON object`);
  }
  const unknown = node?.members.find(([name]) => names?.includes(name) === false)?.[0];
  if (unknown !== undefined) {
    throw new UsageError(`${contextPath()}: unknown member "${unknown}"; use ${names?.join(", ")}`);
  }
  return node?.named ?? new Map();
}

function stringOf(node: Spelling | undefined, name: string): string | undefined {
  if (node !== undefined && !/^("|null)/.test(node.text)) {
    throw new UsageError(`${contextPath()}: expected text in double quotes for "${name}"`);
  }
  return JSON.parse(node?.text ?? "null") ?? undefined;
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
