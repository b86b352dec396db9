import { isActive, isRingChange } from "../../../cluster/sharding/reconfiguration.ts";
import { hasKeys } from "../../../cluster/sharding/shard-changes.ts";
import { metaShard, NodeId } from "../../../cluster/types.ts";
import type { ClusterOperations } from "../../../server/base/api/operations.ts";
import { MembershipRefusal } from "../../../server/node/membership/refusal.ts";
import type { Prng } from "../../support/prng.ts";
import type { Feature } from "../engine/coverage.ts";
import type { Part, PartMaker } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { JobFaults } from "../node/job-faults.ts";
import type { Machine } from "../node/machine.ts";
import { Loops } from "./loops.ts";

const shardsMax = 4;
/** Time after which the cluster moves replicas to a new node. */
const balanceMs = 3000;

/** Returns an operator who acts again and again, and sometimes cancels a job. */
function operator(
  feature: Feature,
  act: (
    stage: Stage,
    random: Prng,
  ) => ((requests: ClusterOperations, deadlineMs: number) => Promise<unknown>) | null,
): PartMaker {
  return (stage) => {
    const random = stage.random.fork();
    const loops = new Loops(stage, random);
    const turn = async (): Promise<void> => {
      const active = stage.informed?.meta.reconfigurations.filter(isActive) ?? [];
      const id = active.length > 0 && random.chance(0.08) ? random.pick(active).id : null;
      const request =
        id === null
          ? act(stage, random)
          : (all: ClusterOperations, atMs: number) => all.cancel(id, atMs);
      if (request !== null && !stage.parts.some((part) => part.holdsClients?.())) {
        const ending = await stage.operate(
          id === null ? feature : null,
          ({ reconfigurations }, call) =>
            request(reconfigurations.requests, call.context().deadlineMs),
        );
        stage.count("operator", id === null ? feature : "cancel", Number(ending.type === "done"));
        stage.note(
          `operator: ${id === null ? feature : `cancel ${id}`}: ${ending.type} ${ending.detail}`,
        );
      }
    };
    return {
      disturb: () => loops.repeat(() => random.next() * random.pick([60, 400]), turn),
      stop: loops.stop,
    };
  };
}

/** Adds and removes shards. Each job takes several moves, and each shard makes a seed slower. */
export const shards = (jobsMax: number): PartMaker =>
  operator("shards", (stage, random) => {
    const reconfigurations = stage.informed?.meta.reconfigurations.filter(isRingChange) ?? [];
    const present = stage.map?.shards.filter(hasKeys) ?? [];
    if (
      present.length === 0 ||
      reconfigurations.filter(isActive).length >= 2 ||
      reconfigurations.length >= jobsMax
    ) {
      return null;
    }
    const change =
      random.between(1, shardsMax - 1) >= present.length
        ? ({
            type: "add",
            count: random.pick([1, 1, 1, 2]),
            request: `r${stage.time.now}`,
          } as const)
        : ({ type: "remove", shard: random.pick(present).id } as const);
    return (requests, atMs) => requests.reshape(change, atMs);
  });

/** Changes the replication factor. */
export const factor = operator("factor", ({ machines, counts }, random) => {
  const change = { type: "resize", factor: random.between(1, votersOf(machines).length) } as const;
  const isDue = random.chance(0.3) && (counts["operator: factor"] ?? 0) < 3;
  return isDue ? (requests, atMs) => requests.reshape(change, atMs) : null;
});

/** Drains nodes, and lets them return. Also repeats old steps of jobs. */
export function drains(stage: Stage): Part {
  const { time, machines, asking } = stage;
  const faults = new JobFaults({ time, machines, asking, random: stage.random.fork() });
  const part = operator("drains", (_, random) => {
    const machine = random.pick(machines);
    const kind = random.chance(0.5)
      ? random.pick(["leave", "leave", "undrain", "lateStep"] as const)
      : null;
    if (kind === "undrain" || kind === "lateStep") {
      faults.inject(kind, machine);
    }
    return kind === "leave" ? (requests, atMs) => requests.vacate(machine.id, false, atMs) : null;
  })(stage);
  return { ...part, heal: () => void (part.stop?.(), faults.heal()) };
}

/** Lets a further node join at some time, as a voter or as a reader. */
export const joins =
  (role: "voter" | "reader"): PartMaker =>
  (stage) => {
    const { time, machines, scenario, note } = stage;
    const random = stage.random.fork();
    const id = NodeId(role === "reader" ? "r1" : `n${scenario.nodes + 1}`);
    const join = machines.map((machine) => `${machine.id}:7080`);
    // Some nodes come so early that they get their replicas while the faults last.
    const comesFirst = role === "voter" && random.chance(0.6);
    const start = (): void => {
      note(`${id} joins`);
      void stage.addMachine(id, { join, role }).start();
    };
    return {
      prepare: async () => {
        if (comesFirst) {
          start();
          await time.pause(balanceMs - (random.next() * scenario.faultMs) / 2);
        }
      },
      disturb: () => {
        const delayMs = random.next() * random.pick([0.05, 0.6]) * scenario.faultMs;
        time.after(delayMs, () => comesFirst || start());
      },
      onFatal: (machine, error) => {
        // A revived map may have forgotten the node.
        const mayRefuse = stage.logs.revivedMs.has(metaShard);
        if (
          machine.id !== id ||
          !machines.includes(machine) ||
          !(error instanceof MembershipRefusal) ||
          !mayRefuse
        ) {
          return false;
        }
        startEmptyLater(stage, machine);
        return true;
      },
    };
  };

function startEmptyLater({ time, outcasts }: Stage, machine: Machine): void {
  // Lost nodes that still run would admit it to their side.
  const start = (): void =>
    void ([...outcasts].some(({ isUp }) => isUp) ? time.after(100, start) : machine.start());
  time.after(0, () => {
    machine.end("killed");
    machine.disk.wipe();
    time.after(300, start);
  });
}

/** Returns the machines that are no readers. */
export function votersOf(machines: readonly Machine[]): readonly Machine[] {
  return machines.filter(({ id }) => !id.startsWith("r"));
}
