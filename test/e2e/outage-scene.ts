/** A cluster of five processes in which some shards stop, and the verdict on its refusals. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { freePorts, startCluster } from "../support/cluster.ts";
import { eventually, until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { startProxy } from "../support/proxy.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import type { Need, Sent } from "./outage-table.ts";

export interface Fault {
  /** `data` and `meta`: two nodes die, and shard 0 keeps or loses its majority. */
  readonly kind: "data" | "meta" | "halt";
  readonly hasUsers: boolean;
}

interface Shard {
  readonly shard: number;
  readonly voters: readonly string[];
}

const poison = "424242424242424242424242";
/** The planted bug: an increment cannot read one number. */
const bug = `globalThis.BigInt = new Proxy(BigInt, {
  apply(target, _, [given]) {
    if (given === "${poison}") throw new TypeError("a planted bug");
    return target(given);
  },
});`;

/** Makes a node append the address of each module that it loads to the file beside this one. */
const moduleRecorder = `const { appendFileSync } = require("node:fs");
require("node:module").registerHooks({
  load(url, how, next) {
    appendFileSync(__dirname + "/modules", url.startsWith("file:") ? url + "\\n" : "");
    return next(url, how);
  },
});`;

/** On five machines, shard 0 would have five voters, and survive two deaths. */
const machines: Record<string, string> = { n1: "a", n2: "a", n3: "b", n4: "b", n5: "b" };

/** Sends a request. Reads a stream of events only until it works, or fails. */
async function send(url: string, token: string, [line, body = "", headers = {}]: Sent) {
  const [method = "", path = ""] = line.split(" ");
  const isJson = typeof body === "object" && !Buffer.isBuffer(body);
  const answer = await fetch(url + path, {
    method,
    headers: {
      ...(token !== "" && { authorization: `Bearer ${token}` }),
      ...(isJson && { "content-type": "application/json" }),
      ...headers,
    },
    body: isJson ? JSON.stringify(body) : body === "" ? null : (body as string),
    // The nodes give each request a minute, so one that waits for its deadline ends here.
    signal: AbortSignal.timeout(limits.stepMs),
  });
  const isStream = answer.headers.get("content-type") === "text/event-stream";
  let text = "";
  for await (const piece of answer.body ?? []) {
    text += Buffer.from(piece).toString();
    if (
      isStream &&
      (path === "/v1/events" || /^event: (synced|progress|error\nwatch: 1)$/m.test(text))
    ) {
      break;
    }
  }
  return { status: answer.status, text };
}

/** Returns whether the balancer has nothing to move. Shared machines begin uneven. */
function isEven(shards: readonly Shard[]): boolean {
  const votes = shards.flatMap(({ shard, voters }) => (shard === 0 ? [] : voters));
  const counts = Object.keys(machines).map((id) => votes.filter((it) => it === id).length);
  return votes.length === 3 * (shards.length - 1) && Math.max(...counts) - Math.min(...counts) <= 1;
}

/** Chooses two nodes whose death stops some data shards. It stops shard 0 or the namespace, too. */
function victimsOf(shards: readonly Shard[], namespace: number, kind: Fault["kind"]) {
  const ids = Object.keys(machines);
  const pairs = ids.flatMap((one, at) => ids.slice(at + 1).map((other) => [one, other]));
  const choices = pairs.map((dead) => {
    const stopped = shards.filter(
      ({ voters }) => 2 * voters.filter((id) => dead.includes(id)).length > voters.length,
    );
    return { dead, lost: stopped.map(({ shard }) => shard) };
  });
  const fitting = choices.filter(({ lost }) => {
    const { length } = lost.filter((shard) => shard !== 0 && shard !== namespace);
    return length > 0 && length <= 6 && lost.includes(kind === "meta" ? 0 : namespace);
  });
  return fitting[0] ?? assert.fail(JSON.stringify(shards));
}

async function startNodes(context: TestContext, { kind, hasUsers }: Fault) {
  const folder = await temporaryDirectory(context);
  const first = hasUsers ? randomBytes(32).toString("hex") : "";
  await writeFile(join(folder, "token"), first, { mode: 0o600 });
  await writeFile(join(folder, "bug.cjs"), bug);
  await writeFile(join(folder, "recorder.cjs"), moduleRecorder);
  const preloads = kind === "halt" ? ["recorder.cjs", "bug.cjs"] : ["recorder.cjs"];
  // Login rules need only the name of an issuer, so this one never answers a request.
  const issuer = (await startProxy(context, () => {})).replace("http:", "https:");
  const started = await startCluster(context, {
    nodes: 5,
    shards: 8,
    etcdBasePorts: { default: await freePorts(5) },
    flags: [
      "--request-timeout-ms=60000",
      `--login-issuer=corp=${issuer}`,
      "--login-audience=test",
      ...(hasUsers ? ["--bootstrap-token-file", join(folder, "token")] : []),
    ],
    flagsOf: (id) => ["--machine", kind === "meta" ? (machines[id] ?? id) : id],
    nodeFlagsOf: () => preloads.flatMap((name) => ["--require", join(folder, name)]),
  });
  assert.match(await readFile(join(folder, "modules"), "utf8"), /classic-level/);
  await writeFile(join(folder, "modules"), "");
  let token = first;
  const before = async (...sent: Sent) => {
    const { status, text } = await send(started.urls[0] ?? "", token, sent);
    assert.ok(status < 300, `${sent[0]}: ${status} ${text}`);
    return text.startsWith("{") ? JSON.parse(text) : null;
  };
  if (hasUsers) {
    await before("PUT /v1/users/root", { roles: ["admin"] });
    ({ token } = await before("POST /v1/users/root/tokens", {}));
  }
  return { ...started, folder, token, before };
}

/** Starts a cluster, and plans a fault. `strike` makes it happen. */
export async function startScene(context: TestContext, fault: Fault) {
  const { cluster, urls, folder, token, before } = await startNodes(context, fault);
  const { shard: namespace } = await before("PUT /v1/namespaces/default", {});
  const shards = await eventually("the replicas stay in place", limits.settleMs, async () => {
    const { jobs } = await before("GET /v1/jobs");
    const placed: readonly Shard[] = (await before("GET /v1/cluster")).shards;
    return isEven(placed) && jobs.every(({ state }) => state === "done") ? placed : null;
  });
  const isHalt = fault.kind === "halt";
  const { dead, lost } = isHalt
    ? { dead: [] as string[], lost: [1] }
    : victimsOf(shards, namespace, fault.kind);
  const tags = new Map<number, string>();
  for (let at = 0; tags.size < 8; at++) {
    tags.set((await before(`GET /v1/cluster/ring/t${at}`)).shard, `{t${at}}`);
  }
  const [shard = 0, badTag = ""] = [...tags].find(([id]) => lost.includes(id)) ?? [];
  const goodTags = [...tags].filter(([id]) => !lost.includes(id)).map(([, tag]) => tag);
  const alive = cluster.nodes.filter(({ id }) => !dead.includes(id));
  const voters = shards.find((each) => each.shard === shard)?.voters ?? [];
  const node = voters.find((id) => !dead.includes(id)) ?? "";
  const ask = (via: number, sent: Sent) => send(alive[via % alive.length]?.url ?? "", token, sent);

  const strike = async (): Promise<void> => {
    // This read makes a node catch up with shard 0, so that all nodes know the same users.
    for (const via of alive.keys()) {
      assert.equal((await ask(via, ["GET /v1/restores/standby"])).status, 200);
    }
    if (isHalt) {
      await before(`PUT /v1/kv/${badTag}poison`, poison);
      await ask(0, [`POST /v1/kv/${badTag}poison?op=increment`]);
    }
    await Promise.all(dead.map((id) => cluster.kill(id)));
    for (const via of alive.keys()) {
      for (const [id, tag] of tags) {
        await until(`a node knows the state of shard ${id}`, async () => {
          const { status, text } = await ask(via, [`GET /v1/kv/${tag}?timeout=1s`]);
          return lost.includes(id) ? /missing_voters|is_halted/.test(text) : status === 404;
        });
      }
    }
  };

  /** Returns whether a request must be refused, or null if both results are right. */
  const isRefused = (need: Need, isOnLost: boolean): boolean | null => {
    const isMetaLost = lost.includes(0);
    return {
      nothing: false,
      own: isOnLost,
      all: true,
      majorities: !isHalt,
      some: null,
      namespace: lost.includes(namespace),
      meta: isMetaLost,
      change: null,
    }[need];
  };
  const names = { before, node, shard, machine: fault.kind === "meta" ? machines[node] : node };
  const place = { ...names, machine: names.machine ?? "" };
  return { urls, alive, dead, folder, token, badTag, goodTags, place, ask, strike, isRefused };
}

export type Scene = Awaited<ReturnType<typeof startScene>>;

/** Runs some tasks at a time. Resolves to the complaints that they return or throw. */
export async function complaintsOf(
  tasks: readonly (readonly [name: string, run: () => Promise<string | null>])[],
  width: number,
): Promise<string[]> {
  const complaints: string[] = [];
  const queue = tasks.values();
  const work = async (): Promise<void> => {
    for (const [name, run] of queue) {
      const complaint = await run().catch(String);
      if (complaint !== null) {
        complaints.push(`${name}: ${complaint.slice(0, 500)}`);
      }
    }
  };
  await Promise.all(Array.from({ length: width }, work));
  return complaints;
}
