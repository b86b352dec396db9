import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { build } from "esbuild";
import { limits } from "../support/limits.ts";
import { emptyProject, npm, root, shellWith } from "../support/packages.ts";
import { run } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const tools = [
  "@arethetypeswrong/cli@0.18.5",
  "@sinonjs/fake-timers@15.5.0",
  "jest@30.5.2",
  "jest-environment-jsdom@30.5.2",
  "msw@2.15.0",
  "nock@15.0.7",
  "publint@0.3.25",
  "typescript@5.9.3",
  "vitest@5.1.2",
];

/** Uses each kind of wait of the client. `load` is `require` or `import`. */
const scenario = `async function scenario(load) {
  const assert = process.getBuiltinModule("node:assert/strict");
  const { Flotilla, NotDoneError } = await load("flotilla-client");
  const { startNode } = await load("flotilla-client/testing");
  for (const name of ["keyv", "session", "rate-limit"]) await load("flotilla-client/" + name);
  const node = await startNode({ flags: ["--shards=2"] });
  const { client } = node;
  const other = new Flotilla({ endpoints: [node.url] });
  await Promise.all([..."abcdefgh"].map((key) => client.put(key, key)));
  assert.equal((await other.get("h")).text(), "h");

  let reads = 0, bothHaveRead;
  const both = new Promise((resolve) => (bothHaveRead = resolve));
  await Promise.all([client, other].map((each) => each.transaction(async (tx) => {
    const count = (await tx.get("count"))?.json() ?? 0;
    if (++reads === 2) bothHaveRead();
    await both;
    tx.put("count", count + 1);
  })));
  assert.equal(await client.getJson("count"), 2);
  assert.ok(reads > 2, "the transactions had a conflict");

  await client.put("large", new Uint8Array(2 << 20));
  assert.equal((await client.get("large")).value.length, 2 << 20);
  const mirror = await client.mirror({ prefix: "a" });
  assert.equal(mirror.get("a").text(), "a");
  await mirror.close();
  const lock = await client.lock("lock");
  await assert.rejects(other.lock("lock", { wait: 100 }), { code: "locked" });
  await lock.release();

  await node.stop();
  await assert.rejects(other.get("a", { timeout: 300 }), NotDoneError);
  await other.close();
}`;

const required = `(name) => require(name)`;
const imported = `(name) => import(name)`;
const jestTest = (before: string) =>
  `${before}; test("works", () => scenario(${required}), ${limits.jobMs});`;
const vitestTest = (before: string) => `import { test, vi } from "vitest"; ${before};
  test("works", () => scenario(${imported}), ${limits.jobMs});`;
const nodeTest = (before: string) => `import { mock, test } from "node:test"; ${before};
  test("works", () => scenario(${imported}));`;
const program = (before: string) => `${before}; await scenario(${imported});`;
const jsdom = (tool: string) => `/** @${tool}-environment jsdom */\n`;
const sinon = `import timers from "@sinonjs/fake-timers"`;

/** The command that runs a file, and the file. */
const users: Record<string, readonly ["jest" | "vitest" | "node --test" | "node", string]> = {
  Jest: ["jest", jestTest("")],
  "Jest with fake timers": ["jest", jestTest("jest.useFakeTimers()")],
  "Jest with jsdom": ["jest", jsdom("jest") + jestTest("")],
  "Jest with jsdom and fake timers": ["jest", jsdom("jest") + jestTest("jest.useFakeTimers()")],
  Vitest: ["vitest", vitestTest("")],
  "Vitest with fake timers": ["vitest", vitestTest("vi.useFakeTimers({ now: 0 })")],
  "Vitest with jsdom": ["vitest", jsdom("vitest") + vitestTest("")],
  "node --test": ["node --test", nodeTest("")],
  "node --test with fake timers": ["node --test", nodeTest("mock.timers.enable()")],
  "Sinon's fake timers": ["node", program(`${sinon}; timers.install()`)],
  "fake timers that end after the import": [
    "node",
    program(`${sinon}; const clock = timers.install({ toNotFake: ["nextTick"] });
      await import("flotilla-client/testing"); clock.uninstall()`),
  ],
  "a mocked fetch": ["node", program(`globalThis.fetch = () => process.exit(1)`)],
  nock: [
    "node",
    program(`import nock from "nock";
      nock.disableNetConnect(); nock.enableNetConnect("127.0.0.1")`),
  ],
  msw: [
    "node",
    program(`import { setupServer } from "msw/node";
      setupServer().listen({ onUnhandledRequest: "bypass" })`),
  ],
};

const twoCopies = `
  import assert from "node:assert/strict";
  import { createRequire } from "node:module";
  import * as first from "flotilla-client";
  import { startNode } from "flotilla-client/testing";
  const require = createRequire(import.meta.url);
  const second = require("flotilla-client");
  assert.notEqual(first.Flotilla, second.Flotilla);
  const { client, url, stop } = await startNode({ flags: ["--shards=1"] });
  const other = new second.Flotilla({ endpoints: [url] });
  assert.ok(client instanceof second.Flotilla);

  await client.put("a/text", "text");
  for (const [each, copy] of [[client, second], [other, first]]) {
    const error = await each.increment("a/text").catch((error) => error);
    class Own extends copy.NotDoneError {}
    const types = [copy.FlotillaError, copy.NotDoneError, copy.OutcomeUnknownError, Own];
    assert.deepEqual(types.map((type) => error instanceof type), [true, true, false, false]);
    assert.ok(copy.hasCode(error, "not_a_number") && new Own(error) instanceof Own);
    assert.ok(![null, "text", new Error()].some((value) => value instanceof copy.FlotillaError));
  }

  const download = await other.download(await client.within("a/").get("text"));
  assert.equal(Buffer.concat(await Array.fromAsync(download)).toString(), "text");
  const key = await client.enqueue("jobs/", "job");
  const job = await client.take("jobs/");
  await other.transaction((tx) => tx.finish(job));
  await job.finish();
  assert.equal(await client.get(key), null);

  const store = new (require("flotilla-client/keyv").KeyvFlotilla)(client);
  await store.set("key", "value");
  assert.equal(await store.get("key"), "value");
  await Promise.all([other.close(), stop()]);`;

const typed = `
  import { Flotilla } from "flotilla-client";
  import { KeyvFlotilla } from "flotilla-client/keyv";
  import { rateLimitStore } from "flotilla-client/rate-limit";
  import { fastifySessionStore } from "flotilla-client/session";
  import { startNode } from "flotilla-client/testing";
  export const client: Flotilla = new Flotilla({ endpoints: ["127.0.0.1:1"] });
  export const all = [new KeyvFlotilla(client), rateLimitStore(client), fastifySessionStore(client)];
  export const url: () => Promise<string> = () => startNode().then((node) => node.url);
  // @ts-expect-error A number is no key. This fails if the types have not loaded.
  export const wrong = () => client.get(1);`;

test("The packed client", async (context) => {
  const folder = await temporaryDirectory(context);
  const packed = await npm(root, "run", "-s", "pack:client", "--", "--pack-destination", folder);
  const tarball = join(folder, packed.trim());
  const cwd = await emptyProject(join(folder, "project"), { type: "commonjs" });
  await npm(cwd, "install", "--ignore-scripts", tarball, ...tools);
  const command = join(root, "client/cli/flotilla.mjs");
  const env = { ...shellWith(), FLOTILLA_COMMAND: command, TMPDIR: folder };
  const passes = async (line: string) => {
    const [name = "", ...args] = line.split(" ");
    const path = name === "node" ? process.execPath : join(cwd, "node_modules/.bin", name);
    const { code, stdout, stderr } = await run(path, args, { cwd, env, timeoutMs: limits.jobMs });
    assert.equal(code, 0, stdout + stderr);
    return stdout;
  };

  await context.test("has no problem that publint or attw knows", async () => {
    assert.match(await passes(`publint --strict ../${packed.trim()}`), /All good/);
    assert.match(await passes(`attw ../${packed.trim()}`), /No problems found/);
  });

  await context.test("compiles and loads with TypeScript 5", async () => {
    await writeFile(join(cwd, "typed.ts"), typed);
    await writeFile(
      join(cwd, "mixed.mts"),
      `import type { Flotilla } from "flotilla-client";
      import { client } from "./typed.js";
      export const same: Flotilla = client;`,
    );
    for (const settings of ["commonjs", "node16 mixed.mts"]) {
      await passes(`tsc --strict --module ${settings} typed.ts`);
      await passes("node --no-experimental-require-module typed.js");
    }
    await passes("tsc --strict --noEmit --module esnext --moduleResolution bundler typed.ts");
  });

  await context.test("can be bundled for browsers, with import and with require", async () => {
    for (const load of ["import", "require"]) {
      const stdin = { contents: `console.log(${load}("flotilla-client"))`, resolveDir: cwd };
      const { outputFiles } = await build({ stdin, bundle: true, write: false });
      assert.match(outputFiles[0]?.text ?? "", /FetchTransport/);
    }
  });

  await context.test("shares errors, entries and jobs between import and require", async () => {
    await writeFile(join(cwd, "copies.mjs"), twoCopies);
    await passes("node copies.mjs");
  });

  for (const [name, [tool, code]] of Object.entries(users)) {
    await context.test(`works with ${name}`, async () => {
      const file = `${name.replaceAll(/\W+/g, "-")}.test.${tool === "jest" ? "js" : "mjs"}`;
      await writeFile(join(cwd, file), `${code}\n${scenario}`);
      await passes(`${tool} ${tool === "vitest" ? "run " : ""}./${file}`);
    });
  }
});
