import type { Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import { metaShard } from "../../../cluster/types.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { encodeMetaCommand } from "../../../storage/commands/meta-commands.ts";
import type { Prng } from "../../support/prng.ts";
import type { Asking } from "./asking.ts";
import type { Machine } from "./machine.ts";
import type { VirtualTime } from "./virtual-time.ts";

export interface JobFaultsOptions {
  readonly time: VirtualTime;
  readonly random: Prng;
  readonly machines: readonly Machine[];
  readonly asking: Asking;
}

/** Kinds of disturbances by operators who change the cluster. */
export type JobFault = "leave" | "undrain" | "cancelJob" | "lateStep";

export function isJobFault(kind: string): kind is JobFault {
  return ["leave", "undrain", "cancelJob", "lateStep"].includes(kind);
}

/** Acts like operators who drain nodes and change their minds. Also repeats old steps of jobs. */
export class JobFaults {
  readonly #options: JobFaultsOptions;
  /** Jobs as they were at some earlier time, with the epoch of the cluster map. */
  readonly #seen: { readonly job: Reconfiguration; readonly epoch: number }[] = [];

  constructor(options: JobFaultsOptions) {
    this.#options = options;
  }

  inject(kind: JobFault, machine: Machine): void {
    const { random } = this.#options;
    const meta = machine.process?.node.meta;
    this.#seen.push(
      ...(meta?.reconfigurations ?? []).map((job) => ({ job, epoch: meta?.map?.epoch ?? 0 })),
    );
    switch (kind) {
      case "leave":
        return void this.#ask((node, at) =>
          node.reconfigurations.requests.vacate(machine.id, false, at),
        );
      case "undrain":
        return void this.#ask((node, at) => node.reconfigurations.requests.undrain(machine.id, at));
      case "cancelJob": {
        const id = random.between(1, 4);
        return void this.#ask((node, at) => node.reconfigurations.requests.cancel(id, at));
      }
      case "lateStep":
        return this.#repeatStep();
    }
  }

  /** Proposes a step that a mover may have sent long ago. It must have no effect. */
  #repeatStep(): void {
    const { random } = this.#options;
    if (this.#seen.length === 0) {
      return;
    }
    const { job, epoch } = random.pick(this.#seen);
    const command = encodeMetaCommand({ type: "job", job, change: null, ifEpoch: epoch });
    const { asking, machines } = this.#options;
    void asking.ask(random.pick(machines), true, (node, context) =>
      node.router.executeEncoded(metaShard, command, context),
    );
  }

  /**
   * Makes all nodes active, so that every job can end. Repeats this until the end of the run,
   * because a delayed request to drain a node can still arrive.
   */
  async heal(): Promise<void> {
    const { machines, time } = this.#options;
    for (;;) {
      const away = machines.find(({ id, process }) =>
        process?.node.meta.map?.nodes.some((node) => node.id === id && node.state === "draining"),
      );
      if (away !== undefined) {
        await this.#ask((node, at) => node.reconfigurations.requests.undrain(away.id, at));
      }
      await time.pause(100);
    }
  }

  #ask(run: (node: ClusterNode, deadlineMs: number) => Promise<unknown>): Promise<unknown> {
    const { asking, random, machines } = this.#options;
    return asking.ask(random.pick(machines), true, (node, context) =>
      run(node, context.deadlineMs),
    );
  }
}
