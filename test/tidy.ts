import { posix } from "node:path";
import ts from "typescript";
import { arrows, dependencyPlaces, layers } from "./tidy-layers.ts";
import {
  isDefaultExport,
  isExported,
  isListOfCases,
  lineOf,
  namesOf,
  parse,
  resolveImport,
  type ParsedFile,
  type SourceFile,
} from "./tidy-syntax.ts";
import { treeRules } from "./tidy-tree.ts";

export type Rule = keyof typeof syntaxRules | keyof typeof textRules | keyof typeof treeRules;

/** A broken rule, with the place and a description. */
export interface Violation {
  readonly rule: Rule;
  readonly path: string;
  readonly line: number;
  readonly what: string;
}

interface Finding {
  readonly line: number;
  readonly what: string;
}

export const fileLinesMax = 800;
export const functionLinesMax = 70;
export const columnsMax = 100;

/**
 * Code that must be deterministic. It may not use clocks, random numbers, timers, promises, input,
 * output or loggers.
 */
const purePlaces = [
  "cluster/types.ts",
  "cluster/assert.ts",
  "cluster/in-flight.ts",
  "cluster/halt.ts",
  "cluster/feature-level.ts",
  "cluster/raft/",
  "cluster/sharding/",
  "cluster/health/",
];

const impureNames = new Set(
  (
    "AbortSignal Atomics Date Intl Promise Worker clearImmediate clearInterval clearTimeout console crypto fetch global " +
    "globalThis performance process queueMicrotask require setImmediate setInterval setTimeout"
  ).split(" "),
);
/** Names of methods whose results are random or depend on the machine's locale. */
const impureMembers = /^(random|localeCompare|toLocale[A-Z]\w*)$/;

const timerNames = /^(setTimeout|setInterval|setImmediate)$/;

/**
 * Matches paths in home directories of developers. Paths inside containers, such as /data and /etc,
 * are allowed.
 */
const machinePath = /(?:^|[\s"'`(=:])(\/(?:home|root|Users|work)\/[A-Za-z0-9._-]+|[A-Z]:\\Users\\)/;

/**
 * Files whose comments must not be wider than `columnsMax`. A line that consists of one long word,
 * such as a URL, is allowed.
 */
const commented = /(\.(ts|mjs|js|proto|c|sh|ya?ml)|Dockerfile)$/;
const commentLine = /^\s*(\/?\*+|\/\/|#)\s+\S+\s/;

const shipped = ["client/", "cluster/", "server/", "storage/"];

/** Rules for one TypeScript file. */
const syntaxRules = {
  /**
   * Imports must only go in one direction, both between the parts of the program and between the
   * layers inside them.
   */
  arrows: (file) => [...checkArrows(file), ...checkLayers(file)],
  /** Routes for keys only translate. They use the keyspace, and know nothing of shards. */
  entrance: checkEntrance,
  /** Each dependency may be imported in one place only. */
  dependencies: checkDependencies,
  /** The results of code in `purePlaces` must depend only on its arguments. */
  purity: checkPurity,
  fileSize: checkFileSize,
  functionSize: checkFunctionSize,
  /** Every exported name must have a docstring. */
  docstrings: checkDocstrings,
  defaultExports: checkDefaultExports,
  /** Only the listed files may set timers. */
  timers: checkTimers,
} satisfies Record<string, (file: ParsedFile) => readonly Finding[]>;

/** Rules for the text of any file. */
const textRules = {
  machinePaths: checkMachinePaths,
  commentWidth: checkCommentWidth,
} satisfies Record<string, (file: SourceFile) => readonly Finding[]>;

/** Returns all violations in `files`. `timerFiles` are the files that may set timers. */
export function checkTidy(
  files: readonly SourceFile[],
  timerFiles: readonly string[],
): readonly Violation[] {
  const parsed = files.filter((file) => file.path.endsWith(".ts")).map(parse);
  return [
    ...rulesOf(syntaxRules).flatMap(([rule, check]) =>
      parsed
        .filter(({ path }) => rule !== "timers" || !timerFiles.includes(path))
        .flatMap((file) => check(file).map((found) => ({ rule, path: file.path, ...found }))),
    ),
    ...rulesOf(textRules).flatMap(([rule, check]) =>
      files.flatMap((file) => check(file).map((found) => ({ rule, path: file.path, ...found }))),
    ),
    ...rulesOf(treeRules).flatMap(([rule, check]) =>
      check(files, parsed).map((found) => ({ rule, ...found })),
    ),
  ];
}

function rulesOf<Name extends string, Check>(
  rules: Readonly<Record<Name, Check>>,
): readonly (readonly [Name, Check])[] {
  return Object.entries(rules) as unknown as readonly (readonly [Name, Check])[];
}

function isIn(path: string, places: readonly string[]): boolean {
  return places.some((place) => path.startsWith(place));
}

/**
 * Returns the part of the program to which a file belongs. This is a key of `arrows`, or null for
 * files at the root.
 */
function partOf(path: string): string | null {
  const fitting = Object.keys(arrows).filter((part) => path.startsWith(part));
  return fitting.sort((a, b) => b.length - a.length)[0] ?? null;
}

function checkArrows(file: ParsedFile): readonly Finding[] {
  const part = partOf(file.path);
  return file.imports.flatMap(({ target, line }) => {
    const path = resolveImport(file.path, target);
    if (path === null) {
      return [];
    }
    const allowed = part === null ? [] : [part, ...(arrows[part] ?? [])];
    return isIn(path, allowed)
      ? []
      : [{ line, what: `${part ?? "the root"} must not import ${path}` }];
  });
}

function checkLayers(file: ParsedFile): readonly Finding[] {
  const top = Object.keys(layers).find((folder) => file.path.startsWith(`${folder}/`)) ?? "";
  const rows = layers[top];
  if (rows === undefined) {
    return [];
  }
  const layerOf = (path: string): number => {
    const folder = posix.relative(top, posix.dirname(path)) || ".";
    return rows.findIndex(([folders]) => folders.split(" ").includes(folder));
  };
  const own = layerOf(file.path);
  if (own === -1) {
    const what = `${posix.dirname(file.path)} is in no layer: add it to \`layers\` in tidy-layers.ts`;
    return [{ line: 1, what }];
  }
  return file.imports.flatMap(({ target, line }) => {
    const path = resolveImport(file.path, target);
    const isOwn = path !== null && posix.dirname(path) === posix.dirname(file.path);
    if (path === null || isOwn || !path.startsWith(`${top}/`) || layerOf(path) < own) {
      return [];
    }
    return [{ line, what: `${path} is not in a layer below: see \`layers\` in tidy-layers.ts` }];
  });
}

const keyRoutes = /^server\/protocols\/http\/(kv|batch|locks|queues|ttl-groups|watch|forms)\//;
/** Places behind the keyspace. HTTP may not import them; `cluster/` only counts for key routes. */
const behindKeyspace =
  /^server\/(routing\/|data\/(locks\/|queues\/(take-requests|waiting-line)|keyspace\/(gatekeeper|readiness|rights-checker|shard-rules)))/;
const shardLookUps = /^(service|ring|shardOf|shardsOf|shardOfPrefix|queryShard|hasFeature)$/;

function checkEntrance(file: ParsedFile): readonly Finding[] {
  if (!file.path.startsWith("server/protocols/http/")) {
    return [];
  }
  const isKeyRoute = keyRoutes.test(file.path);
  const imported = file.imports.flatMap(({ target, line }) => {
    const path = resolveImport(file.path, target) ?? "";
    const isOfCluster = path.startsWith("cluster/") && path !== "cluster/documents/schema.ts";
    const isBehind = behindKeyspace.test(path) || (isKeyRoute && isOfCluster);
    return isBehind ? [{ line, what: `use server/data/keyspace instead of ${path}` }] : [];
  });
  const used = file.nodes
    .filter((node) => isKeyRoute && ts.isIdentifier(node) && shardLookUps.test(node.text))
    .map((node) => ({ line: lineOf(node), what: `a key route must not use ${node.getText()}` }));
  return [...imported, ...used];
}

function checkDependencies(file: ParsedFile): readonly Finding[] {
  if (!isIn(file.path, shipped)) {
    return [];
  }
  return file.imports.flatMap(({ target, line }) => {
    if (target.startsWith(".") || target.startsWith("node:")) {
      return [];
    }
    const name = Object.keys(dependencyPlaces).find((known) => {
      return known.endsWith("/") ? target.startsWith(known) : isIn(`${target}/`, [`${known}/`]);
    });
    const place = name === undefined ? undefined : dependencyPlaces[name];
    if (place !== undefined && isIn(file.path, place.split(" or "))) {
      return [];
    }
    return [{ line, what: `only ${place ?? "nobody"} may import ${target}` }];
  });
}

function checkPurity(file: ParsedFile): readonly Finding[] {
  if (!isIn(file.path, purePlaces)) {
    return [];
  }
  const imported = file.imports
    .filter(({ target }) => !target.startsWith("."))
    .map(({ target, line }) => ({ line, what: `pure code must not import ${target}` }));
  const used = file.nodes.flatMap((node): readonly Finding[] => {
    const name = impureNameOf(node);
    return name === null ? [] : [{ line: lineOf(node), what: `pure code must not use ${name}` }];
  });
  return [...imported, ...used];
}

function impureNameOf(node: ts.Node): string | null {
  if (ts.isAwaitExpression(node) || node.kind === ts.SyntaxKind.AsyncKeyword) {
    return node.kind === ts.SyntaxKind.AsyncKeyword ? "async" : "await";
  }
  if (node.kind === ts.SyntaxKind.AwaitKeyword && ts.isForOfStatement(node.parent)) {
    return "for await";
  }
  if (!ts.isIdentifier(node)) {
    return null;
  }
  const isMember = ts.isPropertyAccessExpression(node.parent) && node.parent.name === node;
  if (isMember) {
    const isOwn = node.text === "random" && node.parent.expression.getText() !== "Math";
    return impureMembers.test(node.text) && !isOwn ? node.text : null;
  }
  return impureNames.has(node.text) && !isDeclaredName(node) ? node.text : null;
}

/**
 * Returns whether this identifier declares a name, such as a field or a key, instead of using a
 * global name.
 */
function isDeclaredName(node: ts.Identifier): boolean {
  const { parent } = node;
  return (
    (ts.isPropertyAssignment(parent) ||
      ts.isPropertySignature(parent) ||
      ts.isPropertyDeclaration(parent) ||
      ts.isMethodSignature(parent) ||
      ts.isMethodDeclaration(parent)) &&
    parent.name === node
  );
}

function checkFileSize(file: ParsedFile): readonly Finding[] {
  const lines = file.text.trimEnd().split("\n").length;
  return lines > fileLinesMax ? [{ line: 1, what: `the file has ${lines} lines` }] : [];
}

function checkFunctionSize(file: ParsedFile): readonly Finding[] {
  return file.nodes.flatMap((node): readonly Finding[] => {
    if (!ts.isFunctionLike(node) || (file.path.startsWith("test/") && isListOfCases(node))) {
      return [];
    }
    const line = lineOf(node);
    const last = file.tree.getLineAndCharacterOfPosition(node.end).line + 1;
    const lines = last - line + 1;
    return lines > functionLinesMax ? [{ line, what: `a function has ${lines} lines` }] : [];
  });
}

function checkDocstrings(file: ParsedFile): readonly Finding[] {
  if (file.path.startsWith("test/")) {
    return [];
  }
  const exported = file.tree.statements.filter(isExported);
  const documented = new Set(
    exported.filter((node) => ts.getJSDocCommentsAndTags(node).length > 0).flatMap(namesOf),
  );
  return exported.flatMap((node) =>
    namesOf(node)
      .filter((name) => !documented.has(name))
      .map((name) => ({ line: lineOf(node), what: `${name} has no docstring` })),
  );
}

function checkDefaultExports(file: ParsedFile): readonly Finding[] {
  return file.tree.statements
    .filter(isDefaultExport)
    .map((node) => ({ line: lineOf(node), what: "exports have names" }));
}

function checkTimers(file: ParsedFile): readonly Finding[] {
  if (!isIn(file.path, shipped)) {
    return [];
  }
  const imported = file.imports
    .filter(({ target }) => target.startsWith("node:timers"))
    .map(({ target, line }) => ({ line, what: `imports ${target}` }));
  const used = file.nodes
    .filter((node) => ts.isIdentifier(node) && timerNames.test(node.text))
    .map((node) => ({ line: lineOf(node), what: `uses ${node.getText()}` }));
  return [...imported, ...used];
}

function checkMachinePaths(file: SourceFile): readonly Finding[] {
  return file.text.split("\n").flatMap((text, index) => {
    const found = machinePath.exec(text)?.[1];
    const what = `names a path of some machine: ${found}`;
    return found === undefined ? [] : [{ line: index + 1, what }];
  });
}

function checkCommentWidth(file: SourceFile): readonly Finding[] {
  if (!commented.test(file.path)) {
    return [];
  }
  return file.text.split("\n").flatMap((text, index) => {
    const isTooWide = text.length > columnsMax && commentLine.test(text);
    return isTooWide ? [{ line: index + 1, what: `a comment of ${text.length} columns` }] : [];
  });
}
