import { ServiceError } from "../../../server/base/api/errors.ts";
import { nodeItself } from "../../../server/base/api/principal.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import { requeue } from "../../../server/data/queues/requeue.ts";
import { stateKeysOf } from "../../../server/data/terraform/state-keys.ts";
import { StateLock } from "../../../server/data/terraform/state-lock.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import type { IdempotencyKey } from "../../../storage/commands/commands.ts";
import type { Prng } from "../../support/prng.ts";
import { make } from "../../support/shard-harness.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { bytes } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

type Run = (node: ClusterNode, call: Call) => Promise<unknown>;

/** A request with a key, and a write that another client makes before it and again after it. */
interface Round {
  readonly write: Run;
  readonly request: (node: ClusterNode, call: Call, once: IdempotencyKey) => Promise<unknown>;
  /** Reads the state that a repetition must keep. */
  readonly read: Run;
}

const ttlMs = 600_000;
const consistency = { type: "linearizable" } as const;

const revisionOf =
  (key: Uint8Array): Run =>
  async ({ keyspace }, call) =>
    (await keyspace.query({ type: "get", key }, consistency, call)).value.record?.modRevision;

async function attemptsOf({ keyspace }: ClusterNode, call: Call, once: IdempotencyKey) {
  return (await keyspace.keyed(once, call))?.attempts ?? null;
}

function onLock(name: string, request: (lock: Uint8Array) => Round["request"]): Round {
  const lock = bytes(name);
  return {
    write: ({ keyspace }, call) => keyspace.acquireLock(wanted(lock), call),
    request: request(lock),
    read: async ({ keyspace }, call) =>
      (await keyspace.query({ type: "lock", lock }, consistency, call)).value.lock.holder?.token,
  };
}

function wanted(lock: Uint8Array) {
  return { lock, owner: "a", value: bytes(""), ttlMs, token: null, waitMs: null, stays: false };
}

const rounds: Readonly<Record<string, (name: string) => Round>> = {
  "the end of a TTL group": (name) => {
    const group = bytes(name);
    return {
      write: async ({ keyspace }, call) => {
        await keyspace.execute({ type: "group_keep", group, ttlMs }, call);
        await keyspace.execute(make.put(name, "v", { ttlMs: { group } }), call);
      },
      request: async (node, call, once) => {
        const key = await attemptsOf(node, call, once);
        return (await node.keyspace.execute({ type: "group_end", group }, call, key)).value.result;
      },
      read: revisionOf(group),
    };
  },
  "a requeue": (name) => {
    const from = bytes(`${name}/failed/`);
    const page = { from, to: bytes(`${name}/mail/`), start: from, limit: 5 };
    return {
      write: ({ keyspace }, call) =>
        Promise.all(
          [1, 2].map((at) => keyspace.execute(make.put(`${name}/failed/${at}`, ""), call)),
        ),
      request: async ({ keyspace }, call, once) => {
        const { moved } = await requeue(keyspace, page, call, once);
        return moved;
      },
      read: revisionOf(bytes(`${name}/failed/2`)),
    };
  },
  "an acquire": (name) =>
    onLock(name, (lock) => async (node, call, once) => {
      const idempotency = await attemptsOf(node, call, once);
      await node.keyspace.acquireLock({ ...wanted(lock), idempotency }, call).catch(unlessLost);
    }),
  "a release": (name) =>
    onLock(name, (lock) => async (node, call, once) => {
      const command = { type: "lock_release", lock, owner: "a", token: null } as const;
      await node.keyspace.execute(command, call, await attemptsOf(node, call, once));
    }),
  "the unlock of a state": (name) => {
    const keys = stateKeysOf(name);
    return {
      write: ({ keyspace }, call) =>
        new StateLock(keyspace, keys, call).acquire(bytes('{"ID":"a"}')),
      request: async ({ keyspace }, call, once) => {
        const keyed = await keyspace.keyed(once, call);
        await new StateLock(keyspace, keys, call, keyed).release(bytes(""));
      },
      read: revisionOf(keys.lock),
    };
  },
  "the deletion of a role": (name) => ({
    write: async ({ access }) => {
      const { type } = await access.change(nodeItself, { type: "put_role", name, grants: [] });
      refuseUnless(type === "changed");
    },
    request: async ({ access, meta }, _call, once) => {
      const keyed = meta.keyedChange(bytes(name), once) ?? undefined;
      const outcome = await access.change(nodeItself, { type: "delete_role", name }, keyed);
      refuseUnless(outcome.type === "changed");
      return outcome;
    },
    read: async ({ access }) => {
      await access.confirm();
      return access.state.roles.has(name);
    },
  }),
};

function unlessLost(error: unknown): void {
  if (!(error instanceof ServiceError && error.code === "lock_lost")) {
    throw error;
  }
}

function refuseUnless(isPossible: boolean): void {
  if (!isPossible) {
    throw new ServiceError("forbidden", "this round cannot go on");
  }
}

/** Repeats the requests that need `keyed_routes`, after a later write of another client. */
export function repeats(stage: Stage, random: Prng): Part {
  const { generation } = stage;
  const loops = new Loops(stage, random);
  const again: (() => Promise<void>)[] = [];
  let count = 0;
  /** Resolves to the JSON of the answer, or to null without one. */
  const send = async (run: Run): Promise<string | null> => {
    const ending = await stage.request("bulk", true, run, generation);
    return ending.type === "done" && !generation.isOver ? JSON.stringify([ending.value]) : null;
  };
  const play = async (): Promise<void> => {
    const [kind, roundOf] = random.pick(Object.entries(rounds));
    const key = `repeat${generation.suffix}-${++count}`;
    const { write, request, read } = roundOf(key);
    let user: string | null | undefined;
    const keyed: Run = async (node, call) => {
      user = user === undefined ? call.principal.user : user;
      refuseUnless(user === call.principal.user);
      return request(node, call, { key, fingerprint: "f", client: "c1" });
    };
    const first = (await send(write)) && ((await send(keyed)) ?? (await send(keyed)));
    const before = first && (await send(write)) && (await send(read));
    if (before !== null) {
      again.push(async () => {
        const answer = (await send(keyed)) ?? first;
        const after = (await send(read)) ?? before;
        check(after === before, "a repetition changes nothing", () => `${kind} of ${key}`);
        check(answer === first, "a retry gets the first answer", () => `${kind}: ${answer}`);
        stage.count("checked", "repetitions", 1);
      });
    }
  };
  const repeatSome = (some: number) => Promise.all(random.sample(again, some).map((run) => run()));
  return {
    isRenewed: true,
    work() {
      loops.repeat(100, play);
      loops.repeat(100, () => repeatSome(1));
    },
    stop: () => loops.stop().then(() => repeatSome(6)),
  };
}
