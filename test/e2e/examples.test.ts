import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { startServer } from "../server/support.ts";

const root = new URL("../../", import.meta.url);
/** Commands that show what one node knows now. It may lack the last change, or a new leader. */
const viewsOfOneNode = [
  /^curl .*consistency=stale/,
  /^curl '?localhost:\d+\/v1\/(users\/\w+$|backups$|nodes\/can-stop|cluster\/ring\/)/,
  /^npx flotilla user show /,
];

/** The texts before the numbers that depend on earlier pages, on elections or on the time. */
const beforeVarying = [
  /"revision":"|ETag: "|at revision |"token":"|"epoch":"/,
  // The ids of jobs, of tokens (also in their table) and of events.
  /"job_id":|"id":"|EXPIRES\n|\nid: (?:\d+-)?/,
  // The leader of the shard of a key.
  /"epoch":"\d+","leader":"n/,
  /Flotilla-Staleness-Ms: /,
  // The sizes of a backup, and of an answer that contains a revision.
  /^200, |"body_bytes":/,
];
const varyingNumber = new RegExp(
  `(?<=${beforeVarying.map(({ source }) => source).join("|")})\\d+`,
  "g",
);

/** A command on a page, and the output that the page shows for it. */
interface Example {
  readonly command: string;
  readonly output: string;
}

function read(page: string): string {
  return readFileSync(new URL(page, root), "utf8");
}

/** Returns the code blocks of a page in one language. */
function blocksOf(page: string, language: string): readonly string[] {
  const blocks = read(page).matchAll(new RegExp(`^\`\`\`${language}\\n([^]*?)^\`\`\`$`, "gm"));
  return [...blocks].map(([, block = ""]) => block);
}

/**
 * Returns the commands in the `console` blocks of a page. A command begins with `$`. Its output
 * begins at the next line without indentation.
 */
function examplesOf(page: string): readonly Example[] {
  return blocksOf(page, "console").flatMap((block) =>
    block
      .split(/^\$ /m)
      .slice(1)
      .map((example) => {
        const [command = ""] = /^.*(\n +.*)*/.exec(example) ?? [];
        return { command, output: example.slice(command.length).trim() };
      }),
  );
}

/**
 * Returns the expression for an expected output. `…` stands for any text. Each number that may vary
 * is a group, and all other numbers must be the same.
 */
function patternOf(output: string): RegExp {
  const escape = (text: string): string => text.replaceAll(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const parts = output.split(varyingNumber).map((part) => escape(part).replaceAll("…", "[^]*"));
  return new RegExp(`^${parts.join("(\\d+)")}$`);
}

/** Waits until all nodes know the same leaders, and have applied the same entries. */
async function nodesAgree(urls: readonly string[]): Promise<void> {
  await eventually("all nodes agree", limits.settleMs, async () => {
    const views = await Promise.all(urls.map(clusterSeenBy));
    const states = views.map(({ shards }) =>
      shards.map(({ leader, local }) => `${leader} ${local?.applied_index}`).join(),
    );
    const areLed = views.every(({ shards }) => shards.every(({ leader }) => leader !== null));
    return (areLed && new Set(states).size === 1) || null;
  });
}

/**
 * Runs a command, and resolves to its output. A stream such as a watch does not end by itself. It
 * ends when its output matches `expected`.
 */
async function run(command: string, expected: RegExp, nodes: string): Promise<string> {
  const isStream = / -N /.test(command);
  const child = spawn("bash", ["-c", command], {
    cwd: fileURLToPath(root),
    env: { ...process.env, FLOTILLA_ENDPOINTS: nodes },
    stdio: ["ignore", "pipe", "ignore"],
    timeout: limits.settleMs,
  });
  let output = "";
  child.stdout.setEncoding("utf8").on("data", (text: string) => {
    output += text.replaceAll("\r", "");
    if (isStream && expected.test(output.trim())) {
      child.kill();
    }
  });
  await once(child, "close");
  return output.trim();
}

/**
 * Runs the examples of a page in order. If a command contains a number from an earlier output on
 * the page, such as the token of a lock, the number that was really printed replaces it. Numbers
 * with one digit are not replaced.
 */
async function follow(page: string, urls: readonly string[]): Promise<void> {
  const addresses = urls.map((url) => url.replace("http://", ""));
  const printed = new Map<string, string>();
  for (const { command, output } of examplesOf(page)) {
    const here = command
      .replaceAll(/\b\d{2,}\b/g, (shown) => printed.get(shown) ?? shown)
      // The pages use the ports of `npm start`.
      .replaceAll(/localhost:808([123])/g, (_, node: string) => addresses[Number(node) - 1] ?? "")
      // npx costs far more than the command. It stays where it must pass on a `--`.
      .replace(/npx flotilla(?!.* -- )/, "client/cli/flotilla.mjs");
    const expected = patternOf(output);
    if (viewsOfOneNode.some((view) => view.test(command))) {
      await nodesAgree(urls);
    }
    const actual = await run(here, expected, addresses.join());
    assert.match(actual, expected, `${page}: ${command}\n${actual}`);
    const numbers = output.match(varyingNumber) ?? [];
    const [, ...found] = expected.exec(actual) ?? [];
    numbers.forEach((shown, at) => printed.set(shown, found[at] ?? shown));
  }
}

const pages = [
  "README.md",
  ...readdirSync(new URL("docs/", root))
    .filter((name) => name.endsWith(".md"))
    .map((name) => `docs/${name}`),
];

test("the pages show what their commands print, in order and on one cluster", async (context) => {
  const { urls } = await startCluster(context);
  for (const page of pages.filter((each) => examplesOf(each).length > 0)) {
    await context.test(page, () => follow(page, urls));
  }
});

describe("the examples in the documentation", () => {
  test("show every route of the API", async () => {
    const server = await startServer();
    const { paths } = (await server.request({ url: "/openapi.json" })).json<{
      paths: Record<string, Record<string, { operationId: string }>>;
    }>();
    await server.close();
    const commands = pages.flatMap((page) => examplesOf(page).map(({ command }) => command));
    const shown = commands.map((command) => {
      const [, path = ""] = /localhost:808\d(\/[^\s'?]*)/.exec(command) ?? [];
      const [, method] = / -X (\w+)/.exec(command) ?? [];
      const implied = command.includes(" -I ") ? "HEAD" : command.includes(" -d ") ? "POST" : "GET";
      return `${method ?? implied} ${path}`;
    });
    const missing = Object.entries(paths)
      // Their bodies are selected binary records, which `flotilla restore` sends but curl cannot.
      .filter(([path]) => !path.startsWith("/v1/restores"))
      .flatMap(([path, methods]) =>
        Object.entries(methods)
          // These routes do the same as others, but take the key as `key64`.
          .filter(([, { operationId }]) => !operationId.endsWith("64"))
          .map(([method]) => `${method.toUpperCase()} ${path}`),
      )
      .filter((route) => {
        const pattern = new RegExp(`^${route.replaceAll(/\{\w+\}/g, ".+")}$`);
        return !shown.some((each) => pattern.test(each));
      });
    assert.deepEqual(missing, []);
  });

  test("are run by the test above if a running cluster is all that they need", () => {
    for (const page of pages) {
      // The cluster of the test above does not use TLS, so skip the commands that need it.
      const open = blocksOf(page, "sh").filter((block) => !/https:|--ca /.test(block));
      for (const line of open.join("\n").split("\n")) {
        assert.doesNotMatch(
          line,
          /^(curl .*localhost|npx flotilla)/,
          `${page}: use a console block`,
        );
      }
    }
  });

  test("use scripts that exist", () => {
    const { scripts } = JSON.parse(read("package.json")) as { scripts: Record<string, string> };
    for (const page of pages) {
      for (const [, name = ""] of read(page).matchAll(/npm run ([\w:]+)/g)) {
        assert.ok(name in scripts, `${page}: npm run ${name}`);
      }
    }
  });
});
