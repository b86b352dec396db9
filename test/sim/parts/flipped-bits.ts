import { statePrefixBytes, userKeysTable } from "../../../storage/disk/keys.ts";
import { DamagedRead } from "../../../storage/disk/lost-ranges.ts";
import { Prng } from "../../support/prng.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import type { Machine } from "../node/machine.ts";

/**
 * Damages a block of keys on a running node, and restarts the node later, as its repair does. Until
 * then the node runs without a row, so the checks of all other parts see any answer that uses it.
 */
export function flippedBits(stage: Stage): Part {
  const random = new Prng(stage.scenario.seed ^ 0xf11b);
  let victim: { readonly machine: Machine; readonly process: Machine["process"] } | null = null;
  let isHealed = false;
  const repair = (): void => {
    if (victim !== null && victim.machine.process === victim.process) {
      victim.machine.end("killed");
      void victim.machine.start();
    }
  };
  const flip = (): void => {
    if (isHealed || stage.needsAllData || !stage.machines.every(isSound)) {
      return;
    }
    const machine = random.pick(stage.machines);
    const isFlipped = machine.disk.flipBit((keys) => {
      const rows = keys.filter((key) => key[statePrefixBytes] === userKeysTable);
      const block = rows.slice(random.between(0, rows.length)).slice(0, random.between(1, 20));
      const stateOf = (key: Uint8Array): string => key.subarray(0, statePrefixBytes).join();
      return block.filter((key) => stateOf(key) === stateOf(block[0] ?? key));
    });
    if (isFlipped) {
      // The cluster promises to survive only the loss of a minority.
      stage.needsAllData = machine.isDamaged = true;
      victim = { machine, process: machine.process };
      stage.note(`a bit flips on ${machine.id}`);
      stage.count("faults", "flipped bit");
      stage.time.after(100 + random.next() * 2000, repair);
    }
  };
  return {
    disturb: () => {
      for (const share of [0.3, 0.6, 0.9]) {
        stage.time.after(share * random.next() * stage.scenario.faultMs, flip);
      }
    },
    heal: () => {
      isHealed = true;
      repair();
    },
    onFatal: (machine, error) => {
      const isExpected = machine === victim?.machine && error instanceof DamagedRead;
      if (isExpected) {
        stage.time.after(0, repair);
      }
      return isExpected;
    },
  };
}

/** Returns whether a machine runs, has never lost data, and has only groups of three or more. */
function isSound({ process, isDamaged }: Machine): boolean {
  const replicas = [...(process?.node.multiRaft.replicas() ?? [])];
  return (
    !isDamaged &&
    replicas.length > 0 &&
    replicas.every(({ canServe, raft: { configuration } }) => {
      const { voters, votersOutgoing } = configuration;
      return canServe && voters.length >= 3 && votersOutgoing.length === 0;
    })
  );
}
