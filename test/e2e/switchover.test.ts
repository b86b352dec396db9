import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { cp, mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Etcd3 } from "etcd3";
import { Flotilla, type Job, NotDoneError } from "../../client/index.ts";
import { accounts } from "../backup/drill.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { contextsIn, flotillaWith, launchFlotilla } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Prng } from "../support/prng.ts";
import { listen } from "../support/sockets.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";

const seed = Number(process.env["FLOTILLA_SWITCHOVER_SEED"] ?? 1);

/** Starts two clusters with different shards, which share one target. */
async function startPair(context: TestContext, nodes: number, interval: string) {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-switchover-"));
  const target = join(folder, "backups");
  const flags = [
    `--backup-target=${target}`,
    "--backup-continuous",
    `--backup-segment-interval=${interval}`,
  ];
  const start = async (shards: number) => {
    const port = await freePorts(nodes);
    const options = {
      nodes,
      shards,
      replicationFactor: nodes,
      flags,
      etcdBasePorts: { shop: port },
    };
    const started = await startCluster(context, options);
    const client = new Flotilla({ endpoints: started.urls, timeout: limits.settleMs });
    const etcd = new Etcd3({ hosts: `127.0.0.1:${port}` });
    context.after(() => {
      etcd.close();
      return client.close();
    });
    return { ...started, client, etcd, url: started.urls[0] ?? "", all: started.urls.join() };
  };
  const sides = await Promise.all([start(3), start(2)]);
  type Side = (typeof sides)[number];
  const run = flotillaWith(folder);
  const flotilla = async (expected: number, side: Side, ...words: string[]) => {
    const { code, stdout, stderr } = await run(...words, `--endpoints=${side.all}`);
    assert.equal(code, expected, `${words.join(" ")}\n${stdout}${stderr}`);
    return stdout + stderr;
  };
  const launch = (side: Side, ...words: string[]) =>
    launchFlotilla(context, [...words, `--endpoints=${side.all}`], {
      cwd: root,
      env: contextsIn(folder),
    });
  /** Resolves when the target has the present state of a cluster. */
  const archived = ({ client }: Side, at = new Date(Date.now() + 5)) =>
    eventually("a newer point", limits.jobMs, async () => {
      const { continuous } = await client.backupStatus();
      return continuous?.pointAt && continuous.pointAt > at ? true : null;
    });
  const follow = async (side: Side, ...options: string[]) => {
    const follower = launch(side, "restore", target, "--follow", ...options);
    await follower.says("The standby has the state");
    return follower;
  };
  // After the nodes have stopped, which would write into it.
  context.after(() => rm(folder, { recursive: true, force: true }));
  return { sides, folder, target, flotilla, launch, archived, follow };
}

/** Passes requests on to a node of this test. `onRequest` may hold one back. */
async function startProxy(
  context: TestContext,
  url: string,
  onRequest: (line: string) => unknown,
  edit?: (answer: string) => string,
) {
  const server = createServer((request, response) => {
    const pass = async () => {
      const { method = "GET", url: path } = request;
      const bytes = await buffer(request);
      await onRequest(`${method} ${path}`);
      const body = method === "GET" ? null : bytes;
      const answer = await fetch(url + path, {
        method,
        body,
        headers: { "content-type": "application/octet-stream" },
      });
      response.writeHead(answer.status, {
        "content-type": answer.headers.get("content-type") ?? "",
      });
      response.end(edit ? edit(await answer.text()) : await answer.bytes());
    };
    pass().catch(() => response.destroy());
  });
  return listen(context, server);
}

async function takesWrites({ url }: { url: string }): Promise<boolean> {
  const answer = await fetch(`${url}/v1/kv/probe`, { method: "PUT", body: "1" });
  await answer.arrayBuffer();
  return answer.ok;
}

/** Does what a switchover has done if it is killed before the promotion. */
async function close(source: { url: string }, standby: { url: string }): Promise<void> {
  const { cluster_id: id } = await (await fetch(`${standby.url}/v1/cluster`)).json();
  const path = `${source.url}/v1/restores/switchover`;
  await fetch(`${path}?action=close&standby_id=${id}&number=0`, { method: "POST" });
  await eventually("the final segment", limits.jobMs, async () =>
    /"final"/.exec(await (await fetch(path)).text()),
  );
}

test("ten switchovers under bank transfers lose no write, and apply none twice", async (context) => {
  const { sides, flotilla, launch, archived, follow } = await startPair(context, 3, "1s");
  const random = new Prng(seed);
  let [source, standby] = sides;
  await Promise.all(accounts.map((key) => source.client.put(key, "100")));
  await archived(source);
  // An empty cluster takes writes until its follower has closed it.
  let follower = await follow(standby);
  const fates = new Map<string, "done" | "refused" | "unknown">();
  const state = { isOver: false, lastMs: 0, pauseMs: 0 };
  // Each teller tries both clusters, so it would find two that are open at once.
  const teller = async (name: number) => {
    const dice = new Prng(seed + name);
    const clients = sides.map(({ urls }) => new Flotilla({ endpoints: urls, timeout: "1s" }));
    for (let count = 0, side = 0; !state.isOver; count++, await delay(20)) {
      const [from = "", to = ""] = dice.sample(accounts, 2);
      const receipt = `receipt/${name}/${count}/${from}/${to}`;
      const steps = [
        [from, -1],
        [to, 1],
        [receipt, 1],
      ] as const;
      const success = steps.map(([key, by]) => ({ op: "increment", key, by }) as const);
      try {
        await (clients[side] as Flotilla).txn({ success });
        fates.set(receipt, "done");
        state.pauseMs = Math.max(state.pauseMs, performance.now() - state.lastMs);
        state.lastMs = performance.now();
      } catch (error) {
        fates.set(receipt, error instanceof NotDoneError ? "refused" : "unknown");
        side = 1 - side;
      }
    }
    await Promise.all(clients.map((client) => client.close()));
  };
  const tellers = [1, 2, 3].map(teller);
  context.after(() => {
    state.isOver = true;
    return Promise.all(tellers);
  });
  const transferred = (sinceMs = performance.now()) =>
    eventually("a transfer", limits.settleMs, async () => state.lastMs > sinceMs || null);
  const killed = random.sample([...Array(10).keys()], 3);
  const pauses: number[] = [];
  for (let round = 0; round < 10; round++) {
    follower = round === 0 ? follower : await follow(standby);
    await archived(source).then(() => transferred());
    if (killed.includes(round)) {
      // The command dies when it has sent one of its changes, which then still arrives.
      let left = random.between(1, 5);
      const onRequest = (line: string) => {
        const isChange = line.startsWith("POST") && !line.includes("dry_run");
        if (isChange && --left === 0) {
          context.diagnostic(`round ${round} is killed at ${line.slice(0, 60)}`);
          command.kill();
        }
      };
      const [from, to] = await Promise.all(
        [source, standby].map(({ url }) => startProxy(context, url, onRequest)),
      );
      const command = launch({ ...source, all: from ?? "" }, "switchover", `--to=${to}`);
      assert.deepEqual(await command.ended, [null, "SIGKILL"], command.said);
      assert.ok(!((await takesWrites(standby)) && (await takesWrites(source))));
    }
    state.pauseMs = 0;
    await flotilla(0, source, "switchover", `--to=${standby.all}`);
    await transferred();
    pauses.push(...(killed.includes(round) ? [] : [Math.round(state.pauseMs)]));
    assert.deepEqual([await takesWrites(source), await takesWrites(standby)], [false, true]);
    follower.kill();
    [source, standby] = [standby, source];
  }
  state.isOver = true;
  await Promise.all(tellers);
  const entries = await Array.fromAsync(source.client.list({ consistency: "snapshot" }));
  const found = new Map(entries.map((it) => [it.key, Number(it.text())]));
  const balances = new Map(accounts.map((key) => [key, 100]));
  for (const [receipt, fate] of fates) {
    const times = found.get(receipt) ?? 0;
    assert.ok(
      { done: [1], refused: [0], unknown: [0, 1] }[fate].includes(times),
      `${receipt} is ${fate}, and was applied ${times} times`,
    );
    const [from = "", to = ""] = receipt.match(/account\/\d+/g) ?? [];
    balances.set(from, (balances.get(from) ?? 0) - times).set(to, (balances.get(to) ?? 0) + times);
  }
  assert.deepEqual(new Map(accounts.map((key) => [key, found.get(key)])), balances);
  const counts = [...Map.groupBy(fates.values(), String)].map(
    ([fate, all]) => `${all.length} ${fate}`,
  );
  context.diagnostic(`transfers: ${counts.join(", ")}; pauses in ms: ${pauses.join(", ")}`);
});

test("a switchover", async (context) => {
  const { sides, target, flotilla, launch, archived, follow } = await startPair(
    context,
    1,
    "300ms",
  );
  const [first, second] = sides;
  const large = randomBytes(3 * 2 ** 20);
  await first.client.namespaces.create("shop");
  await first.etcd.put("price").value("1");
  await Promise.all([first.client.put("film", large), first.client.put("gone", "1")]);
  const send = async (side: typeof first, method: string, path: string, body?: string | Buffer) => {
    const headers = typeof body === "string" ? { "content-type": "application/json" } : {};
    const answer = await fetch(`${side.url}/v1/${path}`, { method, headers, body: body ?? null });
    return `${answer.status} ${await answer.text()}`;
  };
  assert.match(await send(first, "PUT", "users/leaver", '{"roles":[]}'), /^20/);
  await archived(first);

  await context.test("checks before it closes", async () => {
    assert.match(await flotilla(1, first, "switchover", `--to=${second.all}`), /is no standby/);
    await follow(second);
    assert.match(await flotilla(1, second, "switchover", `--to=${first.all}`), /is no standby/);
    await flotilla(1, first, "switchover", `--to=${second.all}`, `${target}-missing`);
    await flotilla(0, first, "switchover", `--to=${second.all}`, "--dry-run");
    assert.equal(await send(first, "GET", "restores/switchover"), "200 {}");
  });

  await context.test("gives a backup that is behind a moment to catch up", async () => {
    let stale = 2;
    const forget = (text: string) =>
      text.replace(/"point_at":"[^"]+"/, (point) => (stale-- > 0 ? '"point_at":null' : point));
    const from = await startProxy(context, first.url, () => null, forget);
    await flotilla(0, { ...first, all: from }, "switchover", `--to=${second.all}`, "--dry-run");
    assert.ok(stale < 0);
  });

  const held = Promise.withResolvers<void>();
  const release = Promise.withResolvers<void>();
  const to = await startProxy(context, second.url, (line) => {
    if (!line.includes("/finish") || line.includes("dry_run")) {
      return null;
    }
    held.resolve();
    return release.promise;
  });
  const late = launch(first, "switchover", `--to=${to}`, "--timeout=2m");
  await Promise.race([held.promise, late.ended.then(() => assert.fail(late.said))]);

  await context.test(
    "refuses every kind of write, also after a restart, and serves stale reads",
    async () => {
      await first.cluster.kill("n1");
      await first.cluster.restart("n1");
      const stale = { consistency: "stale" } as const;
      await eventually("a read", limits.settleMs, () => first.client.get("gone", stale));
      assert.match(await send(first, "GET", "kv/gone"), /^503 .*writes_closed/);
      const writes = [
        ["PUT", "kv/a"],
        ["PUT", "kv/film", large],
        ["DELETE", "kv/gone"],
        ["POST", "locks/a", '{"owner": "me", "ttl": "1h"}'],
        ["PUT", "ttl-groups/{a}b?ttl=1h"],
        ["DELETE", "users/leaver"],
      ] as const;
      for (const [method, path, body] of writes) {
        assert.match(await send(first, method, path, body), /^503 .*writes_closed/, path);
      }
      assert.match(await send(first, "DELETE", "namespaces/shop"), /^409 .*closed this cluster/);
      assert.match(await flotilla(1, first, "shards", "add", "1"), /closed this cluster/);
      await eventually("a read of etcd", limits.settleMs, () =>
        first.etcd.get("price").serializable(true).string(),
      );
      await assert.rejects(first.etcd.put("price").value("2").exec(), /nothing was done/);
      assert.match(
        await (await fetch(`${first.url}/metrics`)).text(),
        /^flotilla_writes_closed 1/m,
      );
      const status = launch(first, "status");
      await status.says("--undo");
    },
  );

  await context.test("is undone for good, although its promotion is on its way", async () => {
    await flotilla(0, first, "switchover", `--to=${second.all}`, "--undo");
    await first.etcd.put("price").value("3");
    release.resolve();
    assert.notEqual((await late.ended)[0], 0, late.said);
    assert.deepEqual([await takesWrites(first), await takesWrites(second)], [true, false]);
  });

  await context.test("takes all kinds of locks along, and brings the changes back", async () => {
    const lock = (side: typeof first, name: string, owner: string) =>
      send(side, "POST", `locks/${name}`, JSON.stringify({ owner, ttl: "1h" }));
    const lockState = (side: typeof first, id: string) =>
      send(side, "LOCK", "terraform/site", JSON.stringify({ ID: id }));
    const { ID: lease } = await first.etcd.leaseClient.leaseGrant({ TTL: 3600 });
    await first.etcd.put("mutex").value("me").lease(lease);
    const [mutex] = (await first.etcd.get("mutex").exec()).kvs;
    const assertHeld = async (side: typeof first) => {
      assert.match(await lock(side, "kept", "you"), /^423/);
      assert.match(await lockState(side, "you"), /^423/);
      assert.deepEqual((await side.etcd.get("mutex").exec()).kvs, [mutex]);
      const { TTL } = await side.etcd.leaseClient.leaseTimeToLive({ ID: lease });
      assert.ok(Number(TTL) > 3000, TTL);
    };
    assert.match(await lock(first, "old", "me"), /^20/);
    assert.match(await lock(first, "kept", "me"), /^20/);
    assert.match(await lockState(first, "me"), /^20/);
    await flotilla(0, first, "switchover", `--to=${second.all}`);
    await assertHeld(second);
    assert.match(await send(second, "DELETE", "locks/old?owner=me"), /^20/);
    assert.match(
      await flotilla(1, first, "switchover", `--to=${second.all}`, "--undo"),
      /promoted/,
    );
    assert.equal(await second.etcd.get("price").string(), "3");
    await second.etcd.put("price").value("4");
    await second.client.delete("gone");
    assert.match(await send(second, "DELETE", "users/leaver"), /^20/);
    await follow(first);
    const { headers } = await fetch(`${first.url}/v1/kv/gone`, { method: "HEAD" });
    assert.equal(headers.get("flotilla-closed"), "true");
    await archived(second);
    await flotilla(0, second, "switchover", `--to=${first.all}`);
    assert.equal(await first.etcd.get("price").string(), "4");
    assert.equal(await first.client.get("gone"), null);
    assert.ok(large.equals(await (await fetch(`${first.url}/v1/kv/film`)).bytes()));
    assert.match(await send(first, "GET", "users/leaver"), /^404/);
    assert.match(await lock(first, "old", "you"), /^20/);
    await assertHeld(first);
    await first.etcd.put("price").value("5");
  });

  await context.test("can be given up without the standby", async () => {
    await second.cluster.kill("n1");
    await second.cluster.restart("n1");
    await first.cluster.kill("n1");
    await flotilla(0, second, "switchover", "--undo", "--without-standby");
    assert.ok(await takesWrites(second));
  });
});

test("a switchover goes on after a backup of the closed source", async (context) => {
  const { sides, target, flotilla, archived, follow } = await startPair(context, 1, "300ms");
  const [source, standby] = sides;
  await source.client.put("a", "1");
  await archived(source);
  await follow(standby);
  await close(source, standby);
  await flotilla(0, source, "backup", join(target, "manual"));
  await flotilla(0, source, "switchover", `--to=${standby.all}`);
  assert.equal((await standby.client.get("a"))?.text(), "1");
});

test("`promote` finishes a switchover with all claims", async (context) => {
  const { sides, target, flotilla, archived, follow } = await startPair(context, 1, "300ms");
  const [source, standby] = sides;
  await source.client.put("a", "1");
  await archived(source);
  (await follow(standby)).kill();
  const jobs: Job[] = [];
  while (jobs.length < 1000) {
    const some = Array.from({ length: 200 });
    await Promise.all(some.map(() => source.client.enqueue("jobs/", "1")));
    jobs.push(...(await Promise.all(some.map(() => source.client.take("jobs/", { ttl: "1h" })))));
  }
  await close(source, standby);
  await flotilla(0, source, "backup", join(target, "manual"));
  await flotilla(0, standby, "promote", "--close-source");
  await flotilla(0, source, "switchover", `--to=${standby.all}`);
  await assert.rejects(standby.client.take("jobs/", { wait: 0 }), { code: "queue_empty" });
  const job = jobs[0] ?? assert.fail();
  await standby.client.delete(job.name, { fence: job });
  assert.equal(await standby.client.get(job.name), null);
});

test("a switchover can be repeated after it has turned access control on", async (context) => {
  const { sides, flotilla, archived, follow } = await startPair(context, 1, "300ms");
  const [source, standby] = sides;
  await source.client.put("kept", "1");
  await archived(source);
  const follower = await follow(standby);
  await flotilla(0, source, "user", "put", "ann", "admin");
  const { token } = JSON.parse(await flotilla(0, source, "token", "create", "ann", "-o", "json"));
  await flotilla(0, standby, "context", "west");
  await flotilla(0, source, "context", "east", `--token=${token}`);

  await context.test("names the standby if that refuses the token", async () => {
    const said = await flotilla(1, standby, "switchover", `--to=${source.all}`, "--token=wrong");
    assert.match(said, /the standby: .*--to-token/s);
  });

  await flotilla(0, source, "switchover", "--to-context=west");

  await context.test("ends the follower that it has locked out with 0", async () => {
    assert.deepEqual(await follower.ended, [0, null], follower.said);
    assert.match(follower.said, /has been promoted/);
  });

  await context.test("keeps the token of the source from a wrong address", async (inner) => {
    const tokens = new Set<string | undefined>();
    const problem = { code: "unauthenticated", applied: "no", promotion: "00" };
    const server = createServer(({ headers }, response) => {
      tokens.add(headers.authorization);
      response.writeHead(401, { "content-type": "application/problem+json" });
      response.end(JSON.stringify(problem));
    });
    const to = `--to=${await listen(inner, server)}`;
    await flotilla(1, source, "switchover", to, "--to-token=other");
    assert.deepEqual([...tokens], ["Bearer other"]);
  });

  await context.test("recognizes the promoted standby without a valid token", async () => {
    assert.match(
      await flotilla(1, source, "switchover", "--to-context=west", "--undo"),
      /promoted/,
    );
    await flotilla(0, source, "switchover", `--to=${standby.all}`, "--to-token=first");
  });

  await context.test("shares a context that is named", async () => {
    const said = await flotilla(0, source, "switchover", `--to=${standby.all}`, "--context=east");
    assert.doesNotMatch(said, /not using/);
  });

  await context.test("sees without a valid token that the successor is closed", async () => {
    const path = `${standby.url}/v1/restores/switchover?action=close&standby_id=third`;
    const headers = { authorization: `Bearer ${token}` };
    assert.ok((await fetch(path, { method: "POST", headers })).ok);
    const said = await flotilla(1, source, "switchover", `--to=${standby.all}`, "--to-token=first");
    assert.match(said, /is closed for writes/);
  });
});

test("a follower with the standby's first token", async (context) => {
  const folder = await temporaryDirectory(context);
  const file = join(folder, "first");
  const first = randomBytes(24).toString("hex");
  await writeFile(file, first, { mode: 0o600 });
  const pair = await startPair(context, 1, "300ms", [`--bootstrap-token-file=${file}`]);
  const { sides, flotilla, archived, follow } = pair;
  const [source, standby] = sides;
  await source.client.put("a", "1");
  await archived(source);
  const follower = await follow(standby, `--token=${first}`);
  await flotilla(0, source, "user", "put", "ann", "admin");
  const { token } = JSON.parse(await flotilla(0, source, "token", "create", "ann", "-o", "json"));
  const tokens = [`--token=${token}`, `--to-token=${first}`];
  await flotilla(0, source, "switchover", `--to=${standby.all}`, ...tokens);
  assert.deepEqual(await follower.ended, [0, null], follower.said);
  assert.match(follower.said, /has been promoted/);
});

test("a follower fails if its token ends without a promotion", async (context) => {
  const { sides, flotilla, archived, follow } = await startPair(context, 1, "300ms");
  const [source, standby] = sides;
  await source.client.put("a", "1");
  await archived(source);
  const follower = await follow(standby);
  await flotilla(0, standby, "user", "put", "bob", "admin");
  await flotilla(0, standby, "token", "create", "bob");
  assert.deepEqual(await follower.ended, [1, null], follower.said);
  assert.doesNotMatch(follower.said, /promote/);
});

test("a standby follows an old snapshot of its source only with --discard", async (context) => {
  const { sides, folder, flotilla, archived, follow } = await startPair(context, 1, "300ms");
  const [source, standby] = sides;
  const whileStopped = async (work: () => Promise<unknown>) => {
    await source.cluster.kill("n1");
    await work();
    await source.cluster.restart("n1");
  };
  const data = join(source.directory, "n1");
  const snapshot = join(folder, "snapshot");
  await source.client.put("old", "1");
  await archived(source);
  await whileStopped(() => cp(data, snapshot, { recursive: true }));
  await source.client.put("lost", "1");
  await archived(source);
  const follower = await follow(standby);
  await whileStopped(() =>
    rm(data, { recursive: true }).then(() => cp(snapshot, data, { recursive: true })),
  );
  await source.client.put("new", "1");
  await follower.says("--discard");
  await archived(source);
  await flotilla(2, source, "switchover", `--to=${standby.all}`);
  assert.ok(await takesWrites(source));
  follower.kill();
  const discard = /--discard (\S+\d)/.exec(follower.said)?.[1] ?? "";
  await (await follow(standby, `--discard=${discard}`)).says("the difference was applied");
  await archived(source);
  await flotilla(0, standby, "promote", "--close-source");
  const keys = await Array.fromAsync(standby.client.list({ keysOnly: true }), ({ key }) => key);
  assert.deepEqual(keys, ["new", "old", "probe"]);
});
