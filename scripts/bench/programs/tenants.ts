/** Measures the rights of many tenants beside those of few, and the sum of their sizes. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { Flotilla } from "../../../client/index.ts";
import { runProgram } from "../../lib/program.ts";
import { randomText } from "../load.ts";
import { settle } from "../measure.ts";
import { npmStart, withStarted } from "../started.ts";
import type { Store } from "../store.ts";
import { median, ms } from "../table.ts";

const { values } = parseArgs({
  options: {
    tenants: { type: "string", default: "5000" },
    keys: { type: "string", default: "1000000" },
    rounds: { type: "string", default: "7" },
    only: { type: "string", default: "rights,sizes" },
  },
});
const tenants = Number(values.tenants);
const fewTenants = 50;
const command = npmStart(resolve(import.meta.dirname, "../../.."));

/** Calls `work` with each number below `count`, for `width` of them at a time. */
async function repeat(
  count: number,
  width: number,
  work: (at: number) => Promise<unknown>,
): Promise<void> {
  const numbers = Array(count).keys();
  const loop = async (): Promise<void> => {
    for (const at of numbers) {
      await work(at);
    }
  };
  await Promise.all(Array.from({ length: width }, loop));
}

/** Runs two kinds of work in turn. Prints their times, and the median of the rounds' ratios. */
async function compare(
  label: string,
  ...sides: readonly (() => Promise<unknown>)[]
): Promise<void> {
  const rounds: number[][] = [];
  for (let round = 0; round <= Number(values.rounds); round++) {
    const times = [0, 0];
    for (const side of round % 2 === 0 ? [0, 1] : [1, 0]) {
      const startMs = performance.now();
      await sides[side]?.();
      times[side] = performance.now() - startMs;
    }
    rounds.push(times);
  }
  const of = (figure: (first: number, second: number) => number): number =>
    median(rounds.slice(1).map(([first = 0, second = 0]) => figure(first, second)));
  console.log(
    `${label}: ${ms(of((a) => a))} and ${ms(of((_, b) => b))}, ratio ${of((a, b) => b / a).toFixed(2)}`,
  );
}

/** Fills a cluster with tenants, and returns the work to measure. */
async function withTenants({ urls: [url] }: Store, count: number) {
  let administrator = "";
  const send = async (method: string, path: string, json?: object, token = administrator) => {
    const headers = {
      "content-type": "application/json",
      ...(token && { authorization: `Bearer ${token}` }),
    };
    const answer = await fetch(`${url}/v1/${path}`, {
      method,
      headers,
      ...(json && { body: JSON.stringify(json) }),
    });
    const text = await answer.text();
    assert(answer.ok, text);
    return path.endsWith("/tokens") ? String(JSON.parse(text).token) : "";
  };
  const add = async (name: string): Promise<string> => {
    await send("PUT", `roles/${name}`, {
      grants: [{ prefix: `${name}/`, permissions: ["read", "write"] }],
    });
    await send("PUT", `users/${name}`, { roles: [name] });
    return send("POST", `users/${name}/tokens`, {});
  };
  const tokens: string[] = [];
  // Both clusters make the same number of changes, so that their code is equally warm.
  await repeat(tenants, 16, async (at) => {
    const name = `tenant-${at}`;
    tokens[at] = await add(name);
    await send("PUT", `kv/${name}/key`, {});
    await (at >= count &&
      send("DELETE", `users/${name}`).then(() => send("DELETE", `roles/${name}`)));
  });
  await send("PUT", "users/root", { roles: ["admin"] });
  administrator = await send("POST", "users/root/tokens", {});
  const change = async (at: number): Promise<void> => {
    await send("PUT", `kv/new-${at}/key`, {}, await add(`new-${at}`));
    await send("DELETE", `users/new-${at}`);
    await send("DELETE", `roles/new-${at}`);
  };
  const read = (at: number) =>
    send("GET", `kv/tenant-${at % count}/key`, undefined, tokens[at % count]);
  return {
    reads: () => repeat(5000, 16, read),
    changes: () => repeat(100, 1, change),
    crowd: () => repeat(200, 16, change),
  };
}

async function rights(small: Store, large: Store): Promise<void> {
  const few = await withTenants(small, fewTenants);
  const many = await withTenants(large, tenants);
  await settle([small, large], 15);
  console.log(`${fewTenants} and ${tenants} tenants`);
  await compare("5,000 reads by all tenants", few.reads, many.reads);
  await compare("100 tenants come and go, in turn", few.changes, many.changes);
  await compare("200 tenants come and go, 16 at once", few.crowd, many.crowd);
}

async function sizes(store: Store): Promise<void> {
  await using client = new Flotilla({ endpoints: [...store.urls], timeout: "60s" });
  const put = (at: number) =>
    ({ op: "put", key: `t/${at % tenants}/${at}`, value: randomText(100) }) as const;
  await repeat(Math.ceil(Number(values.keys) / 100), 6, (batch) =>
    client.batch(Array.from({ length: 100 }, (_, at) => put(100 * batch + at))),
  );
  await settle([store], 15);
  const count = () => client.count({ prefix: "t/" });
  await compare(`count and sizes of ${await count()} keys in ${tenants} folders`, count, () =>
    client.sizes({ prefix: "t/", delimiter: "/" }),
  );
}

await runProgram(async () => {
  const directory = await mkdtemp(join(tmpdir(), "flotilla-tenants-"));
  const withCluster = (use: (store: Store) => Promise<void>) =>
    withStarted(command, directory, use);
  try {
    await (values.only.includes("rights") &&
      withCluster((small) => withCluster((large) => rights(small, large))));
    await (values.only.includes("sizes") && withCluster(sizes));
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
});
