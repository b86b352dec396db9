import { posix } from "node:path";
import { resolveImport, type ParsedFile, type SourceFile } from "./tidy-syntax.ts";

interface Finding {
  readonly path: string;
  readonly line: number;
  readonly what: string;
}

/** Maximum width of a table in a Markdown file. */
export const tableColumnsMax = 120;

const shipped = /^(client|cluster|server|storage)\//;

/** Rules that need all files at once. */
export const treeRules = {
  /** Files must not import each other in a cycle. */
  cycles: checkCycles,
  /** An exported class, and within the client or the server any type, must have a unique name. */
  sharedNames: checkSharedNames,
  /** Folders with source files must have a README.md. */
  readmes: checkReadmes,
  /** A README.md that lists files must list all source files of their folder, and no others. */
  fileLists: checkFileLists,
  /** The tables of folders in README.md and CONTRIBUTING.md must be complete and correct. */
  layoutTables: checkLayoutTables,
  /** docs/README.md must link to every other page of the manual. */
  index: checkIndex,
  /** Links in Markdown files must lead to an existing file, folder or heading. */
  links: checkLinks,
  /** Tables in Markdown files must be readable in an editor. */
  tableWidth: checkTableWidth,
} satisfies Record<
  string,
  (files: readonly SourceFile[], parsed: readonly ParsedFile[]) => readonly Finding[]
>;

function checkCycles(
  _files: readonly SourceFile[],
  parsed: readonly ParsedFile[],
): readonly Finding[] {
  const byPath = new Map(
    parsed.filter((file) => shipped.test(file.path)).map((file) => [file.path, file]),
  );
  const found: Finding[] = [];
  const done = new Set<string>();
  const visit = (file: ParsedFile, trail: readonly string[]): void => {
    const way = [...trail, file.path];
    for (const { target, line } of file.imports) {
      const path = resolveImport(file.path, target) ?? "";
      const next = byPath.get(path);
      if (way.includes(path)) {
        const cycle = [...way.slice(way.indexOf(path)), path].join(" -> ");
        found.push({ path: file.path, line, what: `an import cycle: ${cycle}` });
      } else if (next !== undefined && !done.has(path)) {
        visit(next, way);
      }
    }
    done.add(file.path);
  };
  for (const file of byPath.values()) {
    if (!done.has(file.path)) {
      visit(file, []);
    }
  }
  return found;
}

function checkSharedNames(files: readonly SourceFile[]): readonly Finding[] {
  // The entry for browsers offers the client under the same name as the entry for Node.js.
  const judged = files.filter(({ path }) => shipped.test(path) && path !== "client/browser.ts");
  const declared = judged.flatMap(({ path, text }) =>
    text.split("\n").flatMap((content, at) => {
      const [, kind, name] =
        /^export (?:abstract )?(class|interface|type) (\w+)/.exec(content) ?? [];
      return path.endsWith(".ts") && name ? [{ path, line: at + 1, kind, name }] : [];
    }),
  );
  return [...Map.groupBy(declared, ({ name }) => name).values()].flatMap((all) =>
    all.flatMap(({ path, line, kind, name }, at) => {
      // The client describes the answers of the server with types of its own.
      const other = all.slice(0, at).find((it) => {
        const isAcross = it.path.startsWith("client/") !== path.startsWith("client/");
        return isAcross ? it.kind === "class" && kind === "class" : it.path !== path;
      });
      return other ? [{ path, line, what: `${other.path} also exports ${name}` }] : [];
    }),
  );
}

/**
 * Checks that every top-level folder, and every folder directly inside `cluster`, `server` and
 * `storage`, has a README.md.
 */
function checkReadmes(files: readonly SourceFile[]): readonly Finding[] {
  const folders = new Set<string>();
  for (const { path } of files.filter((file) => /\.(ts|mjs|proto)$/.test(file.path))) {
    const [top = "", ...rest] = path.split("/");
    if (rest.length > 0) {
      folders.add(`${top}/`);
    }
    if (rest.length > 1 && ["cluster", "server", "storage"].includes(top)) {
      folders.add(`${top}/${rest[0]}/`);
    }
  }
  const paths = new Set(files.map((file) => file.path));
  return [...folders]
    .map((folder) => `${folder}README.md`)
    .filter((path) => !paths.has(path))
    .map((path) => ({ path, line: 1, what: "the folder has no README.md" }));
}

/**
 * Checks the tables of folders. A table need not list all subfolders. But if it lists one subfolder
 * of a folder, it must list all subfolders of this folder.
 */
function checkLayoutTables(files: readonly SourceFile[]): readonly Finding[] {
  const folders = foldersOf(files).filter((folder) => !folder.startsWith("."));
  return files
    .filter(({ path }) => path === "README.md" || path === "CONTRIBUTING.md")
    .flatMap(({ path, text }) => {
      const section = /^## Layout\n([^]*?)(?=^## |$(?![^]))/m.exec(text)?.[1] ?? "";
      const listed = [...section.matchAll(/^\| \[?`([\w./-]+)\/`/gm)].map((row) => row[1] ?? "");
      const missing = folders.filter((folder) => {
        const isListed = listed.some((row) => `${row}/`.startsWith(`${folder}/`));
        const isBesideRow = listed.some((row) => posix.dirname(row) === posix.dirname(folder));
        return !isListed && (isBesideRow || !folder.includes("/"));
      });
      return [
        ...missing.map((folder) => `the layout table lacks ${folder}/`),
        ...listed
          .filter((row) => !folders.includes(row))
          .map((row) => `the layout table lists ${row}/, which does not exist`),
      ].map((what) => ({ path, line: 1, what }));
    });
}

/** Matches the names in code spans with which an item of a list or a row of a table begins. */
const entryHead = /^[-|] +((?:\[?`[^`\n]+`(?:\]\([^)]*\))?(?:,? and|,)?\s*)+)/gm;

/**
 * Checks the lists of files in READMEs. A list that has one source file of a folder needs all its
 * source files and subfolders. A list that has one subfolder needs the other subfolders. Tests may
 * be left out, and a name anywhere in the README counts.
 */
function checkFileLists(files: readonly SourceFile[]): readonly Finding[] {
  const sources = files.map(({ path }) => path).filter((path) => /\.(ts|mjs|js)$/.test(path));
  const existing = new Set([...sources, ...foldersOf(files).map((folder) => `${folder}/`)]);
  const needed = [...existing].filter((path) => !path.endsWith(".test.ts"));
  return files
    .filter(({ path }) => path.endsWith("/README.md"))
    .flatMap(({ path, text }) => {
      const folder = `${posix.dirname(path)}/`;
      const listed = [...text.matchAll(entryHead)]
        .flatMap(([, head = ""]) => [...head.matchAll(/`(\w[\w./-]*(?:\.ts|\.m?js|\/))`/g)])
        .map(([, name = ""]) => name);
      const isExpected = (name: string): boolean =>
        listed.some(
          (other) =>
            posix.dirname(other) === posix.dirname(name) &&
            (name.endsWith("/") || !other.endsWith("/")),
        );
      const isNamed = (name: string): boolean =>
        text.includes(`\`${name}${name.endsWith("/") ? "" : "`"}`) || text.includes(`[${name}]`);
      return [
        ...needed
          .filter((each) => each.startsWith(folder) && each !== folder)
          .map((each) => each.slice(folder.length))
          .filter((name) => isExpected(name) && !isNamed(name))
          .map((name) => `the list of files lacks ${name}`),
        ...listed
          .filter((name) => !existing.has(`${folder}${name}`))
          .map((name) => `the list of files has ${name}, which does not exist`),
      ].map((what) => ({ path, line: 1, what }));
    });
}

/** Returns all folders that contain files. */
function foldersOf(files: readonly SourceFile[]): readonly string[] {
  const folders = new Set<string>();
  for (const { path } of files) {
    for (let at = posix.dirname(path); at !== "."; at = posix.dirname(at)) {
      folders.add(at);
    }
  }
  return [...folders].sort();
}

function checkIndex(files: readonly SourceFile[]): readonly Finding[] {
  const path = "docs/README.md";
  const index = files.find((file) => file.path === path)?.text ?? "";
  return files
    .filter((file) => /^docs\/.*\.md$/.test(file.path) && file.path !== path)
    .map((file) => posix.relative("docs", file.path))
    .filter((page) => !index.includes(`](${page})`))
    .map((page) => ({ path, line: 1, what: `the index lacks ${page}` }));
}

function checkLinks(files: readonly SourceFile[]): readonly Finding[] {
  const texts = new Map(files.map(({ path, text }) => [path, text]));
  const folders = new Set([".", ...foldersOf(files)]);
  return files
    .filter(({ path }) => path.endsWith(".md"))
    .flatMap(({ path, text }) =>
      text.split("\n").flatMap((content, index) => {
        const links = [...content.matchAll(/\]\((?![a-z]+:)([^)#\s]*)(?:#([^)\s]*))?\)/g)];
        return links.flatMap(([, target = "", heading]) => {
          const to = target === "" ? path : posix.join(posix.dirname(path), target);
          const page = texts.get(to);
          const isThere =
            heading !== undefined && page !== undefined && to.endsWith(".md")
              ? headingsOf(page).includes(heading)
              : page !== undefined || folders.has(to.replace(/\/$/, ""));
          const what = `a link leads nowhere: ${target}${heading === undefined ? "" : `#${heading}`}`;
          return isThere ? [] : [{ path, line: index + 1, what }];
        });
      }),
    );
}

function checkTableWidth(files: readonly SourceFile[]): readonly Finding[] {
  const what = `a table is wider than ${tableColumnsMax} columns: shorten it, or write a list`;
  // A row of the changelog has a whole symptom and a whole step.
  return files
    .filter(({ path }) => path.endsWith(".md") && path !== "CHANGELOG.md")
    .flatMap(({ path, text }) => {
      const isWide = text
        .split("\n")
        .map((line) => /^\s*\|/.test(line) && line.length > tableColumnsMax);
      // The formatter aligns the rows of a table, so report only the first of them.
      return isWide.flatMap((wide, index) =>
        wide && isWide[index - 1] !== true ? [{ path, line: index + 1, what }] : [],
      );
    });
}

/** Returns the anchors of a page's headings, as GitHub generates them. */
function headingsOf(page: string): readonly string[] {
  return [...page.matchAll(/^#+ (.*)$/gm)].map(([, heading = ""]) =>
    heading
      .toLowerCase()
      .replace(/[^\p{L}\p{N}\s_-]/gu, "")
      .replace(/\s/g, "-"),
  );
}
