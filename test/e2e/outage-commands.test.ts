// All commands, while some shards lack their majority or have halted.
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { commands } from "../../client/cli/commands.ts";
import { contextsIn, launchFlotilla, runFlotilla } from "../support/command.ts";
import { limits, notInGate } from "../support/limits.ts";
import { commandCases, type CommandNeed } from "./outage-commands.ts";
import { complaintsOf, type Fault, type Scene, startScene } from "./outage-scene.ts";
import { large } from "./outage-table.ts";

test("each command has a case for outages", () => {
  const names = commands.map(({ usage }) => usage.replace(/ [<[].*/, ""));
  assert.deepEqual(new Set(Object.keys(commandCases)), new Set(names));
});

/** Time after which the client asks another node. */
const attemptMs = 2000;
/** The timeout of a command without `--timeout`. */
const usualTimeoutMs = 10_000;

const optionsOf = ({ folder, urls, token }: Scene) => ({
  cwd: folder,
  timeoutMs: limits.stepMs,
  env: {
    ...process.env,
    ...contextsIn(folder),
    FLOTILLA_ENDPOINTS: urls.join(),
    FLOTILLA_TOKEN: token,
  },
});

/** Creates the files, keys and users that the cases name. */
async function prepare(scene: Scene): Promise<void> {
  const { folder, badTag, goodTags, place } = scene;
  const putOf = (key: string) => ({ op: "put", key, value: "1" });
  const success = [`${goodTags[0]}t`, `${badTag}t`].map(putOf);
  await writeFile(join(folder, "txn.json"), JSON.stringify({ success }));
  await writeFile(join(folder, "keys.json"), JSON.stringify({ [`${badTag}imported`]: "1" }));
  await writeFile(join(folder, "large"), large);
  const jobs = Array.from({ length: 40 }, (_, at) => `jobs/${at}`);
  await place.before("POST /v1/batch", { operations: [...jobs, `${badTag}kept`].map(putOf) });
  await place.before("POST /v1/terraform/state", JSON.stringify({ version: 4, serial: 1 }));
  await place.before("PUT /v1/users/kept", { roles: [] });
  await place.before("PUT /v1/users/old", { roles: [] });
  await place.before("PUT /v1/roles/old", { grants: [] });
  const backup = await runFlotilla(["backup", "earlier"], optionsOf(scene));
  assert.equal(backup.code, 0, backup.stderr);
}

/** Runs a command. Returns what is wrong with its end, or null. */
async function judge(context: TestContext, scene: Scene, need: CommandNeed, line: string) {
  const { badTag, goodTags, place, dead } = scene;
  const words = line
    .replace("BAD", badTag)
    .replace("GOOD", goodTags[0] ?? "")
    .replace("NODE", place.node)
    .replace("SHARD", String(place.shard))
    .split(" ");
  const cause = dead.length > 0 ? `cannot reach ${dead.join(", ")}` : "has halted";
  if (need === "lasts") {
    const launched = launchFlotilla(context, words, optionsOf(scene));
    await launched.says(cause, limits.stepMs).finally(launched.kill);
    return null;
  }
  const startedMs = performance.now();
  const { code, stdout, stderr } = await runFlotilla(words, optionsOf(scene));
  const said = `${code} ${stderr}${stdout}`;
  if (code < 0) {
    return said;
  }
  const isRefusal = code === 5;
  if (need === "reports" || (need === "change" && !isRefusal)) {
    return null;
  }
  if (performance.now() - startedMs >= usualTimeoutMs && isRefusal) {
    return `it has tried until its timeout: ${said}`;
  }
  // On a busy machine, the command may give up an attempt. Its outcome is really unknown then.
  const mayHaveGivenUp =
    performance.now() - startedMs > attemptMs && stderr.includes("one attempt has an unknown");
  if (stderr.includes("may have been") && !mayHaveGivenUp) {
    return said;
  }
  if (scene.isRefused(need, true) ?? isRefusal) {
    return isRefusal && stderr.includes(cause) && stderr.includes("nothing was done") ? null : said;
  }
  return code === 0 ? null : said;
}

const faults: readonly (readonly [string, Fault, object])[] = [
  ["shard 0 and others lack their majority", { kind: "meta", hasUsers: true }, {}],
  ["only data shards lack it", { kind: "data", hasUsers: true }, notInGate],
  ["a shard has halted", { kind: "halt", hasUsers: false }, notInGate],
];

for (const [what, fault, options] of faults) {
  test(`each command works or soon names the cause, if ${what}`, options, async (context) => {
    const scene = await startScene(context, fault);
    await prepare(scene);
    await scene.strike();
    const cases = Object.entries(commandCases).flatMap(([name, needs]) =>
      Object.entries(needs).flatMap(([need, lines]) =>
        lines.map((words) => ({ need: need as CommandNeed, line: `${name} ${words}`.trim() })),
      ),
    );
    // A node takes one backup at a time.
    const kindOf = ({ need, line }: (typeof cases)[number]) =>
      /^backup |--snapshot/.test(line) ? "backup" : need === "change" ? need : "other";
    const tasksOf = (kind: string) =>
      cases
        .filter((each) => kindOf(each) === kind)
        .map(({ need, line }) => [line, () => judge(context, scene, need, line)] as const);
    const complaints = [
      ...(await complaintsOf(tasksOf("other"), 4)),
      ...(await complaintsOf(tasksOf("backup"), 1)),
      // Without shard 0, no change can disturb another.
      ...(await complaintsOf(tasksOf("change"), fault.kind === "meta" ? 4 : 1)),
    ];
    assert.deepEqual(complaints, []);
    const startedMs = performance.now();
    const patient = ["put", `${scene.badTag}a`, "1", "--timeout=6s"];
    assert.equal((await runFlotilla(patient, optionsOf(scene))).code, 5);
    assert.ok(performance.now() - startedMs >= 4500, "a command does not use its --timeout");
  });
}
