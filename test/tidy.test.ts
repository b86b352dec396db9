import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import type { SourceFile } from "./tidy-syntax.ts";
import { tableColumnsMax } from "./tidy-tree.ts";
import { checkTidy, columnsMax, fileLinesMax, functionLinesMax } from "./tidy.ts";
import type { Rule, Violation } from "./tidy.ts";

const root = join(import.meta.dirname, "..");

/**
 * Files that may set timers, with the reason. All other code gets the time as ticks or deadlines.
 */
const timerFiles: Readonly<Record<string, string>> = {
  "client/base/real-time.ts": "real time while a test has fake timers",
  "client/base/time.ts": "deadlines of calls, and renewals of locks",
  "cluster/transport/dial.ts": "a connection attempt that takes too long",
  "cluster/transport/peer-finder.ts": "a lookup of a host name that takes too long",
  "cluster/transport/peer-link.ts": "the pause before the next attempt; evidence that comes late",
  "cluster/transport/probe.ts": "a port that neither answers nor refuses",
  "cluster/transport/stall-check.ts": "the pause between the probes of a silent peer",
  "cluster/transport/peer-stream.ts": "a stream that does not end by itself",
  "cluster/transport/snapshot-stream.ts": "a snapshot that has stalled",
  "cluster/transport/socket-messages.ts":
    "a caller that is silent, or does not prove itself in time",
  "storage/disk/level-writes.ts": "the binding does not report that a flush has begun",
  "storage/disk/state-iterator.ts": "lets requests run between two slices of a scan",
  "storage/leveldb/verified-tables.ts": "lets requests run between two steps of a verification",
  "storage/directory/watermarks.ts": "many frames are noted with one write",
  "storage/directory/terms-file.ts": "many elections are noted with one write",
  "storage/directory/file-turn-marker.ts": "many turns are noted with one write",
  "storage/directory/file-guard.ts": "no write fails when its file is deleted",
  "cluster/daemon/line-output.ts": "tries again when a slow reader may have room",
  "cluster/daemon/service-manager.ts": "looks at the state that systemd shows",
  "server/base/runtime/timers.ts": "the timers that a server hands to whoever has deadlines",
};

const ignoredFolders = new Set([
  ".data",
  ".git",
  "bench-results",
  "chaos-results",
  "coverage",
  "dist",
  "node_modules",
  "release-files",
]);

const textFile =
  /(\.(ts|mjs|js|c|json|md|ya?ml|env|proto|sh|html|css|conf|cfg|txt|svg)|(^|\/)(Dockerfile|LICENSE))$/;

/** Lists the files below a folder, whose path is empty or ends with a slash. */
function pathsIn(folder: string): readonly string[] {
  return readdirSync(join(root, folder), { withFileTypes: true })
    .filter(({ name }) => !ignoredFolders.has(name))
    .flatMap((entry) => {
      const path = folder + entry.name;
      return entry.isDirectory() ? pathsIn(`${path}/`) : entry.isFile() ? [path] : [];
    });
}

function repositoryFiles(): readonly SourceFile[] {
  const paths = pathsIn("").filter((path) => textFile.test(path) && path !== "package-lock.json");
  return paths.sort().map((path) => ({ path, text: readFileSync(join(root, path), "utf8") }));
}

function print(violations: readonly Violation[]): string {
  return violations.map(({ path, line, what }) => `${path}:${line}: ${what}`).join("\n");
}

describe("In this repository,", () => {
  const files = repositoryFiles();
  const violations = checkTidy(files, Object.keys(timerFiles));
  const sentences: Readonly<Record<Rule, string>> = {
    arrows: "imports point one way",
    entrance: "routes for keys use only the keyspace",
    dependencies: "every dependency is known to one place",
    purity: "cluster/raft and cluster/sharding have no clock, chance, timers, promises or I/O",
    fileSize: `no file has more than ${fileLinesMax} lines`,
    functionSize: `no function has more than ${functionLinesMax} lines`,
    docstrings: "every exported name has a docstring",
    defaultExports: "nothing is exported as default",
    timers: "only the listed files set timers",
    machinePaths: "no file names a path of somebody's machine",
    commentWidth: `comments wrap at ${columnsMax} columns`,
    cycles: "no shipped file imports itself through others",
    sharedNames: "an exported type has a unique name within the client, and within the server",
    readmes: "the main folders explain themselves in a README.md",
    fileLists: "a README that lists files lists those that there are",
    layoutTables: "README.md and CONTRIBUTING.md list the folders that there are",
    index: "the index of the manual lists every page",
    links: "links between pages lead somewhere",
    tableWidth: `no table is wider than ${tableColumnsMax} columns`,
  };
  for (const [rule, sentence] of Object.entries(sentences)) {
    test(sentence, () => {
      const broken = violations.filter((violation) => violation.rule === rule);
      assert.ok(broken.length === 0, `\n${print(broken)}`);
    });
  }

  test("every file in the list of timers sets one", () => {
    const listed = files.filter(({ path }) => path in timerFiles);
    const setting = checkTidy(listed, []).filter(({ rule }) => rule === "timers");
    const idle = Object.keys(timerFiles).filter((path) => !setting.some((at) => at.path === path));
    assert.deepEqual(idle, []);
  });

  test("the check has found the source files", () => {
    const paths = files.map((file) => file.path);
    for (const path of ["cluster/types.ts", "cluster/sharding/ring.ts", "test/tidy.test.ts"]) {
      assert.ok(paths.includes(path), path);
    }
  });
});

/**
 * Returns the violations in a file with this path and these lines. All its folders have a
 * README.md.
 */
function found(path: string, ...lines: readonly string[]): readonly string[] {
  const folders = path.split("/").slice(0, -1);
  const readmes = folders.map((_, index) => ({
    path: `${folders.slice(0, index + 1).join("/")}/README.md`,
    text: "",
  }));
  const files = [...readmes, { path, text: lines.join("\n") }];
  return checkTidy(files, ["server/base/runtime/ticker.ts"]).map(
    ({ rule, line }) => `${rule}:${line}`,
  );
}

describe("A planted violation is found:", () => {
  const forbidden: readonly (readonly [importer: string, imported: string])[] = [
    ["cluster/assert.ts", "./types.ts"],
    ["cluster/raft/raft.ts", "../multiraft/store.ts"],
    ["cluster/raft/raft.ts", "../sharding/hash.ts"],
    ["cluster/sharding/ring.ts", "../raft/message.ts"],
    ["cluster/multiraft/inbox.ts", "../transport/wire.ts"],
    ["cluster/multiraft/inbox.ts", "../../storage/keys.ts"],
    ["cluster/transport/wire.ts", "../../storage/keys.ts"],
    ["storage/disk/keys.ts", "../../server/routing/router.ts"],
    ["storage/disk/keys.ts", "../../cluster/transport/wire.ts"],
    ["storage/disk/keys.ts", "../log/journal.ts"],
    ["storage/log/journal.ts", "../commands/commands.ts"],
    ["storage/state/overlay.ts", "../machine/locks.ts"],
    ["server/base/api/service.ts", "../../routing/router.ts"],
    ["server/telemetry/health.ts", "../node/replicas/local-replicas.ts"],
    ["server/node/replicas/local-replicas.ts", "../../protocols/http/app.ts"],
    ["server/protocols/http/kit/problems.ts", "../kv/routes.ts"],
    ["server/protocols/http/kv/routes.ts", "../locks/routes.ts"],
    ["server/protocols/http/kv/routes.ts", "../app.ts"],
    ["server/protocols/http/app.ts", "../../node-process.ts"],
    ["client/client.ts", "../cluster/raft/raft.ts"],
    ["client/client.ts", "../server/base/api/errors.ts"],
    ["client/connection/caller.ts", "../calls/keys/put.ts"],
    ["client/index.ts", "./cli/main.ts"],
    ["server/node-process.ts", "../scripts/bench/main.ts"],
    ["server/node-process.ts", "../test/tidy.ts"],
    ["server/node-process.ts", "../client/client.ts"],
    ["scripts/bench/main.ts", "../../test/tidy.ts"],
  ];
  for (const [importer, imported] of forbidden) {
    test(`${importer} imports ${imported}`, () => {
      assert.deepEqual(found(importer, `import { a } from "${imported}";`), ["arrows:1"]);
    });
  }

  test("an arrow in any syntax", () => {
    const path = "storage/disk/keys.ts";
    const target = '"../../server/routing/router.ts"';
    assert.deepEqual(found(path, "", `import type { A } from ${target};`), ["arrows:2"]);
    assert.deepEqual(found(path, `export { a } from ${target};`), ["arrows:1"]);
    assert.deepEqual(found(path, `void import(${target});`), ["arrows:1"]);
    assert.deepEqual(found(path, `let a: import(${target}).A;`), ["arrows:1"]);
    assert.deepEqual(found(path, `import ${target};`), ["arrows:1"]);
  });

  test("a route that passes by the keyspace", () => {
    const path = "server/protocols/http/kv/writes.ts";
    for (const code of [
      "kit.service.map;",
      "const { shardOf } = kit;",
      'import "../../../routing/router.ts";',
      'import "../../../data/keyspace/gatekeeper.ts";',
      'import "../../../../cluster/types.ts";',
    ]) {
      assert.deepEqual(found(path, code), ["entrance:1"], code);
    }
    assert.deepEqual(
      found("server/protocols/http/node/cluster-routes.ts", "kit.service.ring();"),
      [],
    );
  });

  test("a folder without a layer", () => {
    assert.deepEqual(found("server/cellar/wine.ts", 'import "../runtime/timers.ts";'), [
      "arrows:1",
    ]);
    assert.deepEqual(found("storage/log/deep/wine.ts"), ["arrows:1"]);
  });

  const misplaced: readonly (readonly [importer: string, dependency: string])[] = [
    ["cluster/multiraft/interfaces/store.ts", "level"],
    ["server/node-process.ts", "classic-level"],
    ["server/node-process.ts", "@grpc/grpc-js"],
    ["server/routing/router.ts", "fastify"],
    ["server/routing/router.ts", "@fastify/swagger"],
    ["server/protocols/http/app.ts", "prom-client"],
    ["server/protocols/http/app.ts", "pino"],
    ["server/base/tracing/tracing.ts", "@opentelemetry/api"],
    ["client/client.ts", "undici"],
    ["storage/disk/keys.ts", "levelup"],
  ];
  for (const [importer, dependency] of misplaced) {
    test(`${importer} imports ${dependency}`, () => {
      assert.deepEqual(found(importer, `import a from "${dependency}";`), ["dependencies:1"]);
    });
  }

  const impure: readonly string[] = [
    "const a = Date.now();",
    "const a = new Date();",
    "const a = Math.random();",
    "const a = performance.now();",
    "const a = process.env;",
    'console.log("a");',
    "queueMicrotask(b);",
    "const a = Promise.resolve();",
    "declare const a: Promise<void>;",
    "async function a() {}",
    "const a = async () => {};",
    "await b;",
    "for await (const a of b) {}",
    'const a = "a".localeCompare("b");',
    "const a = (1).toLocaleString();",
    "const a = globalThis;",
    'import { a } from "node:crypto";',
    'import { a } from "fast-check";',
  ];
  for (const code of impure) {
    test(`${code} in pure code`, () => {
      for (const path of ["cluster/raft/raft.ts", "cluster/sharding/ring.ts", "cluster/types.ts"]) {
        const rules = found(path, code).filter((finding) => finding.startsWith("purity"));
        assert.notDeepEqual(rules, [], path);
      }
      const elsewhere = found("test/raft/world.ts", code);
      assert.deepEqual(elsewhere, []);
    });
  }

  test("a file with one line too many", () => {
    const lines = (count: number): readonly string[] => new Array<string>(count).fill("// line");
    assert.deepEqual(found("storage/disk/keys.ts", ...lines(fileLinesMax), ""), []);
    assert.deepEqual(found("storage/disk/keys.ts", ...lines(fileLinesMax + 1)), ["fileSize:1"]);
    assert.deepEqual(found("test/keys.test.ts", ...lines(fileLinesMax + 1)), ["fileSize:1"]);
  });

  test("a function with one line too many, of any kind", () => {
    const body = (count: number): readonly string[] => new Array<string>(count - 2).fill("a();");
    const heads = ["function f() {", "const f = () => {", "const f = { f() {", "class F { f() {"];
    for (const [index, head] of heads.entries()) {
      const tail = index < 2 ? "}" : "} }";
      const sized = (lines: number): readonly string[] => {
        return found("storage/disk/keys.ts", head, ...body(lines), tail);
      };
      assert.deepEqual(sized(functionLinesMax), [], head);
      assert.deepEqual(sized(functionLinesMax + 1), ["functionSize:1"], head);
    }
  });

  test("a long helper among tests, while the list of cases may be long", () => {
    const body = new Array<string>(functionLinesMax).fill("a();");
    const cases = ['describe("a", () => {', ...body, 'test("b", () => {', ...body, "});", "});"];
    assert.deepEqual(found("test/keys.test.ts", ...cases), []);
    assert.deepEqual(found("storage/disk/keys.ts", ...cases), [
      "functionSize:1",
      "functionSize:72",
    ]);
    const suite = ["export function suite() {", ...body, 'test("b", () => {});', "}"];
    assert.deepEqual(found("test/keys-suite.ts", ...suite), []);
    const helper = ['describe("a", () => {', "const f = () => {", ...body, "};", "});"];
    assert.deepEqual(found("test/keys.test.ts", ...helper), ["functionSize:2"]);
  });

  test("an exported name without a docstring", () => {
    const exports = [
      "export function a() {}",
      "export class A {}",
      "export interface A {}",
      "export type A = string;",
      "export const a = 1;",
    ];
    for (const code of exports) {
      assert.deepEqual(found("storage/disk/keys.ts", code), ["docstrings:1"], code);
      assert.deepEqual(found("storage/disk/keys.ts", "// Not a docstring.", code), [
        "docstrings:2",
      ]);
      assert.deepEqual(found("storage/disk/keys.ts", "/** What it promises. */", code), []);
      assert.deepEqual(found("test/keys.ts", code), []);
    }
  });

  test("a default export, however it is written", () => {
    const rule = ["defaultExports:1"];
    assert.deepEqual(found("test/keys.ts", "export default function a() {}"), rule);
    assert.deepEqual(found("test/keys.ts", "export default class {}"), rule);
    assert.deepEqual(found("test/keys.ts", "export default 1;"), rule);
    assert.deepEqual(found("test/keys.ts", "export { a as default };"), rule);
  });

  test("a timer in a file that is not listed", () => {
    for (const code of ["setTimeout(a, 1);", "setInterval(a, 1);", "setImmediate(a);"]) {
      assert.deepEqual(found("server/routing/router.ts", code), ["timers:1"]);
      assert.deepEqual(found("server/base/runtime/ticker.ts", code), []);
      assert.deepEqual(found("scripts/bench/main.ts", code), []);
    }
    const imported = 'import { setTimeout as wait } from "node:timers/promises";';
    assert.ok(found("storage/disk/keys.ts", imported).includes("timers:1"));
  });

  test("an absolute path of a developer's machine, in any kind of file", () => {
    for (const top of ["home", "root", "Users", "work"]) {
      const path = ["", top, "me", "flotilla"].join("/");
      for (const file of ["test/keys.ts", "deploy/compose.yaml", "notes.md"]) {
        assert.deepEqual(found(file, `a "${path}" b`), ["machinePaths:1"]);
        assert.deepEqual(found(file, path), ["machinePaths:1"]);
        assert.deepEqual(found(file, `https://example.org${path}`), []);
      }
    }
  });

  test("a comment that does not wrap", () => {
    const words = (columns: number): string => "a ".repeat(columns).slice(0, columns - 1) + "b";
    const long: readonly (readonly [path: string, begin: string])[] = [
      ["storage/disk/keys.ts", "// "],
      ["storage/disk/keys.ts", "/** "],
      ["storage/disk/keys.ts", "   * "],
      ["scripts/build.mjs", "  // "],
      ["proto/peer.proto", "// "],
      ["docker-compose.yml", "  # "],
      ["Dockerfile", "# "],
    ];
    const widths = (path: string, line: string): readonly string[] =>
      found(path, "", line).filter((finding) => finding.startsWith("commentWidth"));
    for (const [path, begin] of long) {
      assert.deepEqual(widths(path, begin + words(columnsMax - begin.length)), [], path);
      const wide = begin + words(columnsMax - begin.length + 1);
      assert.deepEqual(widths(path, wide), ["commentWidth:2"], path);
    }
    assert.deepEqual(widths("scripts/build.mjs", `// https://${"a".repeat(columnsMax)}`), []);
  });
});

/** Returns the violations of one rule in a tree of files, each as `path: what`. */
function foundInTree(rule: Rule, tree: Readonly<Record<string, string>>): readonly string[] {
  const files = Object.entries(tree).map(([path, text]) => ({ path, text }));
  return checkTidy(files, [])
    .filter((violation) => violation.rule === rule)
    .map(({ path, what }) => `${path}: ${what}`);
}

function emptyFiles(paths: readonly string[]): Readonly<Record<string, string>> {
  return Object.fromEntries(paths.map((path) => [path, ""]));
}

describe("A planted violation in the tree is found:", () => {
  test("an import cycle of any length, even of types", () => {
    const cycle = {
      "server/a.ts": 'import type { B } from "./b.ts";',
      "server/b.ts": 'import { c } from "./c.ts";',
      "server/c.ts": 'import "./d.ts";\nexport { b } from "./b.ts";',
      "server/d.ts": "",
    };
    assert.deepEqual(foundInTree("cycles", cycle), [
      "server/c.ts: an import cycle: server/b.ts -> server/c.ts -> server/b.ts",
    ]);
    assert.deepEqual(foundInTree("cycles", { ...cycle, "server/c.ts": 'import "./d.ts";' }), []);
    const itself = { "storage/a.ts": 'import "./a.ts";' };
    assert.equal(foundInTree("cycles", itself).length, 1);
  });

  test("a name with two meanings", () => {
    const count = (first: string, kind: string) =>
      foundInTree("sharedNames", {
        [`${first}/a.ts`]: `export ${kind} Plan {}`,
        "server/b.ts": "export class Plan {}",
      }).length;
    assert.deepEqual([count("client", "class"), count("cluster", "interface")], [1, 1]);
    assert.equal(count("client", "interface"), 0);
    const twice = {
      "client/a.ts": "export type Plan = 1;",
      "client/b.ts": "export type Plan = 2;",
    };
    assert.equal(foundInTree("sharedNames", twice).length, 1);
  });

  test("a folder without a README.md", () => {
    const missing = (...paths: readonly string[]): readonly string[] =>
      foundInTree("readmes", emptyFiles(paths));
    const what = "the folder has no README.md";
    assert.deepEqual(missing("client/client.ts"), [`client/README.md: ${what}`]);
    assert.deepEqual(missing("cluster/README.md", "cluster/raft/raft.ts"), [
      `cluster/raft/README.md: ${what}`,
    ]);
    assert.deepEqual(missing("test/README.md", "test/raft/raft.test.ts", "tsconfig.json"), []);
  });

  test("a layout table that lacks a folder, or lists one that does not exist", () => {
    const table = (...rows: readonly string[]): string =>
      ["# A", "## Layout", "", ...rows.map((row) => `| ${row} | what |`), "## B", ""].join("\n");
    const tree = emptyFiles(["server/a/x.ts", "server/b/x.ts", "test/x.ts", ".ci/run"]);
    const lacks = (...rows: readonly string[]): readonly string[] =>
      foundInTree("layoutTables", { ...tree, "README.md": table(...rows) });
    assert.deepEqual(lacks("[`server/`](server/README.md)", "`test/`"), []);
    assert.deepEqual(lacks("`server/a/`", "`server/b/`", "`test/`"), []);
    assert.deepEqual(lacks("`server/`"), ["README.md: the layout table lacks test/"]);
    assert.deepEqual(lacks("`server/b/`", "`test/`"), [
      "README.md: the layout table lacks server/a/",
    ]);
    assert.deepEqual(lacks("`server/`", "`test/`", "`attic/`"), [
      "README.md: the layout table lists attic/, which does not exist",
    ]);
  });

  test("a list of files that lacks one, or has one that does not exist", () => {
    const tree = emptyFiles(["x/a.ts", "x/b.ts", "x/b.test.ts", "x/y/c.ts", "x/y/d.ts"]);
    const wrong = (text: string): readonly string[] =>
      foundInTree("fileLists", { ...tree, "x/README.md": text }).map((finding) =>
        finding.replace("x/README.md: the list of files ", ""),
      );
    assert.deepEqual(wrong("Begin with `a.ts`."), []);
    assert.deepEqual(wrong("- [`y/`](y): parts"), []);
    assert.deepEqual(wrong("- `a.ts`, `b.ts`: both\n- `y/`: parts"), []);
    assert.deepEqual(wrong("| `a.ts` | one |"), ["lacks b.ts", "lacks y/"]);
    assert.deepEqual(wrong("- `y/c.ts`: a part"), ["lacks y/d.ts"]);
    assert.deepEqual(wrong("- `y/`,\n  `z/`: parts"), ["has z/, which does not exist"]);
  });

  test("a page that the index lacks", () => {
    const tree = { ...emptyFiles(["docs/a.md", "docs/data.md"]), "docs/README.md": "[D](data.md)" };
    assert.deepEqual(foundInTree("index", tree), ["docs/README.md: the index lacks a.md"]);
  });

  test("a table with one column too many", () => {
    const wide = (text: string): number => foundInTree("tableWidth", { "a.md": text }).length;
    const table = (columns: number): string => `| ${"a".repeat(columns - 4)} |\n`.repeat(3);
    assert.equal(wide(table(tableColumnsMax)), 0);
    assert.equal(wide(table(tableColumnsMax + 1)), 1);
    assert.equal(wide("a ".repeat(tableColumnsMax)), 0);
  });

  test("a link that leads nowhere", () => {
    const links = (text: string): readonly string[] =>
      foundInTree("links", { "docs/a.md": text, "docs/b.md": "# B, and `more`", "x/y.ts": "" });
    assert.deepEqual(links("[b](b.md) [b](b.md#b-and-more) [x](../x/) [y](../x/y.ts#L1)"), []);
    assert.deepEqual(links("[w](https://example.org/gone)"), []);
    for (const target of ["gone.md", "../b.md", "b.md#gone", "#gone", "../x/gone.ts", "gone/"]) {
      assert.deepEqual(links(`[a](${target})`), [`docs/a.md: a link leads nowhere: ${target}`]);
    }
  });
});

test("Code that follows the rules has no findings", () => {
  const ring = [
    'import { assert } from "../assert.ts";',
    'import type { ShardId } from "../types.ts";',
    "interface Clock { Date: number; process(): void }",
    "/** What it promises. */",
    "export function a(options: { random: () => number }): number {",
    "  return options.random() + Math.floor(1);",
    "}",
  ];
  assert.deepEqual(found("cluster/sharding/ring.ts", ...ring), []);
  const node = [
    'import { Ring } from "../cluster/sharding/ring.ts";',
    'import { MultiRaft } from "../cluster/multiraft/multi-raft.ts";',
    'import { LevelLogStore } from "../storage/log/database-log-store.ts";',
    'import { App } from "./http/app.ts";',
    'import { once } from "node:events";',
  ];
  assert.deepEqual(found("server/node-process.ts", ...node), []);
  assert.deepEqual(found("server/protocols/http/app.ts", 'import { fastify } from "fastify";'), []);
  assert.deepEqual(found("server/telemetry/metrics.ts", 'import prom from "prom-client";'), []);
  assert.deepEqual(found("storage/disk/database.ts", 'import { Level } from "level";'), []);
  const anything = ['import fc from "fast-check";', 'import { a } from "../../scripts/a.ts";'];
  assert.deepEqual(found("test/raft/raft.test.ts", ...anything), []);
});
