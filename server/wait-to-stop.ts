// wait-to-stop FOLDER SECONDS: waits until the cluster can spare the nodes that have FOLDER as
// their --runtime-dir. Exits with 1 if it still cannot after SECONDS, or if no node tells.
// The Debian package runs this program before it stops the service.
import { readdirSync, readFileSync } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { pause, systemTimers } from "./base/runtime/timers.ts";
import type { ContactFile } from "./node/process/contact.ts";

interface Cluster {
  readonly nodes: readonly { readonly node_id: string }[];
  readonly shards: readonly {
    readonly shard: number;
    readonly voters: readonly string[];
    readonly leader: string | null;
  }[];
}

interface Objections {
  readonly objections: readonly { readonly shard: number; readonly detail: string }[];
}

const pauseMs = 1000;
const requestMs = 5000;
/** Time after which silent nodes, or a shard without a leader, count as a lasting failure. */
const patienceMs = 10_000;

const [folder = "", seconds = ""] = process.argv.slice(2);
/** For each shard without a leader, the time at which that was first seen. */
let leaderlessSinceMs = new Map<number, number>();

function readContacts(): readonly ContactFile[] {
  const names = readdirSync(folder).filter((name) => name.endsWith(".json"));
  return names.map((name) => JSON.parse(readFileSync(join(folder, name), "utf8")) as ContactFile);
}

async function ask<Answer>({ url, tokenFile }: ContactFile, path: string): Promise<Answer> {
  const options = {
    headers: { authorization: `Bearer ${readFileSync(tokenFile, "utf8").trim()}` },
    signal: AbortSignal.timeout(requestMs),
    // The global agent may use a proxy, even for loopback.
    agent: false,
    // The request stays on this machine, and the certificate need not be valid for this address.
    rejectUnauthorized: false,
  };
  const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
    (url.startsWith("https:") ? https : http).get(url + path, options, resolve).on("error", reject);
  });
  const body = await json(response);
  if (response.statusCode !== 200) {
    throw new Error(`${url} answers ${response.statusCode}`);
  }
  return body as Answer;
}

/** Asks one node why the nodes of this service must not stop. Resolves to null if they may. */
async function objectionOf(
  contact: ContactFile,
  all: readonly ContactFile[],
): Promise<string | null> {
  const { nodes, shards } = await ask<Cluster>(contact, "/v1/cluster");
  // A process that was removed has left its file behind.
  const ids = nodes.map((node) => node.node_id).filter((id) => all.some((it) => it.id === id));
  const query = ids.map((id) => `id=${id}`).join("&");
  const { objections } = await ask<Objections>(contact, `/v1/nodes/can-stop?${query}`);
  const nowMs = performance.now();
  leaderlessSinceMs = new Map(
    shards
      .filter(({ leader }) => leader === null)
      .map(({ shard }) => [shard, leaderlessSinceMs.get(shard) ?? nowMs]),
  );
  // No wait helps a shard that needs this machine for every majority, or that has none anyway.
  const hopeless = shards.filter(
    ({ shard, voters }) =>
      2 * voters.filter((id) => ids.includes(id)).length >= voters.length ||
      nowMs - (leaderlessSinceMs.get(shard) ?? nowMs) >= patienceMs,
  );
  const first = objections.find(({ shard }) => !hopeless.some((it) => it.shard === shard));
  return first === undefined ? null : `shard ${first.shard}: ${first.detail}`;
}

/** Resolves to the first answer of any node. Without nodes that have started, it is null. */
async function objection(): Promise<string | null> {
  const contacts = readContacts();
  const failures: unknown[] = [];
  for (const contact of contacts) {
    try {
      return await objectionOf(contact, contacts);
    } catch (error) {
      failures.push(error);
    }
  }
  return failures.length === 0 ? null : Promise.reject(failures[0]);
}

async function wait(): Promise<void> {
  let said = "";
  let answeredMs = performance.now();
  for (;;) {
    try {
      const reason = await objection();
      if (reason === null) {
        return;
      }
      if (reason !== said) {
        console.log(
          `Waiting up to ${seconds} s until the cluster can spare this machine: ${reason}`,
        );
      }
      said = reason;
      answeredMs = performance.now();
    } catch (error) {
      if (performance.now() - answeredMs >= patienceMs) {
        giveUp(`No node of this machine tells whether it can stop: ${String(error)}`);
      }
    }
    await pause(systemTimers, pauseMs);
  }
}

function giveUp(reason: string): never {
  console.error(reason);
  process.exit(1);
}

systemTimers.after(1000 * Number(seconds), () =>
  giveUp("The cluster cannot spare this machine yet."),
);
await wait();
process.exit(0);
