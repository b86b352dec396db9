// The first process of the replicator's pod: main.ts ARGUMENTS runs `flotilla ARGUMENTS` again and
// again, except while the cluster is promoted. It never ends by itself, because Kubernetes would
// call that a crash, and would kill a `flotilla promote` that runs in the same container.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { Denial, httpsApi, successOf } from "../guard/api.ts";

const { FLOTILLA_ENDPOINTS: url = "", FLOTILLA_CA: ca = "", FLOTILLA_TOKEN = "" } = process.env;
const { HAS_FIRST_TOKEN, TMPDIR: scratch = "/tmp" } = process.env;
const hasFirstToken = HAS_FIRST_TOKEN === "true";
/** The readiness probe looks for this file. */
const readyFile = join(scratch, "ready");
/** Pauses double, because each attempt of a replicator may download a whole backup. */
const pausesMs = { first: 2000, poll: 30_000, last: 300_000 };

/** The reason not to run a replicator now. `isExpected`: nothing is wrong with that. */
interface IdleReason {
  readonly reason: string;
  readonly isExpected: boolean;
}

interface State {
  readonly promoted?: boolean;
  readonly switchover?: { readonly phase: string };
}

async function idleReason(): Promise<IdleReason | null> {
  const advice = "Remove standby.target from the values";
  try {
    const token = (): string => readFileSync(FLOTILLA_TOKEN.slice(1), "utf8");
    const answer = await httpsApi(
      url,
      { ca: readFileSync(ca) },
      token,
    )("GET", "/v1/restores/standby");
    const { promoted, switchover } = successOf<State>(answer);
    // A promoted cluster that has handed its writes on may follow its successor.
    return promoted === true && switchover?.phase !== "switched"
      ? {
          reason: `The cluster has been promoted, so nothing follows. ${advice}.`,
          isExpected: true,
        }
      : null;
  } catch (error) {
    // A promotion that keeps the tokens of the source's administrators ends the first token.
    if (error instanceof Denial && hasFirstToken) {
      const reason = `The first token is no longer valid, so nothing follows. ${advice} if the cluster has been promoted. Otherwise set standby.tokenSecret.`;
      return { reason, isExpected: true };
    }
    return { reason: `Waiting for the cluster: ${String(error)}`, isExpected: false };
  }
}

function setReady(isReady: boolean): void {
  return isReady ? writeFileSync(readyFile, "") : rmSync(readyFile, { force: true });
}

/** Runs a replicator until it ends. Resolves to whether it has reported a whole state. */
async function follow(): Promise<boolean> {
  // A replicator that was killed has left its copy of a backup behind.
  const folder = join(scratch, "follower");
  rmSync(folder, { recursive: true, force: true });
  mkdirSync(folder);
  setReady(false);
  const child = spawn("flotilla", process.argv.slice(2), {
    stdio: ["ignore", "pipe", "inherit"],
    // The image has these variables for a node, and a replicator would warn of them.
    env: { ...process.env, TMPDIR: folder, FLOTILLA_DATA: "", FLOTILLA_HTTP_HOST: "" },
  });
  let hasFollowed = false;
  child.stdout.pipe(process.stdout, { end: false });
  child.stdout.once("data", () => setReady((hasFollowed = true)));
  const [code, signal] = (await once(child, "close")) as [number | null, string | null];
  console.error(`The follower has ended with ${code ?? signal}.`);
  return hasFollowed;
}

// Process 1 ignores a signal without a handler. Its end kills the replicator, which loses nothing.
process.on("SIGTERM", () => process.exit(0));
for (let [reported, pauseMs] = ["", pausesMs.first]; ;) {
  const idle = await idleReason();
  if (idle === null) {
    pauseMs = (await follow()) ? pausesMs.first : Math.min(2 * pauseMs, pausesMs.last);
    await delay(pauseMs);
  } else {
    setReady(idle.isExpected);
    if (idle.reason !== reported) {
      console.error(idle.reason);
    }
    await delay(idle.isExpected ? pausesMs.poll : pausesMs.first);
  }
  reported = idle?.reason ?? "";
}
