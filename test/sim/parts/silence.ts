import { ServiceError } from "../../../server/base/api/errors.ts";
import { nodeItself } from "../../../server/base/api/principal.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { ChangeEvent } from "../../../storage/commands/commands.ts";
import { Prng } from "../../support/prng.ts";
import { make } from "../../support/shard-harness.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { withCall } from "../node/calls.ts";
import type { Machine, Process } from "../node/machine.ts";
import { text } from "../node/simulated-door.ts";
import { passIfTemporary } from "../node/watcher.ts";
import { check } from "../violation.ts";
import { singleItems } from "../../support/watch-items.ts";

/** The "about six seconds" of docs/watch.md. Election timeouts above one second do not occur. */
const silenceMsMax = 7500;
const outageMs = silenceMsMax + 2500;

/**
 * Clients that stay with their node for as long as their watch reports nothing. One watches during
 * the faults, which are mostly too short. So in the end, each node has one while links stay broken.
 */
export function silence(stage: Stage): Part {
  const { machines, outcasts, scenario, time } = stage;
  const random = new Prng(scenario.seed ^ 0x511e);
  const watches = new Set<PatientWatch>();
  let isOn = false;
  const open = (machine: Machine): void => {
    if (machine.process?.node.router.hasTable === true) {
      watches.add(new PatientWatch(stage, machine, machine.process));
    }
  };
  const close = (): void => watches.forEach((watch) => watch.close());
  return {
    close,
    work: () => void (isOn = true),
    // A recovery takes changes back.
    onRevival: close,
    onChanges: ({ events }) => watches.forEach((watch) => watch.expect(events)),
    look: () => {
      // Lost nodes that still run are a second cluster, whose changes nobody owes to the first.
      if ([...outcasts].some(({ isUp }) => isUp)) {
        return close();
      }
      watches.forEach((watch) => watch.look() || watches.delete(watch));
      if (isOn && watches.size === 0 && machines.length > 0) {
        open(random.pick(machines));
      }
    },
    last: async () => {
      isOn = false;
      machines.forEach(open);
      await time.pause(random.next() * 3000);
      breakLinks(stage, random);
      for (let at = 0; at < 8; at++) {
        const put = make.put(`silence${at}`, "v");
        void stage.operate(null, (node, call) => node.keyspace.execute(put, call));
        await time.pause(250);
      }
      await time.pause(outageMs - 8 * 250);
    },
  };
}

/** Breaks most links of one node: all in the same direction, or in both. */
function breakLinks({ machines, network, note }: Stage, random: Prng): void {
  const { id } = random.pick(machines);
  const way = random.pick(["from", "to", "from and to"]);
  for (const other of machines.filter((it) => it.id !== id && random.chance(0.8))) {
    note(`the link with ${other.id} breaks ${way} ${id}`);
    if (way !== "to") {
      network.cut(id, other.id);
    }
    if (way !== "from") {
      network.cut(other.id, id);
    }
  }
}

/** One watch of all keys, with the committed changes that it has not delivered yet. */
class PatientWatch {
  readonly #stage: Stage;
  readonly #machine: Machine;
  readonly #process: Process;
  readonly #abort = new AbortController();
  /** The times of the missing changes by key and revision, the oldest first. */
  readonly #missing = new Map<string, number>();
  #hasBegun = false;
  #isOver = false;
  #pausedMs = 0;

  constructor(stage: Stage, machine: Machine, process: Process) {
    this.#stage = stage;
    this.#machine = machine;
    this.#process = process;
    process.loop.enter("io", () => {
      const context = { requestId: "watch", principal: nodeItself, deadlineMs: Infinity };
      void withCall(process.node, context, this.#abort.signal, (call) => this.#read(call))
        .catch((error: unknown) => {
          stage.count("patient watches", error instanceof ServiceError ? error.code : "error");
          passIfTemporary(error);
        })
        .finally(() => this.close());
    });
  }

  expect(events: readonly ChangeEvent[]): void {
    for (const event of this.#hasBegun ? events : []) {
      this.#missing.set(nameOf(event), this.#stage.time.now);
    }
  }

  /** Checks the oldest missing change. Returns false if the watch has ended. */
  look(): boolean {
    const { machines, time } = this.#stage;
    const { loop } = this.#process;
    if (loop.isDead || !machines.includes(this.#machine)) {
      this.close();
    }
    // A process that hangs cannot send an error.
    this.#pausedMs = loop.isPaused ? time.now : this.#pausedMs;
    const [[name, atMs] = ["", time.now]] = this.#missing;
    const silentMs = time.now - Math.max(atMs, this.#pausedMs);
    check(this.#isOver || silentMs <= silenceMsMax, "no silent watch", () => {
      return `a watch on ${this.#machine.id} lacks ${name} since ${atMs}, and reports nothing`;
    });
    return !this.#isOver;
  }

  close(): void {
    if (!this.#isOver) {
      this.#isOver = true;
      this.#process.loop.enter("io", () => this.#abort.abort());
    }
  }

  async #read(call: Call): Promise<void> {
    const { signal } = this.#abort;
    const request = { selectors: [], after: null, initial: false, wantPrevious: false, signal };
    for await (const item of singleItems(await this.#process.node.keyspace.watch(request, call))) {
      if (item.type === "reset") {
        return;
      }
      this.#hasBegun = true;
      if (item.type === "change") {
        this.#missing.delete(nameOf(item.event));
      }
    }
  }
}

function nameOf({ key, revision }: ChangeEvent): string {
  return `${text(key)}@${revision}`;
}
