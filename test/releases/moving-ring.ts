import assert from "node:assert/strict";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { pathToFileURL } from "node:url";
import { Flotilla } from "../../client/index.ts";
import { olderRelease, unpackRelease } from "../e2e/previous-release.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { run } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const keys = Array.from({ length: 24 }, (_, at) => `count/${at}`);

/**
 * Lets the client of release 0.1.0 count, read, list and watch until `finish` is called.
 * Resolves when all keys exist and the watch has seen them, or to null without that release.
 */
export async function startPreviousClient(context: TestContext, urls: readonly string[]) {
  const folder = await temporaryDirectory(context);
  if ((await unpackRelease(olderRelease, folder)) === null) {
    return null;
  }
  const entry = pathToFileURL(join(folder, "client/index.ts")).href;
  const release = (await import(entry)) as { Flotilla: typeof Flotilla };
  const options = { endpoints: urls, timeout: `${limits.settleMs}ms` } as const;
  const [old, current] = [new release.Flotilla(options), new Flotilla(options)];
  context.after(() => Promise.all([old.close(), current.close()]));

  await Promise.all(keys.map((key) => old.put(key, "0")));
  const seen = new Map<string, string[]>();
  const stop = new AbortController();
  const watching = (async () => {
    for await (const event of old.watch({ prefix: "count/", initial: true, signal: stop.signal })) {
      if (event.type === "put") {
        seen.set(event.entry.key, [...(seen.get(event.entry.key) ?? []), event.entry.text()]);
      }
    }
  })();
  let rounds = 0;
  const hasSeenAll = () =>
    eventually("the watch has the last round", limits.settleMs, async () => {
      return keys.every((key) => seen.get(key)?.at(-1) === String(rounds)) || null;
    });
  await hasSeenAll();

  let isWorking = true;
  const working = (async () => {
    while (isWorking) {
      await countTo(++rounds, rounds % 3 === 0 ? current : old, old);
    }
  })();
  // `finish` reports their errors.
  void Promise.allSettled([watching, working]);

  return {
    /** Ends the work, and checks that it has met no error, and missed or repeated no event. */
    async finish(): Promise<void> {
      isWorking = false;
      await working;
      await Promise.race([hasSeenAll(), watching]);
      const all = Array.from({ length: rounds + 1 }, (_, at) => String(at));
      keys.forEach((key) => assert.deepEqual(seen.get(key), all, key));
      stop.abort();
      await watching.catch((error: unknown) => assert.equal(error, stop.signal.reason));
      assert.equal((await command(folder, urls, "get", "count/0")).trim(), String(rounds));
    },
    /** Runs the command of the previous release, and resolves to its output. */
    command: (...words: string[]) => command(folder, urls, ...words),
  };
}

/** Increments all keys, and checks that reads and a list have them. */
async function countTo(count: number, client: Flotilla, lister: Flotilla): Promise<void> {
  await Promise.all(keys.map((key) => client.increment(key)));
  const read = await Promise.all(keys.map((key) => client.get(key, { consistency: "session" })));
  assert.deepEqual(new Set(read.map((each) => each?.text())), new Set([String(count)]));
  const listed = [];
  for await (const { key } of lister.list({ prefix: "count/" })) {
    listed.push(key);
  }
  assert.deepEqual(listed, keys.toSorted());
}

async function command(folder: string, urls: readonly string[], ...words: string[]) {
  const main = join(folder, "client/cli/main.ts");
  const args = [main, ...words, "--endpoints", urls.join(), `--timeout=${limits.settleMs}ms`];
  const { code, stdout, stderr } = await run(process.execPath, args, { timeoutMs: limits.jobMs });
  assert.equal(code, 0, `${words.join(" ")}: ${stderr}`);
  return stdout;
}
