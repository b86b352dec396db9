// Loads of a namespace that follow an interrupted one, with the command's own requests.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { ApiRequest, Caller } from "../../../client/connection/caller.ts";
import { NamespaceSender } from "../../../client/cli/restore/namespace-sender.ts";
import type { NamespaceItem } from "../../../storage/backup/records/namespace-records.ts";
import { answer } from "../archive/standby-command.ts";
import { readBackup } from "../engine/closing.ts";
import { startAt } from "./continuous.ts";
import { on } from "./going-back.ts";
import { bytes } from "./transaction-operations.ts";

const keyOf = (name: string, modRevision: number, lease = 0n): NamespaceItem => ({
  ...{ type: "namespace_key", key: bytes(name), value: bytes(name) },
  ...{ createRevision: 2, modRevision, version: 1, lease },
});
const leaseOf = (id: bigint): NamespaceItem => ({ type: "lease", id, ttlSeconds: 600 });

async function start() {
  const cluster = await startAt(1, () => ({ shards: 1 }));
  await on(cluster, "n1", ({ reconfigurations }) =>
    reconfigurations.namespaces.put("shop", { quotaBytes: 5_000_000 }),
  );
  const send = (request: ApiRequest) =>
    on(cluster, "n1", (node, context) => answer(node, request, context));
  /** Begins an import or a restore, and sends these records. */
  const load = async (quotaBytes: number, revision: number, items: readonly NamespaceItem[]) => {
    const requests: ApiRequest[] = [];
    const call = async (request: ApiRequest) => {
      requests.push(request);
      return { body: Buffer.from(JSON.stringify(await send(request))) };
    };
    const caller = { call, closing: new AbortController().signal } as unknown as Caller;
    const head = { name: "shop", quotaBytes, historyMs: 0, revision, keys: 0 };
    const sender = new NamespaceSender(caller, { type: "namespace", ...head });
    await sender.check();
    await sender.begin();
    for (const item of items) {
      await sender.add(item);
    }
    await sender.flush();
    return { requests, end: () => sender.end(revision) };
  };
  const contents = async () => {
    const records = await on(cluster, "n1", (node) =>
      readBackup(node, new AbortController().signal),
    );
    return records.flatMap((it) =>
      it.type === "namespace"
        ? `quota ${it.quotaBytes}, revision ${it.revision}`
        : it.type === "lease"
          ? `lease ${it.id}`
          : it.type === "namespace_key"
            ? String(Buffer.from(it.key))
            : [],
    );
  };
  return { send, load, contents };
}

for (const [kind, quotaBytes] of [
  ["import", 0],
  ["restore", 1000],
] as const) {
  test(`an interrupted ${kind} starts over, and its late requests change nothing`, async () => {
    const { send, load, contents } = await start();
    const many = Array.from({ length: quotaBytes > 0 ? 6000 : 0 }, (_, at) => keyOf(`k${at}`, 2));
    const first = await load(quotaBytes, 90, [leaseOf(1n), leaseOf(2n), keyOf("old", 90, 1n)]);
    const second = await load(quotaBytes, 90, [...many, keyOf("other", 80)]);
    const last = await load(quotaBytes, 7, [leaseOf(3n), keyOf("new", 7, 3n)]);
    // The number of keys is the one that this request expects.
    await assert.rejects(first.end(), /another load/);
    for (const request of [...first.requests, ...second.requests, ...last.requests]) {
      await send(request).catch(() => {});
    }
    await last.end();
    await assert.rejects(first.end(), /another load/);
    await last.end();
    const whole = ["quota 5000000, revision 91", "lease 3", "new"];
    assert.deepEqual(await contents(), whole);

    await assert.rejects(load(quotaBytes, 7, []), /has been written to/);
    for (const request of [...first.requests, ...last.requests]) {
      await send(request).catch(() => {});
    }
    assert.deepEqual(await contents(), whole);
  });
}

test("a command of release 0.4.0 cannot write into a later load", async () => {
  const { send, load, contents } = await start();
  const first = await load(0, 7, [keyOf("old", 7)]);
  const last = await load(0, 7, [keyOf("new", 7)]);
  for (const request of first.requests.slice(1)) {
    await assert.rejects(send({ ...request, path: request.path.replace(/&attempt=\d+/, "") }));
  }
  await last.end();
  assert.deepEqual((await contents()).slice(1), ["new"]);
});
