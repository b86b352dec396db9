import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { chmod, mkdir, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { describe, test, type TestContext } from "node:test";
import { type DaemonOptions, newMachine, startNode } from "../support/daemon.ts";

/** Returns a machine with a settings file in `etc`, and the folders `a` and `b`. */
async function newFolders(context: TestContext) {
  const machine = await newMachine(context);
  const at = (path: string): string => join(machine.folder, path);
  await Promise.all(["etc", "a", "b"].map((name) => mkdir(at(name))));
  await writeFile(at("etc/node.conf"), "FLOTILLA_ZONE=z\n");
  /** Runs a node in a folder, and creates a key. Resolves to whether it was new. */
  async function visit(folder: string, hasFile = true, options: DaemonOptions = {}) {
    const flags = hasFile ? ["--config=../etc/node.conf"] : [];
    const node = await startNode(machine, flags, { ...options, cwd: at(folder) });
    if (!(await node.ready().catch(() => false))) {
      assert.equal(await node.ended, 1);
      assert.match(node.output(), /would not find the data directory: add FLOTILLA_DATA=/);
      return refused;
    }
    const headers = { "if-none-match": "*" };
    const { ok } = await fetch(`${node.url}/v1/kv/key`, { method: "PUT", headers, body: "a" });
    node.child.kill("SIGTERM");
    assert.equal(await node.ended, 0);
    return ok ? fresh : found;
  }
  return { machine, at, visit };
}

const [fresh, found, refused] = ["fresh", "found", "refused"];

describe("a settings file without a data directory", () => {
  test("leads to the same store from every folder", async (context) => {
    const { at, visit } = await newFolders(context);
    assert.deepEqual(
      [await visit("a"), await visit("b"), await visit("etc")],
      [fresh, found, found],
    );
    assert.ok(existsSync(at("a/.data/n1/flotilla.json")));
  });

  test("finds the store in the working directory, and then from elsewhere", async (context) => {
    const { machine, at, visit } = await newFolders(context);
    await visit("a", false);
    assert.deepEqual([await visit("a"), await visit("b")], [found, found]);
    await rename(at("a/.data"), at("moved"));
    const node = await startNode(machine, ["--config=etc/node.conf"]);
    assert.equal(await node.ended, 1);
    assert.match(node.output(), /is a link to \S+a\/\.data\/n1, which does not exist/);
    assert.deepEqual(await visit("a"), fresh);
  });

  test("finds the store beside the file", async (context) => {
    const { visit } = await newFolders(context);
    await visit("etc", false);
    assert.deepEqual(await visit("a"), found);
  });

  test("is refused if there are two stores", async (context) => {
    const { at, visit } = await newFolders(context);
    await visit("a", false);
    await mkdir(at("etc/.data/n1"), { recursive: true });
    assert.deepEqual(await visit("a"), refused);
  });

  for (const hasHome of [true, false]) {
    const name = `in a read-only folder ${hasHome ? "leads to one store" : "is refused without a home"}`;
    test(name, async (context) => {
      const { at, visit } = await newFolders(context);
      const user = process.getuid?.() === 0 ? { uid: 65_534, gid: 65_534 } : null;
      await Promise.all(["home", "tmp"].map((folder) => mkdir(at(folder))));
      await Promise.all(["a", "b", "home", "tmp"].map((folder) => chmod(at(folder), 0o777)));
      await chmod(at("etc"), 0o555);
      const env = { HOME: at(hasHome ? "home" : "etc"), XDG_STATE_HOME: "", TMPDIR: at("tmp") };
      const results = [];
      for (const folder of ["a", "b"]) {
        results.push(await visit(folder, true, { ...user, env }));
      }
      await chmod(at("etc"), 0o755);
      // A link in a temporary folder may not last.
      assert.deepEqual(results, hasHome ? [fresh, found] : [refused, refused]);
    });
  }
});
