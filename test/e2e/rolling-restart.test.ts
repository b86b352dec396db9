import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { get, type IncomingMessage } from "node:http";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { probe } from "../../cluster/transport/probe.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { Restarts } from "../support/writers.ts";

/** Returns whether fetch failed because no process accepts connections at the address. */
function isRefused(error: unknown): boolean {
  const cause = error instanceof Error ? error.cause : null;
  return cause instanceof Error && "code" in cause && cause.code === "ECONNREFUSED";
}

/** Resolves to the id of the node that answers on a new connection to this port. */
async function nodeAt(port: number): Promise<string> {
  const options = { port, host: "127.0.0.1", path: "/v1/cluster", agent: false };
  const [response] = (await once(get(options), "response")) as [IncomingMessage];
  const { node_id: id } = (await json(response)) as { node_id: string };
  return id;
}

// The first rolling restart introduces the cluster secret, and the second makes it mandatory. Both
// are in one test, because starting real processes takes time.
test("rolling restarts under load fail no request of a client that retries once when refused", async (context) => {
  const flags: string[] = [];
  const sharedPort = await freePorts(1);
  const { cluster, urls: own, directory } = await startCluster(context, { flags, sharedPort });
  const sharedUrl = `http://127.0.0.1:${sharedPort}`;
  const urls = [...own, sharedUrl];
  const secretFile = join(directory, "cluster.secret");
  await writeFile(secretFile, randomBytes(32).toString("hex"));
  const failures: string[] = [];
  const restarts = new Restarts();
  let answered = 0;
  let isOver = false;
  context.after(() => {
    isOver = true;
  });

  /**
   * Sends a request to one node. If that node does not accept connections, sends it to another node
   * once.
   */
  async function request(count: number, init: RequestInit): Promise<Response> {
    const path = `/v1/kv/rolling-${count % 100}`;
    try {
      return await fetch(`${urls[count % urls.length]}${path}`, init);
    } catch (error) {
      if (!isRefused(error)) {
        throw error;
      }
      return await fetch(`${urls[(count + 1) % urls.length]}${path}`, init);
    }
  }

  async function client(offset: number): Promise<void> {
    for (let count = offset; !isOver; count += 1) {
      const init = count % 3 === 0 ? {} : { method: "PUT", body: `value ${count}` };
      try {
        const response = await request(count, init);
        await response.arrayBuffer();
        if (response.status >= 500) {
          failures.push(`${response.status} from ${response.url}`);
        }
        answered += 1;
      } catch (error) {
        const cause = error instanceof Error ? String(error.cause) : "";
        failures.push(`${String(error)} ${cause}`);
      }
      await restarts.pause(0);
    }
  }

  const clients = Array.from({ length: 8 }, (_, offset) => client(offset));
  for (const isRequired of [false, true]) {
    flags.splice(0, 2, `--cluster-secret-file=${secretFile}`, `--peer-insecure=${!isRequired}`);
    for (const { id } of cluster.nodes) {
      await cluster.stop(id);
      await restarts.start(cluster, id);
    }
  }
  isOver = true;
  await Promise.all(clients);
  context.diagnostic(`${answered} requests answered, ${failures.length} failed`);
  assert.deepEqual(failures.slice(0, 10), []);
  assert.ok(answered > 100, `only ${answered} requests`);
  const answering = new Set<string>();
  await eventually("every node answers on the shared port", limits.settleMs, async () => {
    answering.add(await nodeAt(sharedPort));
    return answering.size === cluster.nodes.length ? true : null;
  });
  for (const { peer } of cluster.nodes) {
    assert.equal(await probe(peer, limits.stepMs, new AbortController().signal), "locked");
  }
});
