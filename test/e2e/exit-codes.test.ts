// Exit code 0 of `restore`, `promote` and `switchover` means that the state in the message holds.
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { contextsIn, flotillaWith, launchFlotilla } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { listen } from "../support/sockets.ts";

/** One run of the command. Words in capitals stand for addresses and targets. */
interface Row {
  readonly words: string;
  readonly end: number | "SIGTERM";
  readonly says: RegExp;
  /** The behaviour of the address `NAME`. */
  readonly name?: Name;
}

/** An address that leads to `to`, until a request matches `at`. */
interface Name {
  readonly to: string;
  readonly at: RegExp;
  /** A cluster to which it moves, an answer of the proxy, or the signal for the command. */
  readonly next: string;
  /** Whether the header with the cluster's id is lost, as with the nodes of release 0.5.0. */
  readonly isOld?: boolean;
}

const row = (words: string, end: Row["end"], says: RegExp, name?: Name): Row => ({
  words,
  end,
  says,
  ...(name && { name }),
});
const moves = (to: string, at: RegExp, next: string, isOld = false) => ({ to, at, next, isOld });
const fakes = (to: string, at: RegExp, answer = "{}") => ({ to, at, next: answer });
const signals = (to: string, at: RegExp) => ({ to, at, next: "SIGTERM" });

const change = /^POST (?!.*dry_run)/;
const finish = /^POST .*\/finish(?!.*dry_run)/;
const foreign = /does not come from a Flotilla node/;
const astray = /has moved to another cluster/;
const mixed = /lead to several clusters/;
const open = /The source takes writes/;
const force = "switchover --undo --without-standby";
const prefix = "restore BACKUP --prefix a --on-conflict overwrite";
const namespace = "restore BACKUP --namespace shop --as copy";

const whileFollowing = [
  row("switchover --dry-run -e EAST --to WEST", 0, /can take over/),
  row("switchover --dry-run -e WEST --to EAST", 1, /is no standby.*\nNothing was changed/),
  row("switchover -e WEST --to EAST", 1, /is no standby/),
  row("switchover -e EAST --to THIRD", 1, /is no standby/),
  row("switchover -e EAST --to EAST", 1, /the same cluster/),
  row("switchover -e EAST,THIRD --to WEST", 2, mixed),
  row("switchover -e EAST --to WEST,THIRD", 2, mixed),
  row("switchover -e NAME --to WEST", 1, astray, moves("EAST", change, "THIRD")),
  row("switchover --undo -e EAST --to WEST", 0, open),
  row("switchover --undo -e EAST --to THIRD", 1, /both clusters take writes/),
  row("switchover --undo -e WEST --to EAST", 1, /is a standby/),
  row("switchover --undo -e WEST --to WEST", 1, /the same cluster/),
  row(`${force} -e EAST`, 0, open),
  row(`${force} -e WEST`, 1, /is a standby/),
  row(`${force} -e NAME`, 1, foreign, fakes("WEST", /./)),
  row("promote -e EAST", 1, /is no standby/),
  row("promote -e WEST,THIRD", 2, mixed),
  row("promote --drill -e NAME", 1, foreign, fakes("WEST", finish)),
  row("promote --drill -e NAME", 1, /is a standby/, fakes("WEST", finish, '{"complete":true}')),
  row("promote --drill -e NAME", 1, astray, moves("WEST", finish, "THIRD")),
  row("promote -e NAME", "SIGTERM", /interrupted/, signals("WEST", /^POST/)),
  row("restore --abandon -e EAST", 1, /no restore is in progress/),
  row("restore --abandon -e THIRD,WEST", 2, mixed),
  row("restore --abandon -e NAME", 1, astray, moves("THIRD", change, "WEST")),
  row("restore --abandon -e NAME", 1, foreign, fakes("WEST", change)),
  row("restore --abandon -e NAME", "SIGTERM", /interrupted/, signals("WEST", change)),
  row("restore TARGET --follow -e WEST,THIRD", 2, mixed),
  row("restore TARGET --follow -e NAME", 1, astray, moves("THIRD", change, "EAST")),
  row("restore BACKUP --dry-run -e THIRD", 0, /can be restored/),
  row("restore BACKUP --dry-run -e NAME", 1, foreign, fakes("EAST", /^POST/)),
  row("restore BACKUP -e NAME", 1, foreign, fakes("THIRD", change)),
  row("restore TARGET --at latest -e NAME", 1, astray, moves("EAST", change, "THIRD")),
  row(`${prefix} -e EAST`, 0, /Restored 0 keys/),
  row(`${prefix} -e THIRD,EAST`, 2, mixed),
  row(`${prefix} -e NAME`, 1, foreign, fakes("EAST", change)),
  row(`${prefix} -e NAME`, 1, astray, moves("EAST", change, "THIRD")),
  row("restore BACKUP --prefix a --exact -e NAME", 1, astray, moves("EAST", change, "THIRD")),
  row(`${namespace} -e NAME`, 1, foreign, fakes("THIRD", change)),
  row(`${namespace} -e NAME`, 1, astray, moves("EAST", change, "THIRD")),
];

const whileClosed = [
  row("switchover --dry-run -e EAST --to WEST", 0, /can take over/),
  row("switchover --dry-run -e EAST --to WEST TARGET-missing", 1, /missing/),
  row("switchover -e EAST --to THIRD", 1, /closed for a switchover to/),
  row("switchover --undo -e WEST --to EAST", 1, /swapped/),
  row("switchover --undo -e THIRD --to WEST", 0, open),
  row("switchover --undo -e NAME --to WEST", 1, /is closed/, fakes("EAST", /switchover/)),
  row("switchover --undo -e NAME --to WEST", 1, astray, moves("EAST", /switchover/, "THIRD")),
  row(
    "switchover --undo -e NAME --to WEST",
    1,
    /now lead to/,
    moves("EAST", /switchover/, "THIRD", true),
  ),
  row("switchover -e EAST --to NAME", "SIGTERM", /may be closed/, signals("WEST", change)),
  row(`${force} -e NAME`, 1, foreign, fakes("EAST", change)),
  row(`${force} -e NAME`, 1, astray, moves("EAST", change, "THIRD")),
  row(`${force} -e THIRD,EAST`, 2, mixed),
  row(`${namespace} --dry-run -e EAST`, 1, /closed/),
];

const afterSwitch = [
  row("switchover -e EAST --to WEST", 0, /has every change and takes writes/),
  row("switchover --dry-run -e EAST --to WEST", 0, /has taken over already/),
  row("switchover --undo -e EAST --to WEST", 1, /has been promoted/),
  row("switchover --undo -e WEST --to EAST", 1, /swapped/),
  row("switchover --undo -e WEST --to WEST", 1, /the same cluster/),
  row("switchover -e WEST --to EAST", 1, /is no standby/),
  row("promote -e WEST", 1, /is no standby/),
];

const afterSuccessorClosed = [
  row("switchover -e EAST --to WEST", 1, /is closed for writes/),
  row("switchover --dry-run -e EAST --to WEST", 1, /is closed for writes/),
];

async function startWorld(context: TestContext) {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-exit-codes-"));
  const target = join(folder, "target");
  const flags = [
    `--backup-target=${target}`,
    "--backup-continuous",
    "--backup-segment-interval=300ms",
  ];
  const start = async (own: string[] = []) => {
    const options = { nodes: 1, shards: 2, replicationFactor: 1, flags: own };
    return (await startCluster(context, options)).urls[0] ?? "";
  };
  const [EAST, WEST, THIRD] = await Promise.all([start(flags), start(), start()]);
  // After the nodes have stopped, which would write into it.
  context.after(() => rm(folder, { recursive: true, force: true }));
  const names = { EAST, WEST, THIRD, TARGET: target, BACKUP: join(folder, "backup") };
  const resolve = (text: string, all: Record<string, string> = names) =>
    text.replace(/\b[A-Z]{4,}\b/g, (word) => all[word] ?? word);
  const launch = (at: TestContext, words: string, NAME = "") =>
    launchFlotilla(at, resolve(words, { ...names, NAME }).split(" "), { env: contextsIn(folder) });
  const check = async (at: TestContext, { words, end, says, name }: Row) => {
    const kill = () => command.child.kill("SIGTERM");
    const command = launch(at, words, name && (await startName(at, name, resolve, kill)));
    const timer = setTimeout(command.kill, limits.settleMs);
    const [code, signal] = await command.ended;
    clearTimeout(timer);
    assert.equal(code ?? signal, end, command.said);
    assert.match(command.said, says);
  };
  return { names, launch, check };
}

async function startName(
  context: TestContext,
  { to, at, next, isOld }: Name,
  resolve: (name: string) => string,
  kill: () => void,
): Promise<string> {
  let url = resolve(to);
  const server = createServer((request, response) => {
    const pass = async () => {
      const { method = "GET", url: path } = request;
      const body = await buffer(request);
      if (at.test(`${method} ${path}`)) {
        if (next === "SIGTERM") {
          return kill();
        }
        if (next.startsWith("{")) {
          return void response.end(next);
        }
        url = resolve(next);
      }
      const kept = ["content-type", ...(isOld ? [] : ["flotilla-cluster-id"])];
      const headers = Object.entries(request.headers).filter(([name]) => kept.includes(name));
      const answer = await fetch(url + path, {
        method,
        headers: headers as [string, string][],
        body: method === "GET" ? null : body,
      });
      response.writeHead(answer.status).end(await answer.bytes());
    };
    pass().catch(() => response.destroy());
  });
  return listen(context, server);
}

/** Returns what a client gets for a write, and whether the cluster has the key `a`. */
async function stateOf(url: string): Promise<string> {
  const written = await fetch(`${url}/v1/kv/probe`, { method: "DELETE" });
  const { code } = (await written.json()) as { code?: string };
  const { standby } = (await (await fetch(`${url}/v1/cluster`)).json()) as { standby?: object };
  const read = await fetch(`${url}/v1/kv/a`, { method: "HEAD" });
  return standby ? "standby" : (code ?? (read.ok ? "full" : "empty"));
}

async function close(url: string, standby: string): Promise<void> {
  const { cluster_id: id } = await (await fetch(`${standby}/v1/cluster`)).json();
  const path = `${url}/v1/restores/switchover?action=close&standby_id=${id}`;
  assert.ok((await fetch(path, { method: "POST" })).ok);
}

test("the exit codes of restore, promote and switchover", async (context) => {
  const { names, launch, check } = await startWorld(context);
  const { EAST, WEST, THIRD } = names;
  /** Runs rows that must leave the three clusters in these states. */
  const table = async (title: string, states: string, rows: readonly Row[]) => {
    for (const each of rows) {
      const { words, name } = each;
      const how = name ? `, with ${name.next} for ${name.to} at ${name.at.source}` : "";
      await context.test(`${title}: ${words}${how}`, async (at) => {
        await check(at, each);
        assert.equal((await Promise.all([EAST, WEST, THIRD].map(stateOf))).join(" "), states);
      });
    }
  };
  await using client = new Flotilla({ endpoints: EAST, timeout: limits.settleMs });
  await client.namespaces.create("shop");
  await client.put("a", "1");
  const writtenAt = new Date();
  await eventually("a point with the key", limits.jobMs, async () => {
    const { continuous } = await client.backupStatus();
    return continuous?.pointAt && continuous.pointAt > writtenAt ? true : null;
  });
  // A node takes one backup at a time, and its schedule may be taking one.
  const taken = await eventually("a free node", limits.jobMs, async () => {
    const command = launch(context, "backup BACKUP -e EAST");
    await command.ended;
    return command.said.includes("is taking the backup") ? null : command.said;
  });
  assert.match(taken, /is complete/);
  const follower = launch(context, "restore TARGET --follow -e WEST");
  await follower.says("The standby has the state");

  await table("with a standby", "full standby empty", whileFollowing);
  await close(EAST, WEST);
  await table("during a switchover", "writes_closed standby empty", whileClosed);
  await table("after a switchover", "writes_closed full empty", afterSwitch);
  await context.test("the follower has ended well", async () => {
    assert.deepEqual(await follower.ended, [0, null], follower.said);
  });
  await close(WEST, THIRD);
  await table("with a closed successor", "writes_closed writes_closed empty", afterSuccessorClosed);
  await table("after an overruling", "full writes_closed empty", [
    row(`${force} -e EAST`, 0, open),
    row(`${force} -e EAST`, 0, open),
  ]);
  await table("after a restore", "full writes_closed full", [
    row("restore BACKUP -e THIRD", 0, /Restored the backup/),
    row(`${namespace} -e THIRD`, 0, /Restored the namespace copy/),
    row(`${namespace}2 -e NAME`, 1, /copy2 is loading/, fakes("THIRD", /step=end/)),
    row("restore BACKUP -e THIRD", 1, /already restored/),
  ]);
});

test("a cluster that awaits its restore is closed until then", async (context) => {
  const options = { nodes: 1, shards: 2, replicationFactor: 1 };
  const [source, { cluster, urls, directory }] = await Promise.all([
    startCluster(context, options),
    startCluster(context, { ...options, flags: ["--await-restore"] }),
  ]);
  const [url = ""] = urls;
  const backup = join(directory, "backup");
  const flotilla = async (...words: string[]) => {
    const { code, stderr } = await flotillaWith(directory)(...words);
    assert.equal(code, 0, stderr);
  };
  await flotilla("put", "a", "1", "-e", source.urls.join());
  await flotilla("backup", backup, "-e", source.urls.join());
  await flotilla("restore", backup, "--dry-run", "-e", url);
  assert.equal(await stateOf(url), "restoring");
  await flotilla("restore", backup, "-e", url);
  await cluster.kill("n1");
  await cluster.restart("n1");
  await cluster.ready(limits.settleMs);
  assert.equal(await stateOf(url), "full");
});
