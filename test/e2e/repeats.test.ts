import assert from "node:assert/strict";
import { test } from "node:test";
import {
  type Answer,
  jobsEnd,
  type Other,
  type Scene,
  type Sent,
  type WritingOperation,
  writingOperations,
} from "../server/repeat-table.ts";
import { startCluster, startMaxMs } from "../support/cluster.ts";
import { contextsIn, launchFlotilla, runOn } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { startProxy } from "../support/proxy.ts";

async function send(url: string, [line, body]: Sent, key?: string): Promise<Answer> {
  const [method, target] = line.split(" ");
  const isJson = typeof body === "object" && !(body instanceof Uint8Array);
  const headers = {
    ...(key !== undefined && { "idempotency-key": key }),
    ...(body && { "content-type": isJson ? "application/json" : "application/octet-stream" }),
  };
  const sent = isJson ? JSON.stringify(body) : body;
  const answer = await fetch(`${url}${target}`, { method, headers, body: sent } as RequestInit);
  const text = await answer.text();
  const hasJson = answer.headers.get("content-type")?.includes("json") === true && text[0] === "{";
  return { status: answer.status, text, json: hasJson ? JSON.parse(text) : null };
}

function clientOf(address: () => string): Other {
  const read = async (target: string, mayBeStale = false): Promise<Answer> => {
    // A node shows users and jobs from its own replica. This request makes it catch up.
    if (!mayBeStale && /^\/v1\/(cluster|jobs|users|roles|backups)/.test(target)) {
      await send(address(), ["GET /v1/restores/switchover"]);
    }
    return send(address(), [`GET ${target}`]);
  };
  const succeed = async (...sent: Sent) => {
    const answer = await (sent[0].startsWith("GET")
      ? read(sent[0].slice(4))
      : send(address(), sent));
    assert.ok(answer.status < 300, `${sent[0]}: ${answer.text}`);
    return answer.json;
  };
  return Object.assign(succeed, { read });
}

/** Returns the same request with its key in the query. */
function withKey64([line, body]: Sent): Sent {
  const [, start, name = "", query] = /^(\w+ \/v1\/[\w-]+)\/([^?]*)\??(.*)$/.exec(line) ?? [];
  const key64 = Buffer.from(name).toString("base64url");
  return [`${start}?key64=${key64}${query ? `&${query}` : ""}`, body] as Sent;
}

/** A scene after its first request and the later write. */
interface Played extends Scene {
  readonly operation: WritingOperation;
  readonly key: string | undefined;
  readonly first: Answer;
  readonly before: unknown;
}

async function play(operation: WritingOperation, at: number, url: string, other: Other) {
  const name = `${operation.id.toLowerCase()}-${at}`;
  const scene = await (operation.scenes[at] as WritingOperation["scenes"][number])(other, name);
  const request = operation.id.endsWith("64") ? withKey64(scene.request) : scene.request;
  const key = operation.safety === "key" ? name : undefined;
  const first = await send(url, request, key);
  assert.ok(first.status < 300, `${request[0]}: ${first.text}`);
  await scene.later(first.json);
  return { ...scene, operation, request, key, first, before: await scene.state() };
}

/** Leaves out the shards that an answer names: they are those that have its keys now. */
function essenceOf({ status, json }: Answer): readonly unknown[] {
  return [status, { ...json, shard: null, shards: null, transaction_id: null }];
}

async function repeat({ request, key, first, status, state, before }: Played, url: string) {
  const answer = await send(url, request, key);
  const [line] = request;
  assert.deepEqual(await state(), before, `${line} has changed something`);
  if (key !== undefined && status === undefined) {
    assert.deepEqual([line, ...essenceOf(answer)], [line, ...essenceOf(first)]);
  } else {
    assert.ok(answer.status === (status ?? answer.status) && answer.status < 500, answer.text);
  }
}

/** Shows that the key is checked, and that the scene would notice a route that ignores it. */
async function control({ request, key, first, state, before }: Played, url: string) {
  const [line, body] = request;
  if (key === undefined) {
    return;
  }
  const another = await send(url, [`${line}${line.includes("?") ? "&" : "?"}`, body] as Sent, key);
  assert.match(another.text, /idempotency_mismatch/, line);
  const keyless = await send(url, request);
  const isSame =
    JSON.stringify([await state(), keyless.text]) === JSON.stringify([before, first.text]);
  assert.ok(!isSame, `${line} needs no key in this scene`);
}

/** Works on a few items at a time, and reports all failures. */
async function forAll<T>(items: readonly T[], work: (item: T) => Promise<unknown>): Promise<void> {
  const left = [...items];
  const failures: string[] = [];
  const workers = Array.from({ length: 4 }, async () => {
    for (let item = left.shift(); item !== undefined; item = left.shift()) {
      await work(item).catch((error: unknown) => failures.push(String(error)));
    }
  });
  await Promise.all(workers);
  assert.deepEqual(failures, []);
}

test("A request that is repeated after another client's write changes nothing", async (context) => {
  // Login rules need only the name of an issuer, so this one never answers a request.
  const issuer = `corp=${(await startProxy(context, () => {})).replace("http:", "https:")}`;
  const flags = ["--login-issuer", issuer, "--login-audience", "test"];
  const { cluster, urls } = await startCluster(context, { shards: 2, flags });
  const [one = "", two = "", three = ""] = urls;
  const other = clientOf(() => one);
  const operations = writingOperations(await other("GET /openapi.json"));
  const scenesOf = (place: WritingOperation["place"]) =>
    operations
      .filter((each) => each.place === place)
      .flatMap((operation) => operation.scenes.map((_scene, at) => ({ operation, at })));
  const inTurn = async (place: WritingOperation["place"], first = two, second = three) => {
    for (const { operation, at } of scenesOf(place)) {
      await context.test(operation.id, async () => {
        const played = await play(operation, at, first, other);
        await repeat(played, second);
        await control(played, second);
        await played.end?.();
      });
    }
  };
  const all: Played[] = [];

  await inTurn("empty");
  await context.test("through another node", () =>
    forAll(scenesOf("keys"), async ({ operation, at }) => {
      const played = await play(operation, at, two, other);
      all.push(played);
      await repeat(played, three);
    }),
  );
  await inTurn("cluster");
  await context.test("after shards were added and removed", async () => {
    await jobsEnd(other);
    await forAll(all, (played) => repeat(played, one));
  });
  await context.test("after a restart of all nodes", async () => {
    await Promise.all(cluster.nodes.map(({ id }) => cluster.kill(id)));
    await Promise.all(cluster.nodes.map(({ id }) => cluster.restart(id)));
    await cluster.ready(startMaxMs);
    await forAll(all, (played) => repeat(played, two));
  });
  await context.test("but does without its key, and no other request can use the key", () =>
    forAll(all, (played) => control(played, two)),
  );
  await Promise.all([cluster.kill("n2"), cluster.kill("n3")]);
  await inTurn("lost", one, one);
});

test("A request for keys, locks, jobs or states changes nothing after a switchover", async (context) => {
  const target = await temporaryDirectory(context);
  const flags = [`--backup-target=${target}`, "--backup-continuous"];
  const start = (shards: number) =>
    startCluster(context, { nodes: 1, replicationFactor: 1, shards, flags });
  const [source, standby] = await Promise.all([start(3), start(2)]);
  let url = source.urls.join();
  const other = clientOf(() => url);
  const operations = writingOperations(await other("GET /openapi.json")).filter(
    // Shard 0 keeps the answers to administrators, and a standby has its own.
    ({ place, isForAdministrators }) => place === "keys" && !isForAdministrators,
  );
  const all: Played[] = [];
  await forAll(operations, async (operation) => {
    for (const at of operation.scenes.keys()) {
      all.push(await play(operation, at, url, other));
    }
  });
  await eventually("a base", limits.jobMs, async () => {
    const { continuous } = await other("GET /v1/backups");
    return continuous.point_at;
  });
  const successor = standby.urls.join();
  const words = ["restore", target, "--follow", `--endpoints=${successor}`];
  const follower = launchFlotilla(context, words, { env: contextsIn(standby.directory) });
  await follower.says("The standby has the state");
  const { code, stderr } = await runOn(source, ["switchover", "--to", successor]);
  assert.equal(code, 0, stderr);
  url = successor;
  await forAll(all, async (played) => repeat({ ...played, before: await played.state() }, url));
});
