import { metaShard, type NodeId } from "../../../../cluster/types.ts";
import type { NodeCore } from "../../../routing/node-core.ts";

/** Time for which an appointment lasts. The leader renews it at least every second. */
const appointmentMs = 3000;

/**
 * A leader of the meta shard without `--backup-continuous` lets a node with the setting hold the
 * chain: its deputy. This class has both sides of that appointment.
 */
export class Deputy {
  readonly #core: NodeCore;
  /** The node that this one has appointed, and the time of its choice or of its last answer. */
  #chosen: { readonly id: NodeId; readonly heardMs: number } | null = null;
  /** The node that has appointed this one. */
  #appointment: { readonly by: NodeId; readonly atMs: number } | null = null;

  constructor(core: NodeCore) {
    this.#core = core;
  }

  /** Whether the present leader has recently appointed this node. */
  get isAppointed(): boolean {
    const appointment = this.#appointment;
    const { env, leaderOf } = this.#core;
    return (
      appointment?.by === leaderOf(metaShard) && env.clock() - appointment.atMs < appointmentMs
    );
  }

  accept(by: NodeId): void {
    this.#appointment = { by, atMs: this.#core.env.clock() };
  }

  /** Returns the node to appoint now. It changes only after the last appointment has expired. */
  choose(): NodeId | null {
    const { env, meta, replicas } = this.#core;
    const chosen = this.#chosen;
    if (chosen !== null && env.clock() - chosen.heardMs < appointmentMs) {
      return chosen.id;
    }
    const up = (meta.map?.archivers ?? [])
      .map(({ id }) => id)
      .filter((id) => id !== env.nodeId && replicas.multiRaft.peers.isReachable(id));
    const id = up.find((each) => each > (chosen?.id ?? "")) ?? up[0];
    this.#chosen = id === undefined ? null : { id, heardMs: env.clock() };
    return id ?? null;
  }

  /** Notes an answer to an appointment. A node that has given up the setting is not kept. */
  heard(id: NodeId): void {
    const { env, meta } = this.#core;
    if (this.#chosen?.id === id && meta.map?.archivers?.some((each) => each.id === id)) {
      this.#chosen = { id, heardMs: env.clock() };
    }
  }
}
