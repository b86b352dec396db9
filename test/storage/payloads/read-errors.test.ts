import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import fs from "node:fs";
import fsPromises from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { LogIndex, NodeId, ShardId, Term } from "../../../cluster/types.ts";
import { DataDirectory } from "../../../storage/directory/data-directory.ts";
import { pairsOf } from "../../../storage/disk/database.ts";
import { prefixRange } from "../../../storage/disk/keys.ts";
import { DatabaseLogStore } from "../../../storage/log/database-log-store.ts";
import { scrubPayloads, scrubSuspects } from "../../../storage/upkeep/scrub.ts";
import { temporaryDirectory } from "../../support/temporary.ts";
import { configuration } from "../workload.ts";
import { prefix, readRow, rowKey, smallLimits, writeRow } from "./rig.ts";

const shard = ShardId(1);
const [n1, n2, n3] = [NodeId("n1"), NodeId("n2"), NodeId("n3")];
const values = Array.from({ length: 8 }, () => randomBytes(1000));

/** Fails the reads of byte 1500 of the first payload file, or every use of that file. */
class BadSpot {
  error: { code: string; errno?: number } | null = null;
  isWholeFile = false;
  readonly #descriptors = new Set<number>();

  constructor(context: TestContext) {
    const { openSync, readSync } = fs;
    const { open } = fsPromises;
    context.mock.method(fs, "openSync", (path: string, flags: string) => {
      this.#use(path);
      return this.#opened(path, openSync(path, flags));
    });
    context.mock.method(fs, "readSync", (...args: [number, Buffer, number, number, number]) => {
      this.#read(args[0], args[3], args[4]);
      return readSync(...args);
    });
    context.mock.method(fsPromises, "open", async (path: string, flags: string) => {
      this.#use(path);
      const handle = await open(path, flags);
      const read = handle.read.bind(handle);
      this.#opened(path, handle.fd);
      return Object.assign(handle, {
        read: async (target: Buffer, at: number, length: number, position: number) => {
          this.#read(handle.fd, length, position);
          return read(target, at, length, position);
        },
      });
    });
    for (const name of ["stat", "link", "unlink"] as const) {
      const real: (path: string, other: never) => Promise<unknown> = fsPromises[name];
      context.mock.method(fsPromises, name, async (path: string, other: never) => {
        this.#use(path);
        return real(path, other);
      });
    }
    syncBuiltinESMExports();
    context.after(() => {
      context.mock.restoreAll();
      syncBuiltinESMExports();
    });
  }

  #opened(path: string, descriptor: number): number {
    this.#descriptors[isFirstFile(path) ? "add" : "delete"](descriptor);
    return descriptor;
  }

  #use(path: string): void {
    this.#failIf(this.isWholeFile && isFirstFile(path));
  }

  #read(descriptor: number, length: number, position: number): void {
    this.#failIf(this.#descriptors.has(descriptor) && position <= 1500 && 1500 < position + length);
  }

  #failIf(isHit: boolean): void {
    if (isHit && this.error !== null) {
      throw Object.assign(new Error(this.error.code), this.error);
    }
  }
}

const isFirstFile = (path: unknown): boolean => String(path).endsWith("/00000001.payloads");

/** Creates a directory with one replica, whose `values` are rows or entries. */
async function filled(context: TestContext, place: "rows" | "entries", voters = [n1, n2, n3]) {
  const path = await temporaryDirectory(context);
  const spot = new BadSpot(context);
  const start = async (peers = [n2, n3]) => {
    const options = { path, nodeId: n1, clusterId: null, peers, payloadLimits: smallLimits };
    const directory = await DataDirectory.open(options);
    const { databases, turnMarker, damage, payloads } = directory;
    const store = new DatabaseLogStore(databases, turnMarker, undefined, damage);
    const close = () => store.collectGarbage().then(() => directory.close());
    const [replica] = await store.recover().catch(async (error: unknown) => {
      await directory.close();
      throw error;
    });
    return { directory, store, payloads, replica, [Symbol.asyncDispose]: close };
  };
  await using first = await start();
  await first.directory.remember({ clusterId: "cluster" });
  const batch = first.store.batch();
  const term = Term(1);
  batch.createShard(shard, { ...configuration, voters }, false);
  batch.setHardState(shard, { term, vote: null, commit: LogIndex(0) });
  if (place === "rows") {
    for (const [row, value] of values.entries()) {
      await writeRow(first.payloads, row, value);
    }
  } else {
    batch.append(
      shard,
      values.map((payload, at) => ({ index: LogIndex(at + 1), term, type: "command", payload })),
    );
  }
  await batch.write();
  return { path, spot, start };
}

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const list: T[] = [];
  for await (const item of items) {
    list.push(item);
  }
  return list;
}

async function damageIn(steps: ReturnType<typeof scrubPayloads>): Promise<string> {
  return (await all(steps)).flatMap(({ damage }) => damage?.why ?? []).join();
}

for (const place of ["rows", "entries"] as const) {
  for (const isWholeFile of [false, true]) {
    const what = `${isWholeFile ? "file" : "sector"} with ${place}`;

    test(`an unreadable ${what} quarantines its replica, and is then collected`, async (context) => {
      const { spot, start } = await filled(context, place);
      Object.assign(spot, { error: { code: "EIO" }, isWholeFile });
      for (let starts = 0; starts < 2; starts++) {
        await using node = await start();
        assert.equal(node.replica?.isQuarantined, true);
        await node.payloads.collect();
        assert.equal(await damageIn(scrubPayloads(node.payloads)), "", "the repair has begun");
        await node.payloads.state.clear(prefixRange(prefix));
        await node.payloads.collect();
        assert.equal(node.store.failure, null);
      }
    });

    test(`the only copy outlasts an unreadable ${what}`, async (context) => {
      const { spot, start } = await filled(context, place, [n1]);
      Object.assign(spot, { error: { code: "EIO" }, isWholeFile });
      if (place === "rows") {
        await using lone = await start([]);
        const readAll = () => values.map((_, row) => readRow(lone.payloads, row));
        assert.throws(readAll, { code: "corrupt" });
        assert.equal(lone.replica?.isQuarantined, false);
      } else {
        await assert.rejects(start([]), { code: "corrupt" });
      }
      await assert.rejects(start(), { code: "corrupt", message: /shard 1 is damaged/ });
      spot.error = null;
      await using node = await start();
      const found =
        place === "rows"
          ? values.map((_, row) => readRow(node.payloads, row))
          : node.replica?.entries.map(({ payload }) => Buffer.from(payload));
      assert.deepEqual([node.replica?.isQuarantined, found], [false, values]);
    });
  }

  test(`a lack of descriptors, memory or rights is no damage to ${place}`, async (context) => {
    const { spot, start } = await filled(context, place);
    for (const code of ["EMFILE", "ENFILE", "ENOMEM", "EACCES", "ESTALE"]) {
      spot.error = { code };
      await assert.rejects(start(), { code: code === "EACCES" ? "no_permission" : "io_error" });
    }
    spot.error = null;
    await using node = await start();
    assert.deepEqual([node.replica?.isQuarantined, node.directory.damage.isOpen], [false, false]);
  });
}

test("the errors of a file system's own checks are damage, too", async (context) => {
  const { spot, start } = await filled(context, "rows");
  await using node = await start();
  const unnamed = process.platform === "linux" ? [{ code: "UNKNOWN", errno: -117 }] : [];
  for (const error of [{ code: "EBADMSG" }, { code: "ENODATA" }, ...unnamed]) {
    spot.error = error;
    assert.match(await damageIn(scrubPayloads(node.payloads)), /the disk cannot read/);
  }
});

test("every reader of an unreadable row has its file verified, and the store works on", async (context) => {
  const { spot, start } = await filled(context, "rows");
  await using node = await start();
  const { payloads } = node;
  await writeRow(payloads, 7, null);
  spot.error = { code: "EIO" };
  const readers = [
    () => assert.throws(() => readRow(payloads, 1), { code: "corrupt" }),
    () => all(pairsOf(payloads.state, prefixRange(prefix))),
    () => payloads.collect(),
  ];
  for (const read of readers) {
    assert.equal(await damageIn(scrubSuspects(payloads)), "");
    await read();
    assert.match(await damageIn(scrubSuspects(payloads)), /00000001.payloads .*read it \(EIO\)/);
  }
  await writeRow(payloads, 9, randomBytes(1000));
  assert.deepEqual(readRow(payloads, 2), values[2]);
});

test("an unreadable sector in garbage costs no replica, and leaves with its file", async (context) => {
  const { path, spot, start } = await filled(context, "rows");
  {
    await using node = await start();
    await writeRow(node.payloads, 1, null);
  }
  spot.error = { code: "EIO" };
  await using node = await start();
  assert.equal(node.directory.damage.covers(rowKey(2)), false);
  assert.equal(node.replica?.isQuarantined, false);
  await node.payloads.collect();
  assert.ok(!fs.existsSync(join(path, "payloads", "00000001.payloads")));
  assert.deepEqual(readRow(node.payloads, 2), values[2]);
});
