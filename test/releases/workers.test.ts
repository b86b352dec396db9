import assert from "node:assert/strict";
import { delimiter, join } from "node:path";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { pathToFileURL } from "node:url";
import { Flotilla } from "../../client/index.ts";
import { runWindowCases } from "../client/adapters/rate-limit-cases.ts";
import { runRaceCases } from "../client/adapters/session-cases.ts";
import {
  previousRelease,
  releaseWithoutJobStarts,
  unpackRelease,
} from "../e2e/previous-release.ts";
import { programsOf } from "../python/support.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { launch } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";
import { Checkout, whyNoPython } from "./checkout.ts";

const typescript = (from: string) => `
import { Flotilla } from "${pathToFileURL(join(from, "client/index.ts")).href}";
const client = new Flotilla({ endpoints: [process.env.FLOTILLA_ENDPOINTS] });
const options = { attempts: 2, backoff: "10ms", failed: "typescript-failed/", concurrency: 3 };
await client.work("typescript/", options, async (job) => {
  console.log(job.entry.text());
  if (job.entry.text() === "bad") throw new Error("paper jam");
});`;

const python = `
import os, flotilla
def run(job):
    os.write(1, f"{job.entry.text}\\n".encode())
    if job.entry.text == "bad":
        raise ValueError("paper jam")
flotilla.Client().work("python/", run, attempts=2, backoff=0.01, failed="python-failed/", concurrency=3)`;

const command =
  "work command/ --attempts 2 --backoff 10ms --failed command-failed/ --concurrency 3";
const script = 'read -r job; echo "$job"; [ "$job" != bad ] || { echo paper jam >&2; exit 1; }';

/** Returns the workers of a checkout, by the names of their queues. */
function workersOf(from: string): Record<string, readonly string[]> {
  const flotilla = [process.execPath, join(from, "client/cli/main.ts")];
  return {
    typescript: [process.execPath, "--input-type=module", "-e", typescript(from)],
    python: ["python3", "-B", "-c", python],
    command: [...flotilla, ...command.split(" "), "--", "sh", "-c", script],
  };
}

/** Lets each worker of a checkout finish good jobs, and retry and bury a bad one. */
async function workOff(context: TestContext, from: string, url: string): Promise<void> {
  await using client = new Flotilla({ endpoints: [url], timeout: limits.stepMs });
  const env = {
    PATH: [programsOf("python"), process.env["PATH"]].join(delimiter),
    PYTHONPATH: join(from, "client/python/src"),
    FLOTILLA_ENDPOINTS: url,
    FLOTILLA_CONTEXTS: join(from, "none"),
  };
  for (const [name, [program = "", ...words]] of Object.entries(workersOf(from))) {
    await context.test(name, { skip: name === "python" && whyNoPython() }, async (own) => {
      const worker = launch(own, program, words, { env });
      const printed = text(worker.child.stdout);
      for (const values of [["1", "2", "bad", "3"], ["4"]]) {
        await Promise.all(values.map((value) => client.enqueue(`${name}/`, value)));
        await eventually("the queue is empty", limits.settleMs, async () => {
          const hasEnded = worker.child.exitCode !== null;
          return hasEnded || (await client.count({ prefix: `${name}/` })) === 0 || null;
        });
      }
      const { exitCode } = worker.child;
      worker.child.kill();
      const stdout = await printed;
      assert.equal(exitCode, null, worker.said);
      assert.deepEqual(stdout.trim().split("\n").sort(), ["1", "2", "3", "4", "bad", "bad"]);
      const [letter, ...others] = await Array.fromAsync(client.jobs(`${name}-failed/`));
      assert.deepEqual([letter?.attempts, others], [2, []]);
      assert.match(letter?.lastError ?? "", /paper jam/);
    });
  }
}

test("Workers and nodes of this version and of the previous release", async (context) => {
  const release = await temporaryDirectory(context);
  if ((await unpackRelease(previousRelease, release)) === null) {
    // A shallow clone or a source archive has no history. In the gate, a skip is a failure.
    return context.skip(`this copy lacks the commit ${previousRelease.commit}`);
  }

  await context.test("a new node serves the earlier workers", async (own) => {
    await new Checkout(root).run(await temporaryDirectory(own), (url) =>
      workOff(own, release, url),
    );
  });

  await context.test("an earlier node serves the new workers", async (own) => {
    await new Checkout(release).run(await temporaryDirectory(own), (url) =>
      workOff(own, root, url),
    );
  });

  await context.test("an earlier node serves the new adapters", async (own) => {
    await new Checkout(release).run(await temporaryDirectory(own), async (url) => {
      await using client = new Flotilla({ endpoints: [url], timeout: limits.stepMs });
      await runWindowCases(own, client);
      await runRaceCases(own, client);
    });
  });
});

test("A node of release 0.5.0 cannot requeue one job, and does not move all instead", async (context) => {
  const release = await temporaryDirectory(context);
  if ((await unpackRelease(releaseWithoutJobStarts, release)) === null) {
    // A shallow clone or an archive has no earlier commits. The gate fails on any skipped test.
    return context.skip(`this copy lacks the commit ${releaseWithoutJobStarts.commit}`);
  }
  await new Checkout(release).run(await temporaryDirectory(context), async (url) => {
    await using client = new Flotilla({ endpoints: [url], timeout: limits.stepMs });
    await client.put("dead/1", "");
    await assert.rejects(client.requeue("dead/", "q/", { key: "dead/2" }), { code: "bad_request" });
    assert.equal(await client.count({ prefix: "dead/" }), 1);
  });
});
