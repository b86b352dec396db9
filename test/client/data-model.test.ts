import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { format } from "node:util";
import { startCluster } from "../support/cluster.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { examplesOf, moduleOf } from "./examples.ts";

const client = new URL("../../client/index.ts", import.meta.url).href;

test('the examples of "Model your data" print what their comments say', async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1 });
  const folder = await temporaryDirectory(context);
  const lines: string[] = [];
  context.mock.method(console, "log", (...parts: unknown[]) => lines.push(format(...parts)));
  const examples = examplesOf(new URL("../../docs/data-model.md", import.meta.url));
  assert.ok(examples.length > 5, "the page has examples");
  for (const example of examples) {
    const file = join(folder, `line-${example.line}.mjs`);
    await writeFile(file, moduleOf(example, client, urls[0]));
    await import(pathToFileURL(file).href);
    const expected = example.code.matchAll(/console\.log\(.*; \/\/ (.*)/g).map(([, text]) => text);
    assert.deepEqual(lines.splice(0), [...expected], `line ${example.line}`);
  }
});
