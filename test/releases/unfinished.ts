// Work that a release has begun at a low feature level. As a program, this file records it:
// `node test/releases/unfinished.ts restore|job|standby|export NAME FOLDER`.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer, request as forward } from "node:http";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { freePorts } from "../support/cluster.ts";
import { environmentIn } from "../support/command.ts";
import { until } from "../support/eventually.ts";
import { runWell } from "../support/run.ts";
import { type Files, readFiles, writeArchive } from "./archive.ts";
import { beforeBase, firstChanges, laterChanges, stateOf } from "./backup.ts";
import { Checkout } from "./checkout.ts";
import { untilArchived, writerTo } from "./contents.ts";

/** The directory `data` of a killed node, beside the backups in `target` if there are any. */
export interface Unfinished {
  readonly files: Files;
  /** The result of `stateOf` when the work has ended. */
  readonly state: unknown;
  /** The state that a standby has, which is older than that of its target. */
  readonly applied?: unknown;
}

/** Runs the command of a release in the folder `kept`, which is recorded. */
interface Recording {
  readonly release: Checkout;
  readonly kept: string;
  readonly source: string;
}

function commandOf({ release, kept, source }: Recording, url: string, ...words: string[]) {
  const args = [join(release.root, "client/cli/main.ts"), ...words, `--endpoints=${url}`];
  return [process.execPath, args, { cwd: kept, env: environmentIn(source) }] as const;
}

async function fill(url: string): Promise<unknown> {
  await beforeBase(writerTo(url, {}));
  await firstChanges(writerTo(url, {}));
  return stateOf(url, false);
}

/** Kills a node when it has stored the first records of a restore. */
async function restore(recording: Recording): Promise<Unfinished> {
  const { release, kept, source } = recording;
  const state = await release.run(source, async (url) => {
    const filled = await fill(url);
    await runWell(...commandOf(recording, url, "backup", "target"));
    return filled;
  });
  await using node = release.start(join(kept, "data"), await freePorts(3));
  await node.ready();
  const loaded = Promise.withResolvers<void>();
  await using proxy = createServer((request, response) => {
    const { method, headers, url = "" } = request;
    const onward = forward(node.url + url, { method, headers }, (answer) =>
      url.startsWith("/v1/restores/records")
        ? loaded.resolve()
        : answer.pipe(response.writeHead(answer.statusCode ?? 500, answer.headers)),
    );
    request.pipe(onward.on("error", () => {}));
  });
  const port = await freePorts(1);
  await once(proxy.listen(port, "127.0.0.1"), "listening");
  const command = spawn(...commandOf(recording, `http://127.0.0.1:${port}`, "restore", "target"));
  await loaded.promise;
  command.kill("SIGKILL");
  await node.kill();
  return { files: await readFiles(kept), state };
}

/** Kills a node while it moves keys to new shards. */
async function job({ release, kept }: Recording): Promise<Unfinished> {
  await using node = release.start(join(kept, "data"), await freePorts(3));
  await node.ready();
  const state = await fill(node.url);
  const write = writerTo(node.url, {});
  await write("POST /v1/shards", { add: 3 });
  for (let jobs = ""; !jobs.includes('"stage":');) {
    jobs = JSON.stringify(await write("GET /v1/jobs"));
    assert.doesNotMatch(jobs, /"state":"done"/, "the job has ended too soon");
  }
  await node.kill();
  return { files: await readFiles(kept), state };
}

/** Kills a standby and its replicator. Their source then writes further segments. */
function standby(recording: Recording): Promise<Unfinished> {
  const { release, kept, source } = recording;
  const flags = [`--backup-target=${join(kept, "target")}`, "--backup-continuous"];
  const follow = async (url: string): Promise<Unfinished> => {
    const write = writerTo(url, {});
    await beforeBase(write);
    await untilArchived(write);
    await using node = release.start(join(kept, "data"), await freePorts(3));
    await node.ready();
    const replicator = spawn(...commandOf(recording, node.url, "restore", "--follow", "target"));
    await firstChanges(write);
    await untilArchived(write);
    const at = new Date().toISOString();
    await write("PUT /v1/kv/last", "in the last segment of the standby");
    const applied = await stateOf(url, false);
    await until("the standby has the state", async () => {
      const cluster = await writerTo(node.url, {})("GET /v1/cluster");
      return Object(cluster["standby"]).point_at >= at;
    });
    replicator.kill("SIGKILL");
    await node.kill();
    await laterChanges(write);
    await untilArchived(write);
    return { files: await readFiles(kept), state: await stateOf(url, false), applied };
  };
  return release.run(source, follow, [...flags, "--backup-segment-interval=1s"]);
}

/** Records the file `export`, and the keys that it must bring back. */
function exportKeys(recording: Recording): Promise<Unfinished> {
  return recording.release.run(recording.source, async (url) => {
    const write = writerTo(url, {});
    await write("PUT /v1/kv/text", "Grüße\n");
    await write("PUT /v1/kv/json", { number: 1 });
    await write("PUT /v1/kv/empty", "");
    await write("PUT /v1/kv/expiring?ttl=30d", "for a month");
    const binary = { op: "put", key64: "ay__AA", value: "AP/+", encoding: "base64" };
    await write("POST /v1/batch", { operations: [binary] });
    const text = await runWell(...commandOf(recording, url, "export"));
    return { files: { export: Buffer.from(text).toString("latin1") }, state: await keysOf(url) };
  });
}

/** Returns everything that an export keeps. */
export async function keysOf(url: string): Promise<unknown> {
  const { items } = Object(await writerTo(url, {})("GET /v1/kv"));
  return items.map(({ key, key64, value, encoding, content_type: type, expires_in_ms: ms }) =>
    [key, key64, value, encoding, type, typeof ms].join(),
  );
}

if (import.meta.main) {
  const [kind = "", name, root = ""] = process.argv.slice(2);
  const [kept, source] = await Promise.all([1, 2].map(() => mkdtemp(join(tmpdir(), "flotilla-"))));
  const record = { restore, job, standby, export: exportKeys }[kind];
  const recording = { release: new Checkout(resolve(root)), kept, source };
  await writeArchive(`${name}.${kind}`, await record(recording));
  await Promise.all([kept, source].map((folder) => rm(folder, { recursive: true })));
}
