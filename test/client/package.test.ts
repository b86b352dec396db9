import assert from "node:assert/strict";
import { mkdir, readdir, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { startServer } from "../server/support.ts";
import { limits } from "../support/limits.ts";
import { deadLinks } from "../support/links.ts";
import { emptyProject, npm, root, shellWith, timeoutMs } from "../support/packages.ts";
import { runWell } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { examplesOf, moduleOf } from "./examples.ts";

const name = "flotilla-client";
const readme = new URL("../../client/README.md", import.meta.url);
const examples = examplesOf(readme);

/** A program that compiles only if the types refuse its mistakes. */
const mistakes = `import { Flotilla } from "${name}";
interface Cart {
  readonly items: string[];
}
const client = new Flotilla({ endpoints: "localhost:8080" });
await client.putJson<Cart>("cart", { items: ["a"] });
// @ts-expect-error The value is no cart.
await client.putJson<Cart>("cart", { items: 1 });
await client.updateJson<Cart>("cart", (old) => old ?? { items: [] });
// @ts-expect-error The key may be absent.
await client.updateJson<Cart>("cart", (old) => old);
`;

test("The package with the client alone", async (context) => {
  const folder = await temporaryDirectory(context);
  const packed = await npm(root, "run", "-s", "pack:client", "--", "--pack-destination", folder);
  const project = await emptyProject(join(folder, "project"));
  await npm(project, "install", join(folder, packed.trim()));

  await context.test("installs no other package, and nothing of the server", async () => {
    const installed = await readdir(join(project, "node_modules"));
    assert.deepEqual(installed.sort(), [".package-lock.json", name]);
    const files = await readdir(join(project, "node_modules", name, "dist"), { recursive: true });
    assert.deepEqual(
      files.filter((file) => /^(server|storage|client\/cli)\b/.test(file)),
      [],
    );
  });

  await context.test("has a manual whose links all open", async () => {
    const installed = join(project, "node_modules", name);
    assert.deepEqual(deadLinks(installed), []);
    assert.match(await readFile(join(installed, "README.md"), "utf8"), /\]\(docs\//);
  });

  await context.test("has types that fit the examples and refuse mistakes", async () => {
    await mkdir(join(project, "src"));
    await writeFile(join(project, "src", "mistakes.ts"), mistakes);
    for (const example of examples) {
      const file = join(project, "src", `line-${example.line}.ts`);
      // JavaScript cannot name the type of a value or a parameter.
      const code = moduleOf(example, name, "URL_OF_NODE").replaceAll(".json()", ".json<any>()");
      await writeFile(file, code);
    }
    await compile(project, { module: "nodenext", target: "es2024", noEmit: true });
    // A browser project resolves imports by different rules.
    const browser = { module: "preserve", target: "es2022", lib: ["es2022", "dom"] };
    await compile(project, { ...browser, rootDir: "src", outDir: "out" });
  });

  await context.test("finds the command for a temporary node, or says how to get it", async () => {
    const program = `const { startNode } = require("${name}/testing");
      startNode({ flags: ["--shard=1"] }).catch(({ message }) => console.log(message));`;
    const options = { cwd: project, env: { PATH: folder }, timeoutMs: limits.jobMs };
    const start = () => runWell(process.execPath, ["-e", program], options);
    assert.match(await start(), /ENOENT\. Install the package flotilla/);
    const installed = join(project, "node_modules/flotilla");
    await symlink(root, installed);
    // Only the server knows its flags.
    assert.match(await start().finally(() => rm(installed)), /did you mean --shards\?/);
  });

  const text = await readFile(readme, "utf8");
  const recipes = text.slice(text.indexOf("## Recipes"));
  assert.doesNotMatch(recipes, /^```ts/m, "recipes must run without a compiler");
  await context.test("installs, and runs its examples", async () => {
    // With this flag, npm fails where it would warn about engines.
    const install = ["install", "--engine-strict", "--no-audit", join(folder, packed.trim())];
    const cwd = await emptyProject(join(folder, "strict-project"));
    await runWell("npm", install, { cwd, env: shellWith(), timeoutMs });
    await runExamples(project);
  });
});

/** Runs JavaScript as the page shows it, and TypeScript as the compiler has written it. */
async function runExamples(project: string): Promise<void> {
  const server = await startServer();
  try {
    const { url } = await server.listen();
    const printed: string[] = [];
    for (const example of examples) {
      const { line, language } = example;
      const code =
        language === "js"
          ? moduleOf(example, name, url)
          : await readFile(join(project, "out", `line-${line}.js`), "utf8");
      const file = join(project, `line-${line}.mjs`);
      await writeFile(file, code.replaceAll("URL_OF_NODE", url));
      printed.push(await runWell(process.execPath, [file], { timeoutMs: limits.settleMs }));
    }
    assert.match(printed[0] ?? "", /^hello \d+\n$/);
  } finally {
    await server.close();
  }
}

async function compile(project: string, options: object): Promise<void> {
  const checks = { strict: true, noImplicitAny: false, skipLibCheck: false };
  const config = { compilerOptions: { ...checks, types: [], ...options }, include: ["src"] };
  await writeFile(join(project, "tsconfig.json"), JSON.stringify(config));
  const compiler = join(root, "node_modules/typescript/bin/tsc");
  await runWell(process.execPath, [compiler, "-p", project], { timeoutMs });
}
