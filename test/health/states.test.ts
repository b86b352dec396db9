// Runs alone, because it starts several clusters from their sources at once, beside a browser.
import assert from "node:assert/strict";
import { rm, stat, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { after, before, describe, test, type TestContext } from "node:test";
import { type Browser, chromium } from "playwright-core";
import { lowestServedLevel } from "../../cluster/feature-level.ts";
import { readBackup } from "../../storage/backup/read.ts";
import { RecordWriter } from "../../storage/backup/records/records.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { olderRelease, unpackRelease } from "../e2e/previous-release.ts";
import { whyNoProgram } from "../ops/support/debian-program.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { Stage } from "./stage.ts";

/** A state of a cluster that is healthy before `enter` and after `follow`. */
interface State {
  readonly enter: (stage: Stage) => Promise<unknown> | void;
  readonly codes: string;
  readonly exitCode: number;
  /** The node whose findings count, if it is not n1. */
  readonly judge?: string;
  /** The words of the findings that `follow` obeys. It receives their groups. */
  readonly advice: RegExp;
  readonly follow: (stage: Stage, ...words: string[]) => Promise<unknown> | void;
}

interface View {
  readonly replication_factor: number;
  readonly shards: { voters: string[]; local: { applied_index: string } | null }[];
}

const MiB = 2 ** 20;
const oneAway = "node_unreachable replicas_missing";
const twoAway = "node_unreachable node_unreachable";
const type = (stage: Stage, command = "") => stage.do(command);
const restart = (stage: Stage, ...ids: string[]) =>
  Promise.all(ids.map((id) => stage.cluster.restart(id)));
const killTwo = ({ cluster }: Stage) => Promise.all([cluster.kill("n2"), cluster.kill("n3")]);
const ballast = ({ started }: Stage, id: string) => join(started.directory, `${id}.ballast`);

async function fill(stage: Stage, ...ids: string[]): Promise<void> {
  for (const id of ids) {
    await writeFile(ballast(stage, id), "");
    await truncate(ballast(stage, id), 180 * MiB);
  }
}

/** Frees exactly the space that a finding names. */
async function free(stage: Stage, needs = ""): Promise<void> {
  for (const [, id = "", size] of needs.matchAll(/(n\d) needs (\d+) MiB more/g)) {
    await truncate(ballast(stage, id), (await stat(ballast(stage, id))).size - Number(size) * MiB);
  }
}

/** A leader can append entries for a moment after it has lost its majority, which ends a plan. */
async function recover(stage: Stage, plans = 3): Promise<void> {
  await stage.until(/majority_lost|data_lost/);
  const plan = await stage.do("recover plan");
  const [, apply] = /flotilla (recover apply \w+)$/m.exec(plan) ?? assert.fail(plan);
  const { code, error } = await stage.run(`${apply} --timeout ${limits.jobMs}ms`);
  if (plans > 1 && error.includes("the cluster has changed since plan")) {
    return recover(stage, plans - 1);
  }
  assert.equal(code, 0, error);
}

/** Asserts that a node has every write of the leaders at the moment when it becomes ready. */
async function untilReady(stage: Stage, id: string, start: () => Promise<unknown>): Promise<void> {
  const applied = async (node: string) =>
    (await stage.get<View>("/v1/cluster", node)).shards.map(({ local }) => local?.applied_index);
  await Promise.all([...Array(40).keys()].map((at) => stage.send("PUT", `/v1/kv/${at}`, 200, "1")));
  const before = await applied("n1");
  await start();
  await stage.cluster.ready(limits.settleMs, [id]);
  const own = await applied(id);
  const hasAll = before.every((index, at) => Number(own[at]) >= Number(index));
  assert.ok(hasAll, `${id} is ready at ${own.join()}, before ${before.join()}`);
}

const everyday: Record<string, State> = {
  "an interrupted restore": {
    async enter(stage) {
      const outline = new RecordWriter();
      const backup = await readBackup(await openTarget(join(stage.started.directory, "backup")));
      for await (const { records } of backup.batches()) {
        records.filter(({ type }) => /^(begin|end)$/.test(type)).forEach((r) => outline.add(r));
      }
      const answer = await fetch(`${stage.node("n1").url}/v1/restores?run=a&timeout=60s`, {
        method: "POST",
        body: new Uint8Array(outline.take()),
        headers: { "content-type": "application/octet-stream" },
      });
      assert.equal(answer.status, 200, await answer.text());
    },
    ...{ codes: "restore_incomplete", exitCode: 5 },
    ...{ advice: /`flotilla (restore --abandon)`/, follow: type },
  },
  "a killed node": {
    enter: ({ cluster }) => cluster.kill("n3"),
    ...{ codes: oneAway, exitCode: 1, advice: /Start or resume (n3)/ },
    async follow(stage, id = "") {
      const [gate, top] = await stage.during(oneAway, () =>
        Promise.all([
          stage.run("status --wait healthy --timeout 600ms"),
          stage.do("top --interval 1ms --count 1"),
        ]),
      );
      assert.deepEqual([gate.code, /not healthy after/.test(gate.error)], [1, true]);
      assert.match(top, /n3 is not reachable.*\[node_unreachable\].*\[replicas_missing\]/s);
      await untilReady(stage, id, () => restart(stage, id));
    },
  },
  "a paused node": {
    enter: ({ cluster }) => cluster.pause("n2"),
    ...{ codes: oneAway, exitCode: 1, advice: /Start or resume (n2)/ },
    follow: ({ cluster }, id = "") => cluster.resume(id),
  },
  "the asked node cut off": {
    enter: (stage) => stage.toggleNetwork("n1"),
    ...{ codes: oneAway, exitCode: 1, judge: "n2", advice: /(n1), or repair its network/ },
    async follow(stage, id = "") {
      await stage.until(`majority_lost minority_view ${twoAway}`, id);
      stage.toggleNetwork(id);
    },
  },
  "one full disk": {
    enter: (stage) => fill(stage, "n2"),
    ...{ codes: "disk_low", exitCode: 0, advice: /: (n2 needs .*)\./, follow: free },
  },
  "full disks that refuse writes": {
    async enter(stage) {
      await fill(stage, "n1", "n2", "n3");
      // Each node looks at its disk at its own time, and two full ones already refuse writes.
      await eventually("all three disks count as full", limits.settleMs, async () => {
        const [finding] = await stage.until("writes_refused");
        return finding?.detail.match(/n\d needs/g)?.length === 3 || null;
      });
      await stage.send("PUT", "/v1/kv/k", 507, "1");
    },
    ...{ codes: "writes_refused", exitCode: 1, advice: /(n1 needs.*n2 needs.*n3 needs .*)\./ },
    follow: free,
  },
  "a drain without a free node": {
    enter: (stage) => stage.send("POST", "/v1/nodes/n3/drain", 202),
    ...{ codes: "job_waiting", exitCode: 0, advice: /`flotilla (cancel \d+)`/ },
    async follow(stage, cancel = "") {
      const gate = await stage.during("job_waiting", () =>
        stage.run("status --wait healthy --timeout 1ms"),
      );
      assert.equal(gate.code, 1, gate.out + gate.error);
      await stage.run(cancel);
    },
  },
  "a factor of 1": {
    enter: (stage) => stage.do("replicas set 1"),
    ...{ codes: "no_redundancy", exitCode: 0, advice: /`flotilla (replicas set 3)`/, follow: type },
  },
  "a stopped reader": {
    async enter(stage) {
      await untilReady(stage, "n4", () => stage.cluster.add("reader"));
      await stage.cluster.kill("n4");
    },
    ...{ codes: "node_unreachable", exitCode: 1, advice: /reader n4 .*Start or resume (n4)/ },
    async follow(stage, id = "") {
      await stage.page.locator(".card", { hasText: /n4\s+reader/ }).waitFor();
      await untilReady(stage, id, () => restart(stage, id));
    },
  },
  "a drained node": {
    enter: (stage) => stage.do("drain n4"),
    ...{ codes: "node_drained", exitCode: 0, advice: /`flotilla (remove n4)`/, follow: type },
  },
  "a removal at factor 4": {
    async enter(stage) {
      const { id } = await stage.cluster.add();
      await stage.cluster.ready(limits.settleMs, [id]);
      await stage.do("replicas set 4");
      await stage.send("DELETE", `/v1/nodes/${id}`, 202);
    },
    ...{ codes: "job_waiting", exitCode: 0, advice: /remove (n\d).*`flotilla (replicas set 3)`/ },
    async follow(stage, id, lower = "") {
      await stage.do(lower);
      const events = await stage.reports(new RegExp(`node_left.*${id}`), /^n1 .*has left/);
      // The events begin before the removal, when a stall of the node counted as a loss.
      assert.doesNotMatch(events, new RegExp(`lost ${id}: its process has ended`));
    },
  },
  "a running shard job": {
    async enter(stage) {
      await writeFile(join(stage.started.directory, "hold"), "");
      await stage.send("POST", "/v1/shards", 202, '{"add":1}');
    },
    ...{ codes: "job_running", exitCode: 0, advice: /add_shards.*`flotilla (jobs \d+)`/ },
    async follow(stage, follow = "") {
      await rm(join(stage.started.directory, "hold"));
      assert.match((await stage.run(follow)).error, /is done/);
    },
  },
};

const disasters: Record<string, State> = {
  "a majority down": {
    enter: killTwo,
    ...{ codes: `majority_lost minority_view ${twoAway}`, exitCode: 5 },
    ...{ advice: /Start (n2), (n3), or repair/, follow: restart },
  },
  "a majority without its data": {
    enter: (stage) => stage.startEmpty("n2", "n3"),
    ...{ codes: "data_lost", exitCode: 5, advice: /`flotilla recover plan`/, follow: recover },
  },
  "one copy after a recovery": {
    enter: (stage) => killTwo(stage).then(() => recover(stage)),
    ...{ codes: `${twoAway} replicas_missing`, exitCode: 1 },
    advice: /(n2) is not.*--node-id n2.*\n(n3) is not.*--node-id n3.*\n.*1 of 3/,
    follow: (stage, ...ids) => stage.startEmpty(...ids),
  },
  "a split by a recovery": {
    async enter(stage) {
      stage.toggleNetwork("n1");
      await stage.until(oneAway, "n2");
      await stage.send("PUT", "/v1/kv/other", 200, "1", "n2");
      await recover(stage);
      stage.toggleNetwork("n1");
      await stage.until("cluster_split", "n2");
    },
    ...{ codes: "cluster_split", exitCode: 5 },
    advice: /sides of n1 and of (n2), (n3) .*empty data directories/,
    follow: (stage, ...ids) => stage.startEmpty(...ids),
  },
  "one node left after a recovery": {
    async enter(stage) {
      await killTwo(stage).then(() => recover(stage));
      await stage.do("remove n2").then(() => stage.do("remove n3"));
    },
    ...{ codes: "replicas_missing", exitCode: 1, advice: /1 of 3.* Add 2 nodes with [^,]*\. Stop/ },
    follow: ({ cluster }) => cluster.add().then(() => cluster.add()),
  },
};

const firstBackup: State = {
  ...{ enter: () => {}, codes: "backup_missing", exitCode: 0 },
  advice: /`flotilla (backup) TARGET`/,
  follow: (stage, backup) => stage.do(`${backup} ./backup`),
};

async function visit(stage: Stage, { enter, codes, exitCode, judge, advice, follow }: State) {
  await enter(stage);
  const findings = await stage.compare(codes, exitCode, judge);
  const text = findings.map(({ detail, next }) => `${detail} ${next}`).join("\n");
  const [, ...words] = advice.exec(text) ?? assert.fail(text);
  await follow(stage, ...words);
  await stage.do("status --wait healthy");
  const { shards, replication_factor: factor } = await stage.get<View>("/v1/cluster");
  assert.deepEqual(
    shards.filter(({ voters }) => voters.length < factor),
    [],
  );
  await stage.send("DELETE", "/v1/kv?prefix=none", 200);
  await stage.until("");
}

const reason = await whyNoProgram("chromium");

describe(
  "all show the same findings, and their advice helps",
  { skip: reason ?? false, concurrency: 2 },
  () => {
    let browser: Browser;
    before(async () => {
      browser = await chromium.launch({
        executablePath: "/usr/bin/chromium",
        args: ["--no-sandbox"],
      });
    });
    after(() => browser.close());
    // The browser draws without a graphics processor, so pixels and animations are expensive.
    const newPage = () =>
      browser.newPage({ viewport: { width: 480, height: 320 }, reducedMotion: "reduce" });

    for (const [title, states] of Object.entries({ everyday, disasters })) {
      test(title, async (context) => {
        const stage = await Stage.open(context, await newPage());
        if (states === everyday) {
          await visit(stage, firstBackup);
          await stage.compare("", 0);
        } else {
          await stage.until(firstBackup.codes);
          await stage.do("backup ./backup");
          await stage.until("");
        }
        // STATES=pattern runs only some states.
        const chosen = Object.entries(states).filter(([name]) =>
          name.match(process.env["STATES"] ?? ""),
        );
        let isSound = true;
        for (const [name, state] of chosen) {
          await context.test(name, { skip: !isSound }, async () => {
            isSound = false;
            await visit(stage, state);
            isSound = true;
          });
        }
      });
    }

    /** Starts nodes of a release. Those in the set `upgraded` start with this version. */
    async function openRelease(context: TestContext, release: { commit: string }, nodes: number) {
      const main = await unpackRelease(release, await temporaryDirectory(context));
      if (main === null) {
        return context.skip(`this copy lacks the commit ${release.commit}`);
      }
      const upgraded = new Set<string>();
      const mainFileOf = (id: string) => (upgraded.has(id) ? null : main);
      const stage = await Stage.open(context, await newPage(), { nodes, mainFileOf });
      const upgrade = (id: string) => upgraded.add(id) && stage.cluster.restart(id);
      return { stage, upgrade };
    }

    test("an upgrade reports the conversion and the new feature level", async (context) => {
      const { stage, upgrade } = (await openRelease(context, olderRelease, 1)) ?? {};
      if (stage && upgrade) {
        await upgrade("n1");
        await stage.cluster.ready(limits.settleMs);
        await stage.reports(/directory_converted/, /converted the data directory/);
        await stage.reports(
          new RegExp(`feature_level_raised.*from 2 to ${lowestServedLevel}`),
          /feature level has risen/,
        );
      }
    });
  },
);
