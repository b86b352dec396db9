import type { Prng } from "../../support/prng.ts";
import type { Machine } from "../node/machine.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";

/** The dependencies of `Harms`. */
export interface HarmsOptions {
  readonly cluster: ScriptedCluster;
  readonly random: Prng;
  /** Counts a fault for the summary, which has one line for each group. */
  readonly count: (group: string, kind: string) => void;
  readonly note: (what: string) => void;
  readonly onStarted: (machine: Machine) => void;
}

/** The harms of one node. Frequent ones are listed twice. */
export const harms = ["killed", "killed", "paused", "paused", "cut off"] as const;

/** Harms nodes, links and disks. Each harm ends after some time. */
export class Harms {
  readonly #options: HarmsOptions;
  /** Functions that end the present harms. */
  readonly #cures = new Set<() => void>();

  constructor(options: HarmsOptions) {
    this.#options = options;
  }

  heal(): void {
    this.#cures.forEach((cure) => cure());
    this.#options.cluster.network.heal();
  }

  harm(machine: Machine, harm: (typeof harms)[number]): void {
    const { cluster, random, onStarted } = this.#options;
    if (harm === "cut off") {
      this.#cut([machine], cluster.machines);
    } else if (harm === "paused") {
      machine.pause();
      this.#cureLater(() => machine.resume(random.pick(["timer", "io"])));
    } else if (machine.isUp) {
      machine.end(random.pick(["killed", "power"]));
      this.#cureLater(() => {
        void machine.start();
        onStarted(machine);
      });
    }
  }

  /** Cuts one link, or divides the cluster. */
  part(): void {
    const { cluster, random, count } = this.#options;
    const machines = random.sample(cluster.machines, random.pick([2, cluster.machines.length]));
    const side = machines.splice(0, Math.floor(machines.length / 2));
    count("other faults", "partition");
    this.#cut(side, machines);
  }

  #cut(side: readonly Machine[], rest: readonly Machine[]): void {
    const { cluster, note } = this.#options;
    const links = side.flatMap((one) =>
      rest.filter((other) => other !== one).map((other) => [one.id, other.id] as const),
    );
    note(`cut: ${links.join(" ")}`);
    for (const [one, other] of links) {
      cluster.network.cut(one, other);
      cluster.network.cut(other, one);
    }
    this.#cureLater(() => links.forEach((link) => cluster.network.mend(...link)));
  }

  fillDisks(): void {
    const { cluster, random, count, note } = this.#options;
    count("other faults", "full disks");
    for (const machine of random.sample(cluster.machines, random.between(1, 3))) {
      machine.space = random.pick(["low", "full"]);
      note(`${machine.id} has a ${machine.space} disk`);
      this.#cureLater(() => (machine.space = "ok"));
    }
  }

  #cureLater(run: () => void): void {
    const { cluster, random } = this.#options;
    const cure = (): void => void (this.#cures.delete(cure) && run());
    this.#cures.add(cure);
    cluster.time.after(20 + random.next() * random.pick([200, 1000, 2000]), cure);
  }
}
