import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { pathToFileURL } from "node:url";
import { startServer, type TestServer } from "../server/support.ts";
import { examplesOf, moduleOf } from "./examples.ts";

const client = new URL("../../client/index.ts", import.meta.url).href;

describe("The client's README", () => {
  let server: TestServer;
  let url: string;
  let folder: string;

  before(async () => {
    server = await startServer();
    ({ url } = await server.listen());
    folder = await mkdtemp(join(tmpdir(), "flotilla-examples-"));
  });
  after(async () => {
    await server.close();
    await rm(folder, { recursive: true, force: true });
  });

  const examples = examplesOf(new URL("../../client/README.md", import.meta.url));
  assert.ok(examples.length > 8, "the README has examples");
  for (const example of examples) {
    test(`has an example on line ${example.line} that works`, async (context) => {
      const lines: string[] = [];
      context.mock.method(console, "log", (...parts: unknown[]) => lines.push(parts.join(" ")));
      const file = join(folder, `line-${example.line}.m${example.language}`);
      await writeFile(file, moduleOf(example, client, url));
      await import(pathToFileURL(file).href);
      const printed = example.code.match(/console\.log/g)?.length ?? 0;
      assert.ok(
        printed === 0 || lines.length > 0 || example.code.includes("catch"),
        "the example must print something",
      );
    });
  }
});
