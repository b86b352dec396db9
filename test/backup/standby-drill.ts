// The long proof of a standby, outside CI: `node --test test/backup/standby-drill.ts`.
// FLOTILLA_DRILL_SECONDS sets the duration of its load, which is 15 minutes by default.
// It needs 90 seconds or more.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { flotillaWith, launcher } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { accounts, startBucket, target, totalOf, transfer } from "./drill.ts";
import { withoutSeaweed } from "./seaweed.ts";

const loadMs = 1000 * Number(process.env["FLOTILLA_DRILL_SECONDS"] ?? 900);
/** Keys that never change, so that every shard of the standby always has some. */
const constants = Array.from({ length: 100 }, (_, at) => `constant/${at}`);

type Side = Awaited<ReturnType<typeof startCluster>>;

/** Runs `flotilla restore --follow` as a service does: it starts again whenever it has ended. */
function startService(context: TestContext, urls: readonly string[], env: Record<string, string>) {
  const words = [launcher, "restore", target, "--follow", `--endpoints=${urls.join()}`];
  const service = { said: "", exits: 0, isStopped: false, kill: (): boolean => false };
  const run = async (): Promise<void> => {
    for (; !service.isStopped; await delay(1000)) {
      const child = spawn(process.execPath, words, { cwd: root, env });
      service.kill = () => child.kill("SIGKILL");
      [child.stdout, child.stderr].forEach((it) =>
        it.on("data", (text) => (service.said += String(text))),
      );
      const [code] = (await once(child, "close")) as [number | null];
      service.exits += Number(code !== null);
    }
  };
  const ended = run();
  context.after(() => ((service.isStopped = true), service.kill(), ended));
  return service;
}

/** The statuses and chains that the standby has shown, and its constants at each look. */
interface Seen {
  readonly answers: Set<number>;
  readonly chains: Set<string>;
  readonly counts: number[];
}

/** Asks a node of the standby for a key, and for the keys that it holds. */
async function probe(url: string, seen: Seen): Promise<void> {
  const ask = (path: string, method = "GET", body: string | null = null) =>
    fetch(`${url}/v1/${path}`, { method, body, signal: AbortSignal.timeout(5000) });
  for (const method of ["GET", "PUT"]) {
    const response = await ask(`kv/${constants[0]}`, method);
    seen.answers.add(response.status);
    await response.arrayBuffer();
  }
  const state = await ask("restores/standby");
  const { standby } = (await state.json()) as { standby?: { run: string; chain: string } };
  if (!state.ok) {
    return;
  }
  seen.chains.add(standby?.chain ?? "no standby");
  const names: string[] = [];
  // The constants precede the receipts, so the first page of each shard has them.
  for (const cursor of ["1.", "2."]) {
    const page = await ask(`restores/contents?run=${standby?.run}`, "POST", cursor);
    const { items } = (await page.json()) as { items?: { key64: string }[] };
    // The request fails if the follower has begun another step meanwhile.
    if (items === undefined) {
      return;
    }
    names.push(...items.map(({ key64 }) => Buffer.from(key64, "base64url").toString()));
  }
  seen.counts.push(names.filter((name) => name.startsWith("constant/")).length);
}

async function restart({ cluster }: Side, round: number): Promise<void> {
  const id = `n${1 + (round % 3)}`;
  await cluster.kill(id);
  await delay(2000);
  await cluster.restart(id);
  // A second kill before that would end the majority.
  await cluster.ready(limits.jobMs);
}

test("a standby survives kills and a gap", { skip: withoutSeaweed }, async (context) => {
  const folder = await temporaryDirectory(context);
  const env = { ...(await startBucket(context, folder)), FLOTILLA_CONTEXTS: join(folder, "none") };
  const flags = [`--backup-target=${target}`, "--backup-continuous", "--backup-interval=1m"];
  const source = await startCluster(context, { shards: 3, flags, env });
  const standby = await startCluster(context, { shards: 2 });
  const flotilla = async (side: Side, ...words: string[]) => {
    const { code, stdout, stderr } = await flotillaWith(folder, env)(
      ...words,
      `--endpoints=${side.urls.join()}`,
    );
    assert.equal(code, 0, stderr);
    return stdout + stderr;
  };
  await using client = new Flotilla({ endpoints: source.urls, timeout: "20s" });
  await client.namespaces.create("shop");
  await Promise.all([...accounts, ...constants].map((key) => client.put(key, "100")));
  const archived = (at = new Date()) =>
    eventually("a newer point", limits.jobMs, async () => {
      const { continuous } = await client.backupStatus();
      return continuous?.pointAt && continuous.pointAt > at ? true : null;
    });
  await archived().then(() => archived());
  const service = startService(context, standby.urls, env);
  await eventually(
    "the first load",
    limits.jobMs,
    async () => service.said.includes("has the state") || null,
  );

  const endMs = Date.now() + loadMs;
  const receipts = new Set<string>();
  const backups = new Set<string>();
  const seen: Seen = { answers: new Set(), chains: new Set(), counts: [] };
  const kills = { source: 0, standby: 0, follower: 0 };
  const failures: unknown[] = [];
  let hasGap = false;
  // In a short run, clients and probes go on until the standby has crossed the gap.
  const endOf = (pauseMs: number): number =>
    endMs + (pauseMs < 10_000 && seen.chains.size < 2 ? limits.jobMs : -pauseMs);
  // A failure ends all loops, so that none starts a node after the test.
  const repeat = async (pauseMs: number, work: (round: number) => Promise<unknown>) => {
    for (let round = 0; Date.now() < endOf(pauseMs) && failures.length === 0; round++) {
      await delay(pauseMs);
      await work(round).catch((error: unknown) => failures.push(error));
    }
  };
  await Promise.all([
    ...["a", "b"].map((name) =>
      repeat(50, async (at) => {
        const key = `receipt/${name}/${at}`;
        await transfer(client, key).then(
          () => receipts.add(key),
          () => {},
        );
      }),
    ),
    repeat(250, (round) => probe(standby.urls[round % 3] ?? "", seen).catch(() => {})),
    repeat(5000, async () => {
      const status = await client.backupStatus().catch(() => null);
      return status?.lastVerified && backups.add(status.lastVerified.target);
    }),
    repeat(13_000, () => restart(standby, kills.standby++)),
    repeat(29_000, async () => (kills.follower += Number(service.kill()))),
    repeat(15_000, async () => {
      if (hasGap || Date.now() < endMs - 0.8 * loadMs) {
        return restart(source, kills.source++);
      }
      // The restore of a namespace ends the chain.
      await flotilla(source, "restore", target, "--at=latest", "--namespace=shop", "--as=copy");
      hasGap = true;
    }),
  ]);
  const notes = service.said.split("\n").filter((line) => !/^(The standby has the|$)/.test(line));
  const figures = [
    `${receipts.size} transfers, ${backups.size} verified backups, kills: ${JSON.stringify(kills)}`,
    `${seen.counts.length} looks at the keys, ${service.exits} exits of the follower`,
    `statuses: ${[...seen.answers].join()}; chains: ${[...seen.chains].join()}`,
  ];
  [...figures, ...new Set(notes)].forEach((line) => context.diagnostic(line));
  assert.deepEqual(failures, []);
  await archived();
  await Promise.all(source.cluster.nodes.map(({ id }) => source.cluster.kill(id)));
  context.diagnostic(await flotilla(standby, "promote"));

  await using promoted = new Flotilla({ endpoints: standby.urls, timeout: "20s" });
  assert.equal(await totalOf(promoted), 100 * accounts.length);
  const keys = new Set(await Array.fromAsync(promoted.list({ keysOnly: true }), ({ key }) => key));
  assert.deepEqual(
    [...constants, ...receipts].filter((key) => !keys.has(key)),
    [],
  );
  assert.deepEqual(
    (await promoted.namespaces.list()).map(({ name }) => name),
    ["copy", "shop"],
  );
  assert.ok(Math.min(...seen.answers) >= 500, "the standby has served a client");
  assert.deepEqual([...new Set(seen.counts)], [constants.length], "the standby has lacked keys");
  assert.equal(seen.chains.size, 2, "the follower has not crossed exactly one gap");
  assert.ok(notes.filter((line) => line.startsWith("No segments")).length <= 1, "a false gap");
  // The drill proves nothing without its load. A kill can spoil a backup.
  assert.ok(receipts.size >= loadMs / 1000, "too few transfers");
  assert.ok(backups.size >= (2 / 3) * (loadMs / 60_000), "too few backups");
  assert.ok(Math.min(...Object.values(kills)) > 0, "too few kills");
});
