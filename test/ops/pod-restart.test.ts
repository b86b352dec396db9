import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { temporaryDirectory } from "../support/temporary.ts";

const folder = join(import.meta.dirname, "../../deploy/kubernetes");

/**
 * Stands in for kubectl. Each pod is a file with its id, and `True` if its node runs. As in a real
 * cluster, a pod is ready only while a majority runs. The first eviction is refused, as by a
 * disruption budget. `RETURNS` says whether the node of an evicted pod runs afterwards.
 */
const kubectl = `#!/bin/sh
case $1 in
  get)
    [ "$(grep -l True flotilla-* | wc -l)" -ge 2 ] && ready=True || ready=False
    for pod in flotilla-*; do echo "$pod $(cat "$pod")"; done | sed "s/True/$ready/" ;;
  create)
    pod=$(basename "$(dirname "$3")")
    grep -q "Eviction.*$pod" || exit 2
    [ -e evicted ] || { touch evicted; exit 1; }
    echo "$pod" >> evicted
    echo "new $RETURNS" > "$pod" ;;
  *) exit 2 ;;
esac
`;

async function restart(t: TestContext, readiness: readonly string[], returns: string) {
  const cwd = await temporaryDirectory(t);
  writeFileSync(join(cwd, "kubectl"), kubectl, { mode: 0o755 });
  readiness.forEach((ready, at) => writeFileSync(join(cwd, `flotilla-${at}`), `old ${ready}`));
  const env = { PATH: `${cwd}:/usr/bin:/bin`, TRIES: "3", PAUSE_SECONDS: "0", RETURNS: returns };
  const options = { cwd, env, encoding: "utf8" } as const;
  const { status, stderr } = spawnSync("sh", [join(folder, "restart.sh"), "test"], options);
  return { status, stderr, evicted: readFileSync(join(cwd, "evicted"), "utf8").trim().split("\n") };
}

test("Kubernetes replaces no pod by itself, because it would ignore pods that are down", () => {
  assert.match(
    readFileSync(join(folder, "flotilla.yml"), "utf8"),
    /^ {2}updateStrategy: { type: OnDelete }/m,
  );
});

test("restart.sh evicts all pods, and begins with one that is down", async (t) => {
  const { status, evicted } = await restart(t, ["True", "False", "True"], "True");
  assert.deepEqual([status, evicted], [0, ["flotilla-1", "flotilla-0", "flotilla-2"]]);
});

test("restart.sh evicts no second pod while the first is not ready", async (t) => {
  const { status, stderr, evicted } = await restart(t, ["True", "True", "True"], "False");
  assert.deepEqual([status, evicted], [1, ["flotilla-0"]]);
  assert.match(stderr, /flotilla-0 has not become ready/);
});

test("restart.sh repairs pods that are all down, although none becomes ready alone", async (t) => {
  const { status, evicted } = await restart(t, ["False", "False", "False"], "True");
  assert.deepEqual([status, evicted], [0, ["flotilla-0", "flotilla-1", "flotilla-2"]]);
});
