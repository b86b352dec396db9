// Sends the same random requests to a real etcd and to Flotilla, and compares the answers.
// REQUESTS=100000 sets their number, and SEED=n chooses other requests.
import assert from "node:assert/strict";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { GrpcClient } from "./support/grpc-client.ts";
import { Programs, whyMissing } from "./support/programs.ts";
import { type Call, type Message, RandomRequests } from "./support/random-requests.ts";
import { startEtcd, startFlotilla } from "./support/servers.ts";

const requests = Number(process.env["REQUESTS"] ?? 1000);
/** etcd needs 100 ms to serve a watch of the past, so many watches run together. */
const watches = { every: 250, together: 10 };
const differencesMax = 10;

/** Returns an answer without the parts in which two etcd servers would differ, too. */
function comparable(method: string, answer: Message): Message {
  const text = JSON.stringify(answer, (name, value: unknown) => {
    if (["cluster_id", "member_id", "raft_term"].includes(name)) {
      return undefined;
    }
    if (name === "keys" || name === "leases") {
      return (value as unknown[]).map((each) => JSON.stringify(each)).sort();
    }
    const isRemainingTime = method === "Lease/LeaseTimeToLive" && name === "TTL";
    return isRemainingTime ? Math.sign(Number(value)) : value;
  });
  return JSON.parse(text) as Message;
}

/** Returns a message in one line, without the fields that have their default. */
function lineOf(message: Message): string {
  return JSON.stringify(message, (name, value: unknown) => {
    const { type, data } = (value ?? {}) as { type?: unknown; data: number[] };
    const plain = type === "Buffer" ? Buffer.from(data).toString("latin1") : value;
    if (typeof plain === "string" && plain.length > 100) {
      return `${plain.length} characters`;
    }
    return name !== "value" && [0, "0", "", false, null].includes(plain as 0) ? undefined : plain;
  }).slice(0, 3000);
}

const revisionOf = (answer: Message) => (answer["header"] as Message | undefined)?.["revision"];

test(
  "random requests get the same answers as from etcd",
  { skip: whyMissing("etcd") },
  async (t) => {
    assert.ok(Number.isSafeInteger(requests) && requests >= 1000, "REQUESTS must be 1000 or more");
    const programs = await Programs.open(t);
    const [endpoint, { endpoints }] = await Promise.all([startEtcd(programs), startFlotilla(t, 1)]);
    const [etcd, flotilla] = [new GrpcClient(endpoint), new GrpcClient(endpoints.join())];
    t.after(() => [etcd, flotilla].forEach((client) => client.close()));
    const random = new RandomRequests(new Prng(seed));
    const differences: string[] = [];
    const outcomes = new Map<string, number>();

    const compare = async (at: number, call: Call) => {
      const { method, request } = call;
      const ask = async (client: GrpcClient) =>
        comparable(method, await (method === "Watch" ? client.watch(request) : client.call(call)));
      const [expected, actual] = await Promise.all([ask(etcd), ask(flotilla)]);
      if (!isDeepStrictEqual(actual, expected)) {
        const lines = [
          `request ${at}: ${method} ${lineOf(request)}`,
          `etcd:     ${lineOf(expected)}`,
        ];
        differences.push([...lines, `Flotilla: ${lineOf(actual)}`].join("\n"));
      }
      const outcome = typeof expected["error"] === "string" ? expected["error"] : method;
      outcomes.set(outcome, (outcomes.get(outcome) ?? 0) + 1);
      return expected;
    };

    for (let at = 1; at <= requests && differences.length < differencesMax; at += 1) {
      const call = random.next();
      const revision = revisionOf(await compare(at, call));
      random.revision = Math.max(random.revision, Number(revision ?? 0));
      if (call.method === "KV/Compact" && revision !== undefined) {
        random.compacted = Number(call.request["revision"]);
      }
      if (at % 5000 === 0) {
        console.log(`${at} requests, ${differences.length} differences`);
      }
      if (at % watches.every === 0) {
        const created = Array.from({ length: watches.together }, () => random.watch());
        await Promise.all(created.map((request) => compare(at, { method: "Watch", request })));
      }
    }
    t.diagnostic(`SEED=${seed}: ${JSON.stringify(Object.fromEntries(outcomes))}`);
    assert.ok(differences.length === 0, [`SEED=${seed}`, ...differences].join("\n\n"));
    assert.ok(random.revision > requests / 10, "too few requests have changed keys");
  },
);
