import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import { encodeFailure } from "../../storage/backup/records/records.ts";
import { startServer } from "./support.ts";

test("a backup that fails after its first bytes sends the reason, and has no proper end", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const { promise: hasRead, resolve } = Promise.withResolvers<void>();
  server.service.backups = {
    async *take() {
      yield Buffer.from("first");
      await hasRead;
      throw new ServiceError("backup_failed", "n2 has restarted");
    },
  };
  await using client = new Flotilla({ endpoints: (await server.listen()).url });
  const chunks: Uint8Array[] = [];
  await assert.rejects(async () => {
    for await (const chunk of client.backup()) {
      chunks.push(chunk);
      resolve();
    }
  }, /has broken off the backup/);
  assert.deepEqual(
    Buffer.concat(chunks),
    Buffer.concat([Buffer.from("first"), encodeFailure("n2 has restarted")]),
  );
});

test("a backup is read only as fast as its client takes it, and ends when the client leaves", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const { promise: ended, resolve } = Promise.withResolvers<number>();
  server.service.backups = {
    async *take(signal) {
      let blocks = 0;
      try {
        for (; blocks < 1000; blocks++) {
          signal.throwIfAborted();
          yield await Promise.resolve(new Uint8Array(1024 * 1024));
        }
      } finally {
        resolve(blocks);
      }
    },
  };
  await using client = new Flotilla({ endpoints: (await server.listen()).url });
  for await (const _chunk of client.backup()) {
    break;
  }
  assert.ok((await ended) < 100);
  assert.deepEqual(
    server.logged.filter((line) => line.includes("request failed")),
    [],
  );
});
