// The long proof of a standby, outside CI: `node --test test/backup/standby-drill.ts`.
// FLOTILLA_DRILL_SECONDS sets the duration of its load, which is 15 minutes by default.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { accounts, startBucket, target, totalOf, transfer } from "./drill.ts";
import { withoutSeaweed } from "./seaweed.ts";
import { flotillaWith } from "./shell.ts";

const loadMs = 1000 * Number(process.env["FLOTILLA_DRILL_SECONDS"] ?? 900);
/** Keys that never change, so that every shard of the standby always has some. */
const constants = Array.from({ length: 100 }, (_, at) => `constant/${at}`);

type Side = Awaited<ReturnType<typeof startCluster>>;

/** Runs `flotilla restore --follow` as a service does: it starts again whenever it has ended. */
function startService(context: TestContext, urls: readonly string[], env: Record<string, string>) {
  const words = [
    "client/cli/flotilla.mjs",
    "restore",
    target,
    "--follow",
    `--endpoints=${urls.join()}`,
  ];
  const service = { said: "", exits: 0, isStopped: false, kill: (): unknown => null };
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

/** Asks a node of the standby for a key, and for the keys that it holds. */
async function probe(
  url: string,
  seen: { answers: Set<string>; chains: Set<string>; keys: number[] },
) {
  const ask = (path: string, method = "GET") =>
    fetch(`${url}/v1/${path}`, { method, signal: AbortSignal.timeout(5000) });
  for (const method of ["GET", "PUT"]) {
    const response = await ask(`kv/${constants[0]}`, method);
    seen.answers.add(`${response.status}`);
    await response.arrayBuffer();
  }
  const state = await ask("restores/standby");
  const { standby } = (await state.json()) as { standby?: { run: string; chain: string } };
  seen.chains.add(state.ok ? (standby?.chain ?? "no standby") : "");
  // The request fails if the follower has begun another step meanwhile.
  const page = await ask(`restores/contents?run=${standby?.run}`, "POST");
  const { items } = (await page.json()) as { items?: unknown[] };
  seen.keys.push(...(items ? [items.length] : []));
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
    const { code, stderr } = await flotillaWith(folder, env)(
      ...words,
      `--endpoints=${side.urls.join()}`,
    );
    assert.equal(code, 0, stderr);
    return stderr;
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
  // In a short run, the clients go on until the standby has crossed the gap.
  const isOver = (isFault: boolean): boolean =>
    Date.now() > endMs + (isFault || service.said.includes("untouched") ? 0 : limits.jobMs);
  const repeat = async (pauseMs: number, work: (round: number) => Promise<unknown>) => {
    for (let round = 0; !isOver(pauseMs > 1000); round++) {
      await delay(pauseMs).then(() => work(round));
    }
  };
  const receipts = new Set<string>();
  const seen = { answers: new Set<string>(), chains: new Set<string>(), keys: new Array<number>() };
  let hasGap = false;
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
    repeat(100, (round) => probe(standby.urls[round % 3] ?? "", seen).catch(() => {})),
    repeat(13_000, (round) => restart(standby, round)),
    repeat(29_000, async () => service.kill()),
    repeat(15_000, async (round) => {
      if (hasGap || Date.now() < endMs - 0.8 * loadMs) {
        return restart(source, round);
      }
      // The restore of a namespace ends the chain.
      await flotilla(source, "restore", target, "--at=latest", "--namespace=shop", "--as=copy");
      hasGap = true;
    }),
  ]);
  await probe(standby.urls[0] ?? "", seen);
  await archived();
  await Promise.all(source.cluster.nodes.map(({ id }) => source.cluster.kill(id)));
  const [exits, lines] = [service.exits, service.said.split("\n")];
  context.diagnostic(await flotilla(standby, "promote"));

  const differences = lines.filter((line) => line.includes("untouched"));
  context.diagnostic(
    `${receipts.size} transfers, ${seen.keys.length} looks at the keys, ${exits} exits of the follower`,
  );
  differences.forEach((line) => context.diagnostic(line));
  assert.deepEqual(
    [...seen.answers].filter((status) => status < "500"),
    [],
  );
  assert.ok(seen.keys.length > 0 && !seen.keys.includes(0), "the standby was empty");
  assert.equal([...seen.chains].filter((chain) => chain !== "").length, 2, [...seen.chains].join());
  assert.ok(differences.filter((line) => line.startsWith("No segments")).length <= 1, service.said);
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
});
