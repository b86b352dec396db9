import { metaShard, type ShardId } from "../../../cluster/types.ts";
import {
  checkEtcdHistory,
  type EtcdInput,
  type EtcdOperation,
} from "../../checkers/etcd-history.ts";
import { Chronicle } from "../../checkers/etcd-model.ts";
import { checkEtcdWatch } from "../../checkers/etcd-watches.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { KeyValue } from "../../../storage/namespace/requests.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { Clients } from "../namespaces/clients.ts";
import { readAll, Requests } from "../namespaces/requests.ts";
import type { Shared } from "../namespaces/shared.ts";
import { Watcher } from "../namespaces/watcher.ts";
import type { Place } from "../node/oracle.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

const sweepMs = 1500;

/** Returns the request that gives a key its name as its value. */
export function putOf(key: string) {
  return {
    type: "put",
    key: bytes(key),
    value: bytes(key),
    lease: 0n,
    wantPrevious: false,
  } as const;
}

/** The requests and watches of etcd clients, in one namespace. */
export class NamespaceWork implements Part {
  readonly isRenewed = true;
  readonly #stage: Stage;
  readonly #generation: Stage["generation"];
  readonly #shared: Shared;
  readonly #requests: Requests;
  readonly #clients: Clients;
  readonly #watchers: readonly Watcher[];
  readonly #loops: Loops;
  #isOpen = false;

  constructor(stage: Stage) {
    const { time, count, note, fail, generation } = stage;
    const shared = {
      ...{ time, count, note, fail, name: `simulated${generation.suffix}` },
      ...{ random: stage.random.fork(), asking: stage.clientsOf("namespaces") },
      ...{ chronicle: new Chronicle(), highest: { answered: 1, compacted: -1 } },
    };
    this.#stage = stage;
    this.#generation = generation;
    this.#shared = shared;
    this.#requests = new Requests(shared);
    this.#clients = new Clients(shared);
    this.#watchers = [null, this.#requests, this.#requests].map((own) => new Watcher(shared, own));
    this.#loops = new Loops(stage, shared.random);
  }

  /** Whether the history has ended. The model knows no jumps of the revision. */
  get #isOver(): boolean {
    return this.#generation.isOver || this.#shared.hasJumped === true;
  }

  /** Half of the namespaces are created under faults. */
  async prepare(): Promise<unknown> {
    return this.#shared.random.chance(0.5) && this.#open();
  }

  work(): void {
    const { random } = this.#shared;
    const loops = this.#loops;
    const first = [...this.#requests.first()];
    const pauseMs = () => (this.#isOpen ? random.next() * random.pick([1, 8, 200]) : 50);
    loops.repeat(pauseMs, async () => {
      if (await this.#open()) {
        const input = first.pop() ?? this.#requests.next();
        loops.once(0, () => this.#clients.send(input));
        if (random.chance(0.6)) {
          random.pick(this.#watchers).act(false);
        }
      }
    });
    // Renewals must often meet a change of the leader, and some leases must still end.
    loops.repeat(random.pick([60, 200, 600]), () => {
      loops.once(0, () => this.#isOpen && this.#clients.send(this.#requests.renewal()));
    });
  }

  async #open(): Promise<boolean> {
    const { name } = this.#shared;
    if (!this.#isOpen) {
      const { type } = await this.#stage.request("namespaces", true, ({ reconfigurations }, call) =>
        reconfigurations.namespaces.put(name, { historyMs: 0 }, call.context().deadlineMs),
      );
      this.#isOpen = type === "done";
    }
    return this.#isOpen && !this.#isOver;
  }

  stop(): Promise<void> {
    if (this.#isOver) {
      this.close();
    }
    return this.#loops.stop();
  }

  close(): void {
    this.#watchers.forEach((watcher) => watcher.close());
  }

  async check(): Promise<void> {
    const { chronicle, random, time } = this.#shared;
    if (this.#isOpen && !this.#isOver) {
      await this.#outwaitLeases();
      if (random.chance(0.25)) {
        // A watch begins at the compacted revision, when the versions before it have been removed.
        const { revision } = chronicle;
        await this.#insist({ type: "compact", revision });
        await time.pause(sweepMs);
        this.#watchers.at(-1)?.watchAllFrom(revision);
      }
      await this.#catchUp();
    }
    const answers = checkEtcdHistory(chronicle, within(chronicle, this.#clients.operations));
    check(answers.length === 0, "linearizable", () => answers.join());
    for (const { watch, received } of this.#watchers.flatMap(({ records }) => records)) {
      const end = received.findIndex(({ message }) => message.revision > chronicle.revision);
      const known = this.#isOver && end >= 0 ? received.slice(0, end) : received;
      const violations = checkEtcdWatch(chronicle, { watch, received: known });
      check(violations.length === 0, "watches", () => violations.join());
    }
  }

  checkLastBackup(records: readonly BackupRecord[]): void {
    const { chronicle, name } = this.#shared;
    // Leases go on expiring.
    const lasting = (keys: readonly KeyValue[] = []): string =>
      keys
        .flatMap((it) => (it.lease === 0n ? `${text(it.key).slice(0, 9)}@${it.modRevision}` : []))
        .join();
    const [found, wanted] = [
      namespacesIn(records).get(name),
      chronicle.keysAt(chronicle.revision),
    ].map(lasting);
    check(this.#isOver || found === wanted, "backups", () => `${name} has ${found}, not ${wanted}`);
  }

  /** Nobody renews a lease any more, so all must end. The history shows whether one ends early. */
  #outwaitLeases(): Promise<void> {
    return this.#stage.until("leases end", async () => {
      const { leases } = await this.#stage.insist("liveness", async ({ namespaces }, call) =>
        (await namespaces.open(this.#shared.name, call)).status(true, call),
      );
      return leases === 0 ? null : `${leases} are left`;
    });
  }

  /** Reads all keys, and waits until every watcher has progress up to that revision. */
  async #catchUp(): Promise<void> {
    const { highest, chronicle } = this.#shared;
    await this.#insist(putOf("z"));
    await this.#insist(readAll);
    await this.#stage.until("watchers catch up", async () => {
      const needed = Math.max(highest.answered, ...this.#watchers.map((it) => it.seen));
      const late = this.#watchers.filter(({ progress }) => progress < highest.answered);
      if (late.length === 0 && chronicle.revision >= needed) {
        return null;
      }
      // As in etcd, a watch of a future revision holds back the progress of its stream. A watch
      // that resumes after the last revision is one, too.
      if (late.some(({ lastStart }) => lastStart > highest.answered)) {
        await this.#insist(putOf("z"));
      }
      for (const watcher of this.#watchers) {
        watcher.slowMs = 0;
        watcher.act(true);
      }
      return `${late.length} lack ${needed}`;
    });
  }

  #insist(input: EtcdInput): Promise<void> {
    const send = async () => ((await this.#clients.send(input)) ? null : `no ${input.type}`);
    return this.#stage.until("liveness", send);
  }
}

/** A recovery cuts off the watcher of the chronicle. The answers after that point are dropped. */
function within(chronicle: Chronicle, all: readonly EtcdOperation[]): readonly EtcdOperation[] {
  const isBeyond = ({ output }: EtcdOperation): boolean =>
    typeof output === "object" && (output?.revision ?? 0) > chronicle.revision;
  const endMs = Math.min(...all.filter(isBeyond).map(({ call }) => call));
  return all.map((it) => ((it.return ?? 0) < endMs ? it : { ...it, return: null, output: null }));
}

/** Returns the keys of each namespace of a backup. */
export function namespacesIn(records: readonly BackupRecord[]): ReadonlyMap<string, KeyValue[]> {
  const found = new Map<string, KeyValue[]>();
  let keys: KeyValue[] = [];
  for (const record of records) {
    if (record.type === "namespace") {
      found.set(record.name, (keys = []));
    } else if (record.type === "namespace_key") {
      keys.push(record);
    }
  }
  return found;
}

/** A namespace whose creation was acknowledged. Each place is an entry that covers the change. */
interface Tenant {
  readonly name: string;
  readonly created: Place | undefined;
  readonly keys: Map<string, Place | undefined>;
  /** `unknown` after a deletion without an answer. */
  deleted: Place | "unknown" | undefined;
}

/** Creates namespaces, writes to them, and deletes some. Only lost entries may undo any of this. */
export function tenants(stage: Stage): Part {
  const { generation } = stage;
  const random = stage.random.fork();
  const loops = new Loops(stage, random);
  const all: Tenant[] = [];
  const placeIn = (shard: ShardId): Place | undefined => {
    stage.look();
    // Nobody follows the logs of lost nodes that go on behind a partition.
    return [...stage.outcasts].some(({ isUp }) => isUp) ? undefined : stage.logs.lastOf(shard);
  };
  const act = async (): Promise<void> => {
    const live = all.filter(({ deleted }) => deleted === undefined);
    const tenant =
      live.length === 0 || (live.length < 2 && random.chance(0.2)) ? null : random.pick(live);
    if (tenant === null) {
      const name = `tenant${all.length}${generation.suffix}`;
      const { type } = await stage.request("namespaces", true, ({ reconfigurations }, call) =>
        reconfigurations.namespaces.put(name, {}, call.context().deadlineMs),
      );
      if (type === "done") {
        all.push({ name, created: placeIn(metaShard), keys: new Map(), deleted: undefined });
      }
    } else if (random.chance(0.2) && all.length < 3) {
      const { type } = await stage.request("namespaces", true, ({ reconfigurations }, call) =>
        reconfigurations.namespaces.delete(tenant.name, call.context().deadlineMs),
      );
      tenant.deleted = (type === "done" ? placeIn(metaShard) : undefined) ?? "unknown";
    } else {
      const key = `k${tenant.keys.size}`;
      const ending = await stage.request("namespaces", true, async ({ namespaces }, call) => {
        const namespace = await namespaces.open(tenant.name, call);
        await namespace.run(putOf(key), call);
        // All nodes may die before the answer arrives, and nobody would see this entry then.
        return placeIn(namespace.shard);
      });
      if (ending.type === "done") {
        tenant.keys.set(key, ending.value);
      }
    }
  };
  return {
    isRenewed: true,
    work: () => loops.repeat(80, act),
    stop: loops.stop,
    check: () => (generation.isOver ? undefined : writeToEveryNamespace(stage)),
    checkLastBackup: (records) =>
      all.forEach((it) =>
        checkTenant(it, namespacesIn(records).get(it.name), stage.announcedLosses),
      ),
  };
}

async function writeToEveryNamespace(stage: Stage): Promise<void> {
  const names = stage.map?.shards.flatMap(({ namespace }) => namespace?.name ?? []) ?? [];
  // The namespace of the present `NamespaceWork` has a history, which must explain every change.
  for (const name of names.filter((it) => it !== `simulated${stage.generation.suffix}`)) {
    await stage.insist("liveness", async ({ namespaces }, call) =>
      (await namespaces.open(name, call)).run(putOf("alive"), call),
    );
  }
}

function checkTenant(
  { name, created, deleted, keys }: Tenant,
  found: KeyValue[] | undefined,
  announcedLosses: ReadonlySet<string>,
): void {
  const promise = "namespaces stay";
  const isGone = typeof deleted === "object" && deleted.lostMs === null;
  check(!isGone || found === undefined, promise, () => `${name} is back`);
  if (deleted === undefined && created?.lostMs === null) {
    const has = (key: string): boolean => found?.some((it) => text(it.key) === key) === true;
    const lost = [...keys].find(([key, place]) => place?.lostMs === null && !has(key));
    // A recovery deletes an empty namespace that a restore may have filled, if its plan says so.
    const announcement = new RegExp(`namespace ${name}\\b.* it is deleted`);
    const exists = found !== undefined || [...announcedLosses].some((it) => announcement.test(it));
    check(exists && lost === undefined, promise, () => `${name} lacks ${lost?.[0]}`);
  }
}
