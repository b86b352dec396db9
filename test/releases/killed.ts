import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type Server } from "node:net";
import { join } from "node:path";
import { freePorts } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { type Files, readFiles } from "./archive.ts";
import type { Checkout, RunningNode } from "./checkout.ts";
import { contents, type Probe, users, writerTo } from "./contents.ts";
import { type RecordedProbe, send } from "./directory.ts";
import { addRoutes, type OpenApi } from "./http-surface.ts";
import { answer } from "./probes.ts";
import type { Surface } from "./surface.ts";

/** The directories `n1` to `n3` of killed nodes, and what the release answered after a restart. */
export interface RecordedCluster {
  readonly files: Files;
  readonly probes: readonly RecordedProbe[];
  /** The header of an administrator. */
  readonly administrator: Readonly<Record<string, string>>;
}

/** Keys whose writes only n1 can have in its log. They may or may not exist afterwards. */
export const doubtfulKeys = ["a", "b", "c", "d", "e", "f"].map((name) => `doubtful/${name}`);

/** Recorded nodes have the nine ports after this one, which `freePorts` never returns. */
const claimedPort = 9700;

/** Three nodes with the directories `n1` to `n3` in a folder. Disposing of it kills them. */
export class Trio {
  readonly nodes: RunningNode[] = [];
  readonly #folder: string;
  readonly #ports: readonly number[];
  readonly #claim: Server | null;

  private constructor(folder: string, firstPort: number, claim: Server | null) {
    this.#folder = folder;
    this.#ports = [0, 3, 6].map((offset) => firstPort + offset);
    this.#claim = claim;
  }

  static async onFreePorts(folder: string): Promise<Trio> {
    return new Trio(folder, await freePorts(9), null);
  }

  /** Takes the ports that recorded cluster maps name. Waits while another test has them. */
  static async onRecordedPorts(folder: string): Promise<Trio> {
    const claim = await eventually("the recorded ports are free", limits.jobMs, async () => {
      const server = createServer().listen(claimedPort, "127.0.0.1");
      await once(server, "listening");
      return server;
    });
    return new Trio(folder, claimedPort + 1, claim);
  }

  /** Starts the nodes with these indexes. */
  start(
    checkout: Checkout,
    indexes: readonly number[] = [0, 1, 2],
    moreFlags: readonly string[] = [],
  ): readonly RunningNode[] {
    const founders = this.#ports.map((port, at) => `n${at + 1}=127.0.0.1:${port + 1}`);
    return indexes.map((at) => {
      const id = `n${at + 1}`;
      const flags = [`--node-id=${id}`, `--initial-cluster=${founders.join()}`, ...moreFlags];
      return (this.nodes[at] = checkout.start(join(this.#folder, id), this.#ports[at], flags));
    });
  }

  /** Starts all nodes, and resolves to their URLs when they are ready. */
  async serve(checkout: Checkout): Promise<readonly string[]> {
    await Promise.all(this.start(checkout).map((node) => node.ready()));
    return this.nodes.map(({ url }) => url);
  }

  async kill(): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.kill()));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.kill();
    await this.#claim?.[Symbol.asyncDispose]();
  }
}

/** Lets three nodes of a release store data, and kills one after the other while it arrives. */
export async function recordKilled(checkout: Checkout, folder: string): Promise<RecordedCluster> {
  await using trio = await Trio.onRecordedPorts(folder);
  const [url = ""] = await trio.serve(checkout);
  const surface: Surface = new Map();
  addRoutes(surface, (await writerTo(url, {})("GET /openapi.json")) as unknown as OpenApi);
  const has = (route: string): boolean => surface.has(`${route} request`);
  const access = has("GET /v1/users") ? await users(writerTo(url, {})) : null;
  const administrator = access?.administrator ?? {};
  const write = writerTo(url, administrator);
  const level = Number((await write("GET /v1/cluster"))["feature_level"] ?? 1);
  const stored = contents.filter((it) => has(it.route) && (it.level ?? 1) <= level && !it.needs);
  const lists: (readonly Probe[])[] = [];
  for (const [at, { store }] of stored.entries()) {
    if (at === Math.floor(stored.length / 2)) {
      await trio.nodes[2]?.kill();
    }
    lists.push(await store(write));
  }
  await trio.nodes[1]?.kill();
  const put = (key: string) => send(url, [`PUT /v1/kv/${key}?timeout=300ms`, "?", administrator]);
  const statuses = (await Promise.all(doubtfulKeys.map(put))).map(({ status }) => status);
  assert.ok(statuses.includes(504), "n1 led no shard, so its log equals that of n2: try again");
  await trio.kill();
  const files = await readFiles(folder);
  await trio.serve(checkout);
  const probes = [];
  for (const list of [...lists, access?.probes ?? []]) {
    probes.push(...(await answer(url, list, administrator)));
  }
  return { files, probes, administrator };
}
