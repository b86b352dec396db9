import assert from "node:assert/strict";
import { cp, mkdir, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { launcher } from "../support/command.ts";
import { run } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/** Creates a clone whose command imports a package that is not installed. */
async function cloneOf(context: TestContext) {
  const folder = await temporaryDirectory(context);
  const command = join(folder, "client/cli/flotilla.mjs");
  await cp(launcher, command);
  await writeFile(join(folder, "client/cli/main.ts"), 'import "not-installed";');
  return { folder, command };
}

test("a clone without its dependencies says how to install them", async (context) => {
  const { command } = await cloneOf(context);
  const { code, stderr } = await run(process.execPath, [command]);
  assert.equal(code, 1);
  assert.match(stderr, /^flotilla needs its dependencies: run npm ci/);
});

test("the command starts itself again at most once", async (context) => {
  const { folder, command } = await cloneOf(context);
  const node = `#!/bin/sh\n[ -z "$AGAIN" ] || exit 99\nAGAIN=1 exec "${process.execPath}" "$@"\n`;
  await mkdir(join(folder, "node_modules/.bin"), { recursive: true });
  await writeFile(join(folder, "node_modules/.bin/node"), node, { mode: 0o755 });
  const env = { NODE_OPTIONS: "--no-experimental-strip-types" };
  const { code, stderr } = await run(process.execPath, [command], { env });
  assert.equal(code, 1);
  assert.match(stderr, /must strip types/);
});

test("the command that is started again can read /dev/fd/N", async (context) => {
  const { folder, command } = await cloneOf(context);
  const main = `import { readFileSync } from "node:fs";
    const paths = [process.argv[2].replace("--token=@", ""), process.env.FILE];
    console.log(paths.map((path) => readFileSync(path, "utf8")).join());`;
  await writeFile(join(folder, "client/cli/main.ts"), main);
  await mkdir(join(folder, "node_modules/.bin"), { recursive: true });
  await symlink(process.execPath, join(folder, "node_modules/.bin/node"));
  const line = `printf one >a; printf two >b
    ln -s /dev/fd/9 link
    FILE=link "$0" --no-experimental-strip-types "$1" --token=@/dev/fd/3 3<a 9<b`;
  const { stdout, stderr } = await run("sh", ["-c", line, process.execPath, command], {
    cwd: folder,
  });
  assert.equal(stdout, "one,two\n", stderr);
});
