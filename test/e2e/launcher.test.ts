// Tests the launcher and the bundler in a small clone, whose server only prints a word.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { createHash } from "node:crypto";
import { chmodSync, chownSync, cpSync, globSync, mkdirSync, readdirSync } from "node:fs";
import { readFileSync, renameSync, rmSync, statSync, symlinkSync } from "node:fs";
import { utimesSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { describe, test, type TestContext } from "node:test";
import { promisify } from "node:util";
import { filesMax } from "../../server/launcher/folders.mjs";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";

const program = `import { setFlagsFromString } from "node:v8";
  import { mark } from "library";
  import { word } from "./word.ts";
  function ownFunction(): string {
    return /at ownFunction .*\\.cjs:/.test(new Error().stack) ? "bundle" : "sources";
  }
  export async function main(keepCode: () => void): Promise<void> {
    process.argv.slice(2).forEach((flag) => setFlagsFromString(flag));
    keepCode();
    console.log(word + mark, ownFunction());
  }`;

async function newClone(context: TestContext) {
  const [clone, temporary] = [await temporaryDirectory(context), await temporaryDirectory(context)];
  const at = (path: string): string => join(clone, path);
  const write = (path: string, text: string): void => {
    mkdirSync(dirname(at(path)), { recursive: true });
    writeFileSync(at(path), text);
  };
  const copied = ["server/{launcher,main.*}", "scripts/{bundle.mjs,lib/bundler.mjs}"];
  for (const path of globSync(copied, { cwd: root })) {
    cpSync(join(root, path), at(path), { recursive: true });
  }
  write("package.json", '{"type":"module"}');
  write("server/program.ts", program);
  write("server/word.ts", 'export const word = "one";');
  write("server/base/runtime/engine.ts", "export function tuneEngine(): void {}");
  write("node_modules/library/package.json", "{}");
  write("node_modules/library/index.js", 'exports.mark = require("./mark").mark;');
  write("node_modules/library/mark/index.js", 'exports.mark = ".";');
  symlinkSync(join(root, "node_modules/esbuild"), at("node_modules/esbuild"));
  const run = async (...words: string[]): Promise<string> => {
    const args = words.length > 0 ? words : ["server/main.mjs"];
    const options = { cwd: clone, env: { TMPDIR: temporary } };
    return (await promisify(execFile)(process.execPath, args, options)).stdout.trim();
  };
  const cache = at("node_modules/.cache/flotilla");
  const files = (suffix: string) => globSync(`${cache}/*.${suffix}`);
  const only = (suffix: string): string => {
    assert.equal(files(suffix).length, 1);
    return files(suffix)[0] ?? "";
  };
  return { at, write, run, cache, files, only, temporary };
}

/** Returns a value that changes when the file is written again. */
const versionOf = (path: string): bigint => statSync(path, { bigint: true }).ctimeNs;

describe("A clone", () => {
  test("builds and compiles once, and runs its sources on request", async (context) => {
    const { run, only } = await newClone(context);
    assert.equal(await run(), "one. bundle");
    const versions = () => [only("cjs"), only("code")].map(versionOf);
    const first = versions();
    assert.equal(await run(), "one. bundle");
    assert.deepEqual(versions(), first);
    assert.equal(await run("server/main.ts"), "one. sources");
  });

  test("never runs a stale bundle", async (context) => {
    const { at, write, run, only } = await newClone(context);
    const backdate = () => utimesSync(at("server/word.ts"), 1000, 1000);
    backdate();
    await run();
    write("server/word.ts", 'export const word = "two";');
    backdate();
    assert.equal(await run(), "two. bundle", "an edit that keeps the size and the time");
    write("node_modules/library/mark/index.js", 'exports.mark = "!";');
    assert.equal(await run(), "two! bundle", "a changed dependency");
    write("node_modules/library/mark.js", 'exports.mark = "?";');
    assert.equal(await run(), "two? bundle", "an added file that hides another");
    write("server/base/runtime/engine.ts", 'export const tuneEngine = () => console.log("tuned");');
    assert.equal(await run(), "tuned\ntwo? bundle");
    const before = versionOf(only("cjs"));
    write("package-lock.json", "{}");
    await run();
    assert.notEqual(versionOf(only("cjs")), before);
    rmSync(at("server/word.ts"));
    await assert.rejects(run(), /cannot bundle them[^]*ERR_MODULE_NOT_FOUND/);
  });

  for (const [path, text, expected] of [
    ["server/word.ts", 'export const word = "N";', "2. bundle"],
    ["node_modules/library/index.js", 'exports.mark = "N";', "one2 bundle"],
  ] as const) {
    test(`notices that a link to ${path} leads elsewhere`, async (context) => {
      const { at, write, run } = await newClone(context);
      const isFolder = path.startsWith("node_modules");
      const link = at(isFolder ? dirname(path) : path);
      const runWith = (version: string): Promise<string> => {
        const target = `${version}/${path.replace("node_modules/", "")}`;
        write(`${version}/library/package.json`, "{}");
        write(target, text.replace("N", version));
        rmSync(link, { recursive: true });
        symlinkSync(at(isFolder ? dirname(target) : target), link);
        return run();
      };
      await runWith("1");
      assert.equal(await runWith("2"), expected);
    });
  }

  test("does not keep a bundle whose source has changed during the build", async (context) => {
    const { at, write, run } = await newClone(context);
    renameSync(at("scripts/lib/bundler.mjs"), at("scripts/lib/real.mjs"));
    write(
      "scripts/lib/bundler.mjs",
      `import { writeFileSync } from "node:fs";
      import * as real from "./real.mjs";
      export const { packagesOf } = real;
      export const bundle = (...given) => real.bundle(...given).finally(() =>
        writeFileSync("server/word.ts", 'export const word = "two";'));`,
    );
    assert.equal(await run(), "two. sources");
  });

  test("builds in several processes at once", async (context) => {
    const { run, cache } = await newClone(context);
    assert.deepEqual(await Promise.all([run(), run(), run()]), Array(3).fill("one. bundle"));
    assert.equal(readdirSync(cache).length, 3);
  });

  test("that is read-only uses the temporary folder, or else its sources", async (context) => {
    const { at, run, files, temporary } = await newClone(context);
    chmodSync(at("."), 0o555);
    try {
      assert.equal(await run(), "one. bundle");
      assert.deepEqual(files("*"), []);
      assert.equal(globSync(`${temporary}/*/bundles/*.code`).length, 1);
      chmodSync(globSync(`${temporary}/*`)[0] ?? "", 0o777);
      assert.equal(await run(), "one. sources");
    } finally {
      chmodSync(at("."), 0o755);
    }
  });

  test("runs no bundle that another user could have written", async (context) => {
    const { run, only, cache } = await newClone(context);
    await run();
    const path = only("cjs");
    const [code = "", record = ""] = readFileSync(path, "utf8").split("\n//# inputs=");
    const other = code.replace('"one"', '"planted"');
    const digest = createHash("sha256").update(other).digest("hex").slice(0, 32);
    const runPlanted = (change: () => void): Promise<string> => {
      const planted = JSON.stringify({ ...JSON.parse(record), digest });
      writeFileSync(path, `${other}\n//# inputs=${planted}`);
      change();
      return run();
    };
    assert.equal(await runPlanted(() => {}), "planted. bundle");
    assert.equal(await runPlanted(() => chmodSync(path, 0o666)), "one. bundle");
    if (process.getuid?.() === 0) {
      assert.equal(await runPlanted(() => chownSync(path, 1, 1)), "one. bundle");
    }
    assert.equal(await runPlanted(() => chmodSync(cache, 0o777)), "one. bundle");
  });
});

describe("Compiled code", () => {
  test("is replaced if it is damaged, foreign or open to others", async (context) => {
    const { write, run, only } = await newClone(context);
    await run();
    const ofOtherBundle = readFileSync(only("code"));
    rmSync(only("code"));
    // V8 itself accepts the code of any source with the same length.
    write("server/word.ts", 'export const word = "two";');
    await run("--no-opt", "server/main.mjs");
    const ofOtherFlags = readFileSync(only("code"));
    rmSync(only("code"));
    await run();
    const path = only("code");
    const good = readFileSync(path);
    const flipped = Buffer.from(good);
    flipped.write("tw0", good.indexOf("two"));
    for (const bytes of [ofOtherBundle, ofOtherFlags, flipped, good.subarray(0, 200), "", good]) {
      writeFileSync(path, bytes);
      chmodSync(path, bytes === good ? 0o666 : 0o600);
      const before = versionOf(path);
      assert.equal(await run(), "two. bundle");
      assert.notEqual(versionOf(path), before);
    }
  });

  test("of another Node.js is not used, although V8 would accept it", async (context) => {
    const { write, run, files } = await newClone(context);
    write("other.cjs", 'Object.defineProperty(process, "version", { value: "v24.0.99" });');
    await run();
    await run("--require=./other.cjs", "server/main.mjs");
    assert.equal(files("code").length, 2);
  });

  test("is used although the package brings code that does not fit", async (context) => {
    const { at, write, run, only } = await newClone(context);
    await run();
    write("bundles/server.cjs", readFileSync(only("cjs"), "utf8").split("\n//# inputs=")[0] ?? "");
    cpSync(only("code"), at("bundles/server.code"));
    // Without this file, the clone is a package.
    rmSync(at("server/main.ts"));
    const loads = async (): Promise<number> => {
      const output = await run("--profile-deserialization", "--no-opt", "server/main.mjs");
      return output.split("[Deserializing from").length;
    };
    const first = await loads();
    assert.equal(await loads(), first + 1);
  });

  test("is not needed, and a damaged bundle is built again", async (context) => {
    const { run, only } = await newClone(context);
    await run();
    const path = only("code");
    rmSync(path);
    mkdirSync(path);
    writeFileSync(only("cjs"), readFileSync(only("cjs"), "utf8").replace('"one"', '"on3"'));
    assert.equal(await run(), "one. bundle");
  });

  test("is kept for each set of options, but not after they have changed", async (context) => {
    const { run, files } = await newClone(context);
    await run("server/main.mjs", "--no-opt");
    assert.deepEqual(files("code"), []);
    await run();
    await run("--no-opt", "server/main.mjs");
    assert.equal(files("code").length, 2);
  });

  test("does not pile up", async (context) => {
    const { run, cache, files } = await newClone(context);
    mkdirSync(cache, { recursive: true, mode: 0o700 });
    for (let number = 0; number < 2 * filesMax; number++) {
      writeFileSync(join(cache, `${number}.old`), "");
    }
    assert.equal(await run(), "one. bundle");
    assert.equal(readdirSync(cache).length, filesMax);
    assert.equal(files("code").length, 1);
  });
});
