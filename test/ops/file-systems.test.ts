import assert from "node:assert/strict";
import fs from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { sizeOfFiles } from "../../server/telemetry/directory-size.ts";
import { DiskSpace } from "../../storage/directory/disk-space.ts";
import { syncDirectory } from "../../storage/disk/durable-file.ts";
import {
  makeDirectory,
  refuseForeignFiles,
  setAside,
} from "../../storage/directory/new-directory.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/** Replaces a function of `node:fs/promises` until the end of the test. */
function replace(t: TestContext, name: "statfs" | "mkdir" | "open", by: (path: string) => unknown) {
  const original = fs[name];
  const use = (value: unknown) => {
    Object.assign(fs, { [name]: value });
    syncBuiltinESMExports();
  };
  use(by);
  t.after(() => use(original));
}

const failure = (code: string) => Promise.reject(Object.assign(new Error(code), { code }));

for (const [what, statfs] of Object.entries({
  "reports no size": () => Promise.resolve({ bsize: 512, frsize: 512, blocks: 0, bavail: 0 }),
  "cannot be measured": () => failure("ENOSYS"),
})) {
  test(`a file system that ${what} is not full, and gets no reserve`, async (t) => {
    const path = await temporaryDirectory(t);
    replace(t, "statfs", statfs);
    const space = await DiskSpace.open(path);
    assert.equal(space.state, "ok");
    assert.ok(space.limits.logRetainedBytes > 0);
    assert.deepEqual(await fs.readdir(path), []);
  });
}

test("free space is counted in fragments, not in the preferred size of a write", async (t) => {
  const path = await temporaryDirectory(t);
  const sizes = { bsize: 2 ** 20, frsize: 4096, blocks: 2 ** 20, bavail: 256 };
  replace(t, "statfs", () => Promise.resolve(sizes));
  const space = await DiskSpace.open(path);
  assert.deepEqual(await space.measure(), { sizeBytes: 2 ** 32, freeBytes: 2 ** 20 });
  assert.equal(space.state, "full");
});

test("a full disk is ok again with exactly the free space that it asks for", async (t) => {
  const path = await temporaryDirectory(t);
  const sizes = { bsize: 1, frsize: 1, blocks: 2 ** 26, bavail: 0 };
  replace(t, "statfs", () => Promise.resolve(sizes));
  const space = await DiskSpace.open(path);
  sizes.bavail = space.neededBytes;
  await space.measure();
  assert.equal(space.state, "ok");
  sizes.bavail = space.limits.lowBytes - 1;
  await space.measure();
  sizes.bavail = space.neededBytes - 1;
  await space.measure();
  assert.equal(space.state, "low");
});

test("a directory is created although another process creates its parent at that moment", async (t) => {
  const parent = join(await temporaryDirectory(t), "shared");
  const { mkdir } = fs;
  replace(t, "mkdir", (path) => mkdir(path).finally(() => mkdir(parent, { recursive: true })));
  await makeDirectory(join(parent, "n1"));
  assert.deepEqual(await fs.readdir(parent), ["n1"]);
});

test(
  "a folder that the node may not read is not foreign, and does not hide the used space",
  { skip: process.platform === "win32" },
  async (t) => {
    const path = await temporaryDirectory(t);
    await fs.chmod(path, 0o755);
    await fs.mkdir(join(path, "store"));
    await fs.writeFile(join(path, "store", "1.ldb"), Buffer.alloc(8192, 1), { flush: true });
    const bytes = await sizeOfFiles(path);
    assert.ok(bytes > 0);
    await fs.mkdir(join(path, "lost+found"), 0);
    await fs.mkdir(join(path, ".snapshots"), 0);
    // Root may read everything.
    const isRoot = process.geteuid?.() === 0;
    if (isRoot) {
      process.seteuid?.(65_534);
    }
    try {
      assert.equal(await sizeOfFiles(path), bytes);
      await refuseForeignFiles(path);
    } finally {
      if (isRoot) {
        process.seteuid?.(0);
      }
    }
  },
);

test("Windows, which refuses to sync a directory, is not asked to", async (t) => {
  replace(t, "open", () => failure("EPERM"));
  await assert.rejects(syncDirectory("."), { code: "EPERM" });
  const { platform } = process;
  t.after(() => Object.defineProperty(process, "platform", { value: platform }));
  Object.defineProperty(process, "platform", { value: "win32" });
  await syncDirectory(".");
});

test("only the files of a node are set aside, and the others do not hinder a new one", async (t) => {
  const path = await temporaryDirectory(t);
  const own = "damaged flotilla.json log log.garbage payloads peers reserve store witness";
  for (const name of [...own.split(" "), "audit.log"]) {
    await fs.writeFile(join(path, name), "");
  }
  const folder = await setAside(path);
  assert.equal((await fs.readdir(folder)).sort().join(" "), own);
  assert.match((await fs.readdir(path)).sort().join(), /^audit\.log,removed-\d+$/);
  await refuseForeignFiles(path);
});
