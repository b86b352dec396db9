import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import {
  cp,
  mkdir,
  mkdtemp,
  readdir,
  rename,
  rm,
  symlink,
  truncate,
  writeFile,
} from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, relative } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Etcd3 } from "etcd3";
import { Flotilla } from "../../client/index.ts";
import type { ClusterBody } from "../../cluster/health/cluster-body.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { contextsIn, flotillaWith, launchFlotilla } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits, notInGate } from "../support/limits.ts";
import { root } from "../tiers.ts";

/** With `FLOTILLA_UNDO_KEYS=10000`, this is the figure of the manual. */
const keyCount = Number(process.env["FLOTILLA_UNDO_KEYS"] ?? 300);
const large = randomBytes(3 * 2 ** 20);

/** Starts a cluster of one node, with a client and a client of its namespace `shop`. */
async function startNode(context: TestContext, shards: number, flags: readonly string[] = []) {
  const port = await freePorts(1);
  const options = { nodes: 1, shards, replicationFactor: 1, flags, etcdBasePorts: { shop: port } };
  const { cluster, urls } = await startCluster(context, options);
  const client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const etcd = new Etcd3({ hosts: `127.0.0.1:${port}` });
  context.after(() => (etcd.close(), client.close()));
  return { cluster, client, etcd, url: urls.join(), endpoints: `--endpoints=${urls.join()}` };
}

async function startSource(context: TestContext) {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-archive-"));
  const [target, keyFile] = [join(folder, "mount/backups"), join(folder, "key")];
  /** Replaces the folder that has the target, in one step. */
  const mount = async (name: string) => {
    await symlink(name, join(folder, "next"));
    await rename(join(folder, "next"), join(folder, "mount"));
  };
  await mkdir(join(folder, "disk")).then(() => mount("disk"));
  await writeFile(keyFile, randomBytes(32).toString("hex"));
  const flags = [`--backup-target=${relative(root, target)}`, `--backup-key-file=${keyFile}`];
  flags.push("--backup-continuous", "--backup-segment-interval=200ms", "--backup-feed-bytes=4MiB");
  const node = await startNode(context, 3, flags);
  // After the node has stopped, which would write into it.
  context.after(() => rm(folder, { recursive: true, force: true }));
  const env = { FLOTILLA_BACKUP_KEY_FILE: keyFile, TZ: "Europe/Berlin" };
  const run = flotillaWith(folder, env);
  const flotilla = async (expected: number, ...words: string[]) => {
    const { code, stdout, stderr } = await run(...words);
    assert.equal(code, expected, `${words.join(" ")}\n${stdout}${stderr}`);
    return stdout + stderr;
  };
  /** Waits until the present state is in the target. Returns a moment that has this state. */
  const archived = async () => {
    const at = new Date(Date.now() + 5);
    await eventually("a newer point", limits.settleMs, async () => {
      const { continuous } = await node.client.backupStatus();
      return continuous?.pointAt && continuous.pointAt > at ? true : null;
    });
    return at.toISOString();
  };
  const chains = async () => (await readdir(target)).filter((name) => name.startsWith("changes-"));
  await archived();
  return { ...node, folder, target, env, flotilla, archived, chains, mount };
}

async function contentOf(client: Flotilla, prefix = "") {
  const entries = await Array.fromAsync(client.list({ prefix, consistency: "snapshot" }));
  return entries.filter(({ key }) => key !== "film").map((it) => `${it.key}=${it.text()}`);
}

async function filmOf(url: string) {
  return Buffer.from(await (await fetch(`${url}/v1/kv/film`)).arrayBuffer());
}

test("With continuous backup,", async (context) => {
  const source = await startSource(context);
  const { client, etcd, target, flotilla, archived, endpoints } = source;
  await client.namespaces.create("shop");
  await etcd.put("price").value("1");
  await client.put("film", large);
  await client.put("session", "alive", { ttl: "1h" });
  await client.touch("session", "9h");
  for (let first = 0; first < keyCount; first += 100) {
    await Promise.all(Array.from({ length: 100 }, (_, at) => client.put(`a/${first + at}`, "old")));
  }
  await client.put("a/7", "newer");
  await fetch(`${source.url}/v1/ttl-groups/{web}server?ttl=1h`, { method: "PUT" });
  const [before, content] = [await archived(), await contentOf(client)];

  await context.test("the command that a deletion prints brings back its keys", async () => {
    const kept = await contentOf(client, "a/");
    const said = await flotilla(0, endpoints, "--token=secret", "del", "--prefix", "a/", "--yes");
    const undo = /flotilla (restore .*) --token=TOKEN$/m.exec(said)?.[1] ?? assert.fail(said);
    await Promise.all([client.put("a/1", "later"), client.put("a/new", "1"), client.put("b", "1")]);
    const words = undo.replaceAll("'", "").split(" ");
    assert.ok(words.includes(endpoints) && words.includes(target), undo);
    const plain = words.filter((word, at) => ![word, words[at - 1]].includes("--key-file"));
    assert.match(await flotilla(0, ...plain, "--dry-run"), /Europe\/Berlin/);
    assert.deepEqual(await contentOf(client, "a/"), ["a/1=later", "a/new=1"]);
    await flotilla(0, ...plain);
    assert.deepEqual(await contentOf(client, "a/"), kept);
    assert.equal((await client.get("b"))?.text(), "1");
  });

  await context.test("the undo of a deleted range spares later writes", async () => {
    const said = await flotilla(0, endpoints, "del", "--prefix=a/", "--end=a/1", "--yes");
    const undo = /flotilla (restore .*)$/m.exec(said)?.[1] ?? assert.fail(said);
    await client.put("a/new", "1");
    await flotilla(0, ...undo.replaceAll("'", "").split(" "));
    assert.equal((await client.get("a/0"))?.text(), "old");
    assert.equal((await client.get("a/new"))?.text(), "1");
    await client.delete("a/new");
  });

  await context.test("an undo that would only delete is refused", async () => {
    const words = [endpoints, "restore", target, "--at", before, "--exact", "--prefix"];
    assert.match(await flotilla(3, ...words, "b"), /no key began with "b"/);
    await flotilla(2, ...words, "");
    assert.equal((await client.get("b"))?.text(), "1");
  });

  await context.test("a TTL group with the prefix does not count as a key", async () => {
    await client.put("{web}config", "good");
    await flotilla(3, endpoints, "restore", target, "--at", before, "--exact", "--prefix={web}");
    assert.equal((await client.get("{web}config"))?.text(), "good");
  });

  await context.test("a dry run counts a key that would get its time to live back", async () => {
    await client.put("session", "alive");
    const words = [endpoints, "restore", target, "--at", before, "--prefix=session", "-o", "json"];
    for (const how of ["--exact", "--on-conflict=overwrite"]) {
      assert.match(await flotilla(0, ...words, how, "--dry-run"), /"written_keys": ?1/, how);
    }
    assert.match(await flotilla(0, ...words, "--exact"), /"written_keys": ?1/);
    assert.match(await flotilla(0, ...words, "--exact", "--dry-run"), /"written_keys": ?0/);
  });

  await context.test("a restore by prefix brings back a large value", async () => {
    await client.delete("film");
    await flotilla(0, endpoints, "restore", target, "--at", before, "--prefix=film");
    assert.ok(large.equals(await filmOf(source.url)));
  });

  await context.test("the history of a key has all its versions", async () => {
    await archived();
    const words = [
      "history",
      "a/7",
      "--from",
      "disk/backups",
      "--since",
      "2h ago",
      "--output=json",
    ];
    const lines = await flotilla(0, ...words);
    const versions = lines.trim().split("\n");
    const changes = versions.map((line) => (JSON.parse(line) as { change: string }).change);
    assert.deepEqual(changes, ["put", "put", "delete", "put"]);
  });

  await context.test("a cluster of another shape gets an earlier moment", async (inner) => {
    await Promise.all([client.put("film", "cut"), etcd.put("price").value("2")]);
    await archived();
    const copy = await startNode(inner, 2);
    const refusal = await flotilla(3, copy.endpoints, "restore", target, "--at", "2d ago");
    assert.match(refusal, /nearest/);
    await flotilla(0, copy.endpoints, "restore", target, "--at", before);
    assert.deepEqual(await contentOf(copy.client), content);
    assert.ok(large.equals(await filmOf(copy.url)));
    assert.ok(((await copy.client.get("session"))?.expiresInMs ?? 0) > 8 * 3_600_000);
    assert.equal(await copy.etcd.get("price").string(), "1");
    const base = (await readdir(target)).find((name) => !name.startsWith("changes-")) ?? "";
    for (const source of [[join(target, base)], [target, "--at", before]]) {
      const words = [copy.endpoints, "restore", ...source, "--prefix", "a/", "--exact"];
      assert.match(await flotilla(2, ...words), /add --cluster/);
    }
  });

  await context.test("damage is named, and earlier moments still restore", async () => {
    const [chain = ""] = await source.chains();
    const [other = "", last = ""] = (await readdir(join(target, chain))).slice(-2);
    const damages = {
      missing: (at: string) => rm(join(at, other), { recursive: true }),
      foreign: (at: string) => cp(join(at, last), join(at, other), { recursive: true }),
      cut: async (at: string) => {
        const file = (await readdir(join(at, other))).find((name) => !name.startsWith("manifest"));
        await truncate(join(at, other, file ?? ""), 10);
      },
    };
    for (const [name, damage] of Object.entries(damages)) {
      const copy = join(source.folder, name);
      // The draft of a sign of life may vanish while it is copied.
      await cp(target, copy, { recursive: true, filter: (path) => !path.endsWith(".draft") });
      await damage(join(copy, chain));
      assert.match(await flotilla(1, "verify", join(copy, chain)), new RegExp(other), name);
      const words = ["restore", copy, "--at", before, "--prefix", "a/", "--exact", "--dry-run"];
      await flotilla(0, endpoints, ...words);
    }
  });

  await context.test("the loss of the oldest segments is named", async () => {
    const [[chain = ""], copy] = [await source.chains(), join(source.folder, "headless")];
    await cp(target, copy, { recursive: true, filter: (path) => !path.endsWith(".draft") });
    const numbers = (await readdir(join(copy, chain))).filter((name) => /^\d+$/.test(name));
    // The cluster may have taken an early base meanwhile, which would not need the lost segments.
    const [, ...laterBases] = (await readdir(copy)).filter((name) => /^\d/.test(name)).sort();
    for (const path of [...laterBases, ...numbers.slice(0, -2).map((it) => join(chain, it))]) {
      await rm(join(copy, path), { recursive: true });
    }
    assert.match(await flotilla(1, "verify", join(copy, chain)), /segments before .* are missing/);
    assert.match(await flotilla(0, "backups", copy), /segments before .* are missing/);
  });

  await context.test("an idle cluster stores only its sign of life", async () => {
    await archived();
    const stored = async () =>
      (await readdir(target, { recursive: true })).filter((name) => !name.includes(".alive.json"));
    const applied = async () =>
      (await (await fetch(`${source.url}/metrics`)).text()).match(/^.*_commit_index\{.*/gm);
    const isQuiet = async () => {
      const first = JSON.stringify([await stored(), (await applied()) ?? assert.fail()]);
      await delay(1500);
      return first === JSON.stringify([await stored(), await applied()]) || null;
    };
    await eventually("seven intervals without an entry or a file", limits.settleMs, isQuiet);
  });

  await context.test("a watch resumes after the restart of all nodes", async () => {
    const watch = client.watch({ prefix: "w/" });
    const { position } = (await watch.next()).value as { position: string };
    await watch.return(null);
    await client.put("w/1", "missed");
    await delay(1500);
    await source.cluster.stop("n1");
    await source.cluster.restart("n1");
    await source.cluster.ready(limits.settleMs);
    for await (const event of client.watch({ prefix: "w/", after: position })) {
      if (event.type !== "synced") {
        assert.equal(event.type === "put" && event.entry.text(), "missed");
        break;
      }
    }
  });

  await context.test("a namespace of an earlier moment comes back beside itself", async () => {
    const words = ["restore", target, "--at", before, "--namespace", "shop", "--as", "old-shop"];
    await flotilla(0, endpoints, ...words);
    const names = (await client.namespaces.list()).map(({ name }) => name);
    assert.deepEqual(names.sort(), ["old-shop", "shop"]);
  });

  await context.test("a key that is changed leaves the old versions readable", async () => {
    const old = join(source.folder, "old-key");
    await archived();
    await source.cluster.stop("n1");
    await rename(source.env.FLOTILLA_BACKUP_KEY_FILE, old);
    await writeFile(source.env.FLOTILLA_BACKUP_KEY_FILE, randomBytes(32).toString("hex"));
    await source.cluster.restart("n1");
    await source.cluster.ready(limits.settleMs);
    await archived();
    const words = ["history", "a/1", "--from", target, "--output=table"];
    assert.match(await flotilla(1, ...words, "--key-file", old), /put .* later\n[^]*wrong key/);
    assert.match(await flotilla(1, ...words), /backup .* old\n[^]*wrong key/);
  });
});

test("three nodes that stop together store their last writes", notInGate, async (context) => {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-archive-"));
  const flags = [`--backup-target=${folder}`, "--backup-continuous"];
  flags.push("--backup-segment-interval=1h");
  const { cluster, urls } = await startCluster(context, { shards: 2, flags });
  context.after(() => rm(folder, { recursive: true, force: true }));
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  await eventually("a first point", limits.settleMs, async () => {
    return (await client.backupStatus()).continuous?.pointAt ?? null;
  });
  await client.put("last", "word");
  await Promise.all(["n1", "n2", "n3"].map((node) => cluster.stop(node)));
  const words = ["history", "last", "--from", folder, "--output=table"];
  const run = flotillaWith(folder, {});
  assert.match((await run(...words)).stdout, /put .* word/);
  const { stdout, stderr } = await run(...words, "--since", new Date().toISOString());
  assert.match(stdout + stderr, /put .* word[^]*backup ends at/);
});

/** Starts the command that keeps a standby up to date. */
function startFollower(
  context: TestContext,
  source: Awaited<ReturnType<typeof startSource>>,
  ...options: string[]
) {
  const words = ["restore", source.target, "--follow", ...options, "--output=json"];
  const env = { ...source.env, ...contextsIn(source.folder) };
  const command = launchFlotilla(context, words, { cwd: root, env });
  const passes = (at: string) =>
    eventually("the standby catches up", limits.settleMs, async () => {
      const newest = [...command.said.matchAll(/"point_at":"(.*?)"/g)].at(-1)?.[1] ?? "";
      return newest > at ? true : Promise.reject(new Error(command.said));
    });
  const catchesUp = async () => {
    const at = new Date().toISOString();
    await source.client.put("mark", at);
    await passes(at);
  };
  const ended = command.ended.then(([code]) => `${command.said}exit code ${code}`);
  return { catchesUp, passes, ended, kill: () => (command.kill(), ended) };
}

test("a standby follows through restarts and a gap, and is promoted", async (context) => {
  const [source, standby] = await Promise.all([startSource(context), startNode(context, 2)]);
  const { client, target, flotilla, archived } = source;
  const follow = () => startFollower(context, source, standby.endpoints);
  await client.namespaces.create("shop");
  await client.put("lost", "1");
  await Promise.all([client.put("gone", "1"), source.etcd.put("gone").value("1")]);
  await archived();
  const first = follow();
  await first.catchesUp();
  assert.equal((await fetch(`${standby.url}/v1/kv/gone`)).status, 503);
  assert.match(await (await fetch(`${standby.url}/metrics`)).text(), /^flotilla_standby_lag_s/m);

  // The target is gone until the feed has overflowed.
  await source.mount("key");
  await client.delete("lost");
  for (let at = 0; at < 1000; at += 20) {
    await Promise.all(Array.from({ length: 20 }, () => client.put("filler", randomBytes(16_000))));
  }
  await source.mount("disk");
  await client.put("filler", "last");
  await archived();
  assert.equal((await source.chains()).length, 2);
  assert.match(await flotilla(0, "backups", target), /GAP/);
  const versions = await flotilla(1, "history", "lost", "--from", target, "--output=table");
  assert.match(versions, /put .*\n.* absent [^]*a gap from/);
  await first.catchesUp();

  await Promise.all([first.kill(), standby.cluster.kill("n1")]);
  await Promise.all([client.delete("gone"), source.etcd.delete().key("gone")]);
  await Promise.all([client.put("film", large), source.etcd.put("price").value("1")]);
  await standby.cluster.restart("n1");
  await eventually("the node listens", limits.settleMs, async () =>
    (await fetch(`${standby.url}/v1/cluster`)).ok ? true : null,
  );
  const second = follow();
  await second.catchesUp();
  await second.kill();
  await client.put("last", "word");
  const [content] = [await contentOf(client), await archived()];
  await source.cluster.kill("n1");

  const promote = [standby.endpoints, "promote", "--keep-tokens", "--cluster"];
  assert.match(await flotilla(3, ...promote, "ffffffffffff"), /ffffffffffff.*\n.*is closed/);
  const [, cluster = ""] = /changes-(\w+)-/.exec((await source.chains()).join()) ?? [];
  await flotilla(0, ...promote, cluster);
  assert.deepEqual(await contentOf(standby.client), content);
  assert.ok(large.equals(await filmOf(standby.url)));
  assert.deepEqual(await standby.etcd.getAll().strings(), { price: "1" });
  await standby.client.put("written", "here");
  assert.match(await flotilla(1, standby.endpoints, "promote"), /no standby/);
});

test(
  "a refused promotion leaves the follower running, and another needs no target",
  notInGate,
  async (context) => {
    const [source, standby] = await Promise.all([startSource(context), startNode(context, 1)]);
    const { flotilla, endpoints } = source;
    await flotilla(0, endpoints, "user", "put", "ann", "admin");
    const [token] = /flt_\S+/.exec(await flotilla(0, endpoints, "token", "create", "ann")) ?? [];
    await using client = new Flotilla({ endpoints: source.url, token, timeout: limits.settleMs });
    const follower = startFollower(context, { ...source, client }, standby.endpoints);
    await follower.catchesUp();
    const refusal = await flotilla(1, standby.endpoints, "promote");
    assert.match(refusal, /--keep-tokens.*\nThe standby is closed/);
    await follower.catchesUp();
    const [content, idleSince] = [await contentOf(client), new Date().toISOString()];
    await eventually("the lag of an idle source is true", limits.settleMs, async () => {
      const view = (await (await fetch(`${standby.url}/v1/cluster`)).json()) as ClusterBody;
      return Date.parse(view.standby?.point_at ?? "") > Date.parse(idleSince) + 500 || null;
    });
    await source.mount("key");
    const words = [standby.endpoints, "promote", "--keep-tokens"];
    assert.match(await flotilla(1, ...words), /--without-target/);
    await flotilla(0, ...words, "--without-target");
    assert.match(await follower.ended, /has been promoted[^]*exit code 0$/);
    await using promoted = new Flotilla({ endpoints: standby.url, token });
    assert.deepEqual(await contentOf(promoted), content);
    assert.equal((await fetch(`${standby.url}/v1/kv/mark`)).status, 401);
  },
);

test(
  "a follower ends well at a promotion, and does not close that cluster again",
  notInGate,
  async (context) => {
    const [source, standby] = await Promise.all([startSource(context), startNode(context, 1)]);
    const follower = startFollower(context, source, standby.endpoints);
    await follower.catchesUp();
    await source.flotilla(0, standby.endpoints, "promote", "--close-source");
    await standby.client.delete("mark");
    const first = await follower.ended;
    await standby.cluster.kill("n1");
    await standby.cluster.restart("n1");
    await standby.cluster.ready(limits.settleMs);
    const second = startFollower(context, source, standby.endpoints);
    const said = await Promise.race([second.ended, delay(limits.settleMs, "runs", { ref: false })]);
    assert.match(said, /--after-promotion[^]*exit code 1$/);
    assert.equal(await standby.client.get("mark"), null);
    assert.match(first, /exit code 0$/);
    // The source is closed, so it takes no further write.
    await startFollower(context, source, standby.endpoints, "--after-promotion").passes("");
  },
);
