import { hash } from "node:crypto";
import type { ApiRequest, Caller } from "../../../client/connection/caller.ts";
import { Replicator, type Promotion } from "../../../client/cli/standby/replicator.ts";
import { roles } from "../../../client/cli/standby/replicator-states.ts";
import { post } from "../../../client/cli/restore/requests.ts";
import { StandbySource } from "../../../client/cli/standby/source.ts";
import type { Standby } from "../../../client/cli/standby/standby-client.ts";
import { jsonStandby } from "../../../server/base/api/cluster-json.ts";
import { placeOf } from "../../../server/base/api/restores.ts";
import type { RequestContext } from "../../../server/base/api/service.ts";
import { defaultConfig } from "../../../server/base/config/config.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { restoreRoutes } from "../../../server/protocols/http/restore/routes.ts";
import { failover } from "../../../storage/backup/archive/promotion-record.ts";
import { foldPoint } from "../../../storage/backup/continuous/fold-point.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import { contentOf } from "../engine/chronicle.ts";
import { keep, recordsIn } from "../node/memory-archive.ts";
import { text } from "../node/simulated-door.ts";
import type { VirtualTime } from "../node/virtual-time.ts";

/** The commands wait this many times less than they ask for, which keeps runs short. */
const haste = 10;
const config = defaultConfig({});

/** What a command has of the simulated world. */
export interface World {
  readonly time: VirtualTime;
  readonly target: Target;
  readonly keys: readonly BackupKey[];
  /** Brings a request to a node; see `answer`. Rejects like the client. */
  readonly send: (request: ApiRequest) => Promise<unknown>;
  readonly onState?: (standby: Standby) => void;
  readonly isAfterPromotion?: boolean;
}

/** The options of `flotilla promote`. */
export type PromoteOptions = Partial<
  Record<"withoutTarget" | "allowsOlder" | "keepsTokens" | "recoversAdministrator", boolean> & {
    cluster: string;
    discard: string;
    /** The beginning of the names of its runs. */
    role: string;
    /** The number of the closure, in a switchover. */
    closing: number;
  }
>;

/** One run of `flotilla restore --follow` or `flotilla promote`, with the command's own code. */
export class StandbyCommand {
  /** What it has told the operator. */
  readonly notes: string[] = [];
  /** Resolves when it is killed. It then does nothing any more. */
  readonly killed: Promise<null>;
  readonly #world: World;
  readonly #name: string;
  readonly #caller: Caller;
  #onKill: ((value: null) => void) | null = null;

  constructor(world: World, name: string) {
    this.#world = world;
    this.#name = name;
    this.killed = new Promise((resolve) => (this.#onKill = resolve));
    const call = async (request: ApiRequest) => {
      const document = await this.#alive(() => world.send(request));
      return { body: Buffer.from(JSON.stringify(document)) };
    };
    this.#caller = { call, closing: new AbortController().signal } as unknown as Caller;
  }

  kill(): void {
    this.#onKill?.(null);
    this.#onKill = null;
  }

  follow(cluster?: string): Promise<never> {
    return this.#replicator(roles.replicator).follow(this.#source(cluster));
  }

  /** Resolves to the standby as the command names it. */
  async promote(options: PromoteOptions = {}): Promise<Standby> {
    const { allowsOlder = false, recoversAdministrator = false, keepsTokens = true } = options;
    const administrator = recoversAdministrator ? `&administrator_hash=${hash("sha256", "")}` : "";
    const path = `/v1/restores/finish?keep_tokens=${keepsTokens}${administrator}`;
    const promotion: Promotion<unknown> = {
      ...{ allowsOlder, recoversAdministrator },
      source: options.withoutTarget
        ? null
        : () => Promise.resolve(this.#source(options.cluster, options.discard)),
      check: () => post(this.#caller, `${path}&run=check&dry_run=true`, new Uint8Array(0)),
      confirm: () => Promise.resolve(options.closing ?? failover),
      finish: (run, outline) => post(this.#caller, `${path}&run=${run}`, outline),
    };
    return (await this.#replicator(options.role ?? roles.promotion).promote(promotion)).standby;
  }

  #source(cluster?: string, discard?: string): StandbySource {
    const { target, keys } = this.#world;
    return new StandbySource(target, target.name, keys, cluster, discard);
  }

  #replicator(role: string): Replicator {
    const { time, keys, onState = () => {} } = this.#world;
    return new Replicator({
      ...{ caller: this.#caller, name: role + this.#name, skipsSizeCheck: false, onState },
      isAfterPromotion: this.#world.isAfterPromotion ?? false,
      withPoint: async (point, use) => use(keep(await foldPoint(point, keys, recordsIn))),
      sleep: (ms) => this.#alive(() => time.pause(ms / haste)),
      note: (line) => void this.notes.push(line),
    });
  }

  async #alive<T>(work: () => Promise<T>): Promise<T> {
    const unlessKilled = () => (this.#onKill === null ? new Promise<never>(() => {}) : undefined);
    await unlessKilled();
    return work().finally(unlessKilled);
  }
}

type Handler = (request: unknown) => Promise<Record<string, unknown>>;
type Sender = { handler: (request: unknown, reply: unknown) => Promise<void> };
const handlers = new WeakMap<ClusterNode, Map<string, Handler>>();

/** Answers a request of these commands. Those of restores pass through their real routes. */
export async function answer(
  node: ClusterNode,
  request: ApiRequest,
  context: RequestContext,
): Promise<unknown> {
  const { method, path, body, headers = {} } = request;
  const [route = ""] = path.split("?");
  const place = placeOf(node.restorer.mark);
  // The routes read the clock of the machine that runs the simulation.
  const timed = (standby: object) => ({
    ...standby,
    follower_silent_ms: haste * (node.env.wallClock() - (placeOf(node.restorer.mark)?.seenMs ?? 0)),
  });
  if (route === "/v1/cluster") {
    const level = { cluster_id: node.meta.map?.clusterId, feature_level: node.router.featureLevel };
    return { ...level, ...(place && { standby: timed(jsonStandby(place)) }) };
  } else if (route === "/v1/namespaces") {
    return {
      namespaces: (await node.reconfigurations.namespaces.list()).map((it) => it.namespace),
    };
  } else if (method === "DELETE") {
    return {
      deleted: await node.reconfigurations.namespaces.delete(route.split("/").at(-1) ?? ""),
    };
  }
  const sending = { id: "", trace: "", seen: null, serverTiming: () => "", holdAnswer() {} };
  const exchange = { ...sending, context: () => context };
  const parts = { raw: { url: path, headers }, headers, exchange };
  const bytes = body instanceof Uint8Array ? Buffer.from(body) : undefined;
  const document = await routesOf(node).get(`${method} ${route}`)?.({ ...parts, body: bytes });
  return document?.["standby"] ? { standby: timed(document["standby"]) } : document;
}

/** Makes a route that sends its answer by itself return it instead. */
function returning({ handler }: Sender): Handler {
  return async (request) => {
    let sent = "";
    const raw = { writeHead() {}, end: (text: string) => (sent = text) };
    await handler(request, { request, raw, hijack() {} });
    return JSON.parse(Buffer.from(sent, "latin1").toString());
  };
}

function routesOf(node: ClusterNode): Map<string, Handler> {
  const routes = handlers.get(node) ?? new Map<string, Handler>();
  if (routes.size === 0) {
    const add = (method: string) => (path: string, options: Sender, handler?: Handler) =>
      routes.set(`${method} ${path}`, handler ?? returning(options));
    const parsers = { removeAllContentTypeParsers() {}, addContentTypeParser() {} };
    const gate = { confirmAdministrator: async () => {} };
    const service = {
      restores: node.restorer,
      get map() {
        return node.meta.map;
      },
    };
    const kit = { config, gate, service, keyspace: node.keyspace };
    restoreRoutes({ ...parsers, get: add("GET"), post: add("POST") } as never, kit as never);
    handlers.set(node, routes);
  }
  return routes;
}

/** Returns how a promoted cluster differs from a state. Keys that can expire may be absent. */
export function oddities(state: readonly BackupRecord[], found: readonly BackupRecord[]): string[] {
  const expected = itemsIn(state);
  const present = itemsIn(found);
  return [
    ...[...present.keys()].filter((item) => !expected.has(item)).map((item) => `has ${item}`),
    ...[...expected].flatMap(([item, isMortal]) =>
      isMortal || present.has(item) ? [] : `lacks ${item}`,
    ),
  ];
}

/** Returns the keys with their content, and whether they may expire. */
function itemsIn(records: readonly BackupRecord[]): Map<string, boolean> {
  const items = new Map<string, boolean>();
  let namespace = "";
  for (const it of records) {
    if (it.type === "namespace") {
      items.set(`namespace ${(namespace = it.name)}`, false);
    } else if (it.type === "namespace_key") {
      items.set(
        `${namespace} ${text(it.key)}=${text(it.value)}@${it.modRevision}`,
        it.lease !== 0n,
      );
    } else if (it.type === "key" && !text(it.key).startsWith("alive")) {
      // The end of a delay makes a new version.
      const version = it.version + Math.sign(it.job?.delayMs ?? 0);
      const content = `${text(it.key)}=${contentOf(it)} v${version}`;
      // A key that has lost its group has a time to live of its own.
      items.set(`${content} ${it.ttlMs !== null || !!it.group}`, it.ttlMs !== null || !!it.group);
    } else if (it.type === "group") {
      items.set(`group ${text(it.name)}`, true);
    } else if (it.type === "user") {
      const { name, logins, limit } = it.user;
      items.set(`user ${name} ${JSON.stringify([logins, limit])}`, false);
    }
  }
  return items;
}
