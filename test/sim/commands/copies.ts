/** Copies the keys of a cluster at rest: by a backup and a restore, and by an export. */
import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import { MemoryService } from "../../server/memory-service.ts";
import { startServer } from "../../server/support.ts";
import { flotillaWith } from "../../support/command.ts";
import { readBackup } from "../engine/closing.ts";
import { check } from "../violation.ts";
import { describe, largeValueOf, versionOf } from "./history.ts";
import { type Scene, valueBytesMax } from "./scene.ts";

export function backUp(scene: Scene): Promise<readonly BackupRecord[]> {
  return scene.finish(scene.insist("backup", (node, call) => readBackup(node, call.gone)));
}

/** Checks that a backup has exactly the keys of the history. */
export function checkBackup({ history }: Scene, records: readonly BackupRecord[]): void {
  const keys = records.filter((record) => record.type === "key");
  const saved = keys.map((record) => [latin1Of(record.key), versionOf(record)]);
  compare("a backup has the keys", saved, [...history.keys]);
}

/** Checks that another cluster has the keys of a backup. Each copy gives them new revisions. */
export async function checkCopy(
  kind: "a restore" | "an import",
  copy: Scene,
  records: readonly BackupRecord[],
) {
  const essenceOf = (all: readonly BackupRecord[]) =>
    all
      .filter((record) => record.type === "key")
      .map((record) => {
        const { large, contentType } = record;
        // An import stores a short value in one piece, even if it was uploaded in chunks.
        const value = largeValueOf(large?.sha256 ?? hash("sha256", record.value, "buffer"));
        const { attempts = 0, error = "", deadLetter = null } = record.job ?? {};
        // An export does not name the dead letter to which a job has yet to move.
        const job = describe([attempts, error, kind === "a restore" && deadLetter]);
        const group = record.group && latin1Of(record.group);
        return [latin1Of(record.key), value, contentType, record.ttlMs !== null, group, job];
      });
  compare(`${kind} has the keys`, essenceOf(await backUp(copy)), essenceOf(records));
}

function compare(promise: string, actual: readonly unknown[], expected: readonly unknown[]): void {
  const [one, other] = [actual, expected].map((all) => all.map((it) => JSON.stringify(it)).sort());
  check(
    one.join() === other.join(),
    promise,
    () => `\n${one.join("\n")}\nnot\n${other.join("\n")}`,
  );
}

/** Restores a backup as `flotilla restore` does, after an attempt that is abandoned. */
export async function restore(scene: Scene, records: readonly BackupRecord[]): Promise<void> {
  const ofType = (...types: string[]) => records.filter(({ type }) => types.includes(type));
  const terms = { keepsTokens: false, administratorHash: null, isDryRun: false };
  for (const run of ["abandoned", "whole"]) {
    const request = { run, outline: ofType("begin", "end"), ...terms };
    const load = (some: readonly BackupRecord[]) =>
      scene.insist("load", ({ restorer }, call) => restorer.load(run, some, call.context()));
    await scene.insist("begin", ({ restorer }, call) => restorer.begin(request, call.context()));
    for (const upload of ofType("upload")) {
      await load([upload]);
      await load(ofType("chunk").filter(({ id }) => id === upload.large.id));
    }
    await load(ofType("group", "key"));
    await load(ofType("answer"));
    await scene.insist(run, ({ restorer }, call) =>
      run === "whole" ? restorer.finish(request, call.context()) : restorer.abandon(call.context()),
    );
  }
}

/** Runs `flotilla export` and `flotilla import`, each against the routes of a simulated node. */
export async function exportAndImport(from: Scene, to: Scene): Promise<void> {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-commands-"));
  try {
    await writeFile(join(folder, "keys.jsonl"), await runOn(from, folder, "export"));
    await runOn(to, folder, "import", "keys.jsonl");
  } finally {
    await rm(folder, { recursive: true, force: true });
  }
}

async function runOn(scene: Scene, folder: string, ...words: string[]): Promise<string> {
  const node = scene.cluster.node("n1");
  const { keyspace, queues, access, budget, backups } = node;
  const service = Object.assign(await MemoryService.create(), { backups });
  const parts = { keyspace, queues, access, budget, service };
  const { app } = await startServer({ valueBytesMax }, parts);
  const { fastify } = app;
  let open = 0;
  fastify.server.prependListener("request", (_request, response) => {
    open += 1;
    response.once("close", () => (open -= 1));
  });
  const url = await fastify.listen({ host: "127.0.0.1", port: 0 });
  const command = flotillaWith(folder, { FLOTILLA_ENDPOINTS: url })(...words);
  let isOver = false;
  void command.finally(() => (isOver = true));
  try {
    // The simulated time stands still between requests, so that no key expires.
    while (!isOver) {
      await (open > 0 ? scene.cluster.pass(2) : null);
      await setTimeout(1);
    }
  } finally {
    await fastify.close();
  }
  const { code, stdout, stderr } = await command;
  assert.equal(code, 0, `flotilla ${words[0]}: ${stderr}`);
  return stdout;
}
