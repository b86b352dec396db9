import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { test } from "node:test";
import { sendRecords } from "../../../client/cli/restore/sender.ts";
import { Revision } from "../../../cluster/types.ts";
import { largeLimits } from "../../../server/data/large/large-limits.ts";
import { answer } from "../archive/standby-command.ts";
import { on } from "./going-back.ts";
import { bytes, startReady } from "./transaction-operations.ts";

test("a late copy of a request does not open the expired upload of a restore again", async () => {
  const cluster = await startReady(3, { shards: 2 });
  const key = bytes("file");
  const id = "0".repeat(32);
  const chunks = [Buffer.alloc(16, 1), Buffer.alloc(16, 2)];
  const sha256 = hash("sha256", Buffer.concat(chunks), "buffer");
  const large = { id, sizeBytes: 32, chunkBytes: 16, sha256 };
  const requests = [];
  let last = Promise.resolve();
  const deliver = (request) => {
    last = last.then(() => on(cluster, "n2", (node, context) => answer(node, request, context)));
    return last;
  };
  const call = async (request) => {
    requests.push(request);
    return { body: Buffer.from(JSON.stringify(await deliver(request))) };
  };
  async function* records() {
    yield [{ type: "upload", key, large, contentType: "" }];
    yield [{ type: "chunk", key, id, index: 0, bytes: chunks[0] }];
    await last;
    await cluster.pass(largeLimits.openMs + 10_000);
    await deliver(requests[0]);
    yield [{ type: "chunk", key, id, index: 1, bytes: chunks[1] }];
    const revisions = { version: 1, createRevision: Revision(1), modRevision: Revision(1) };
    const time = { ttlMs: null, remainingMs: null, group: null };
    yield [{ type: "key", key, value: bytes(""), contentType: "", large, ...time, ...revisions }];
  }
  const pass = { path: "/v1/restores/prefix?backup_id=b1&prefix=file", isWanted: () => true };
  await assert.rejects(
    sendRecords({ call }, records(), pass),
    /upload of a large value is not open/,
  );
});
