// Tests what the build expects of esbuild, npm and the bundled libraries.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import { bundle, licensesOf } from "../../scripts/lib/bundler.mjs";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";

test("a bundle is strict, like its modules", async () => {
  const { code } = await bundle("start", ".ts");
  const wrapper: { readonly caller: unknown } = runInNewContext(code);
  // Only a strict function refuses to name its caller.
  assert.throws(() => wrapper.caller, { name: "TypeError" });
});

test("a part of a package keeps its own license", () => {
  const folder = "node_modules/protobufjs";
  const text = licensesOf(["server/program.ts", `${folder}/google/protobuf/api.json`]);
  assert.equal(text.match(/^===== /gm)?.length, 1);
  for (const file of ["LICENSE", "google/LICENSE"]) {
    assert.ok(text.includes(readFileSync(join(root, folder, file), "utf8")), file);
  }
});

const installers = {
  "scripts/ensure-installed.mjs": "",
  "scripts/lib/compile.mjs": '.then((it) => it.compile("tsconfig.json"))',
};
for (const [script, call] of Object.entries(installers)) {
  test(`${script} installs optional packages, such as the binary of esbuild`, async (context) => {
    const cwd = await temporaryDirectory(context);
    const write = (path: string, value: unknown): void =>
      writeFileSync(join(cwd, path), JSON.stringify(value));
    const manifest = { optionalDependencies: { binary: "file:binary" } };
    const packages = {
      "": manifest,
      binary: { version: "1.0.0", optional: true },
      "node_modules/binary": { resolved: "binary", link: true },
    };
    mkdirSync(join(cwd, "binary"));
    write("binary/package.json", { name: "binary", version: "1.0.0" });
    write("package.json", manifest);
    write("package-lock.json", { lockfileVersion: 3, packages });
    writeFileSync(join(cwd, ".npmrc"), "omit=optional\n");
    cpSync(join(root, script), join(cwd, script));
    const options = { cwd, env: { PATH: process.env["PATH"], HOME: cwd } };
    const { stderr } = spawnSync(process.execPath, ["-e", `import("./${script}")${call}`], options);
    assert.ok(existsSync(join(cwd, "node_modules/binary")), String(stderr));
  });
}
