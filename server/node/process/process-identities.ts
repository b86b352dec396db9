import { existsSync } from "node:fs";
import { join } from "node:path";
import { formatAddress } from "../../../cluster/transport/probe.ts";
import { isNodeId, NodeId } from "../../../cluster/types.ts";
import { StoreFailure } from "../../../storage/disk/failure.ts";
import { LevelDatabase } from "../../../storage/disk/level-database.ts";
import { readIdentity } from "../../../storage/directory/identity-file.ts";
import { directoryOfProcess } from "../../../storage/directory/process-directories.ts";
import { nodeIdOf } from "../../../storage/directory/unnamed-directory.ts";
import {
  certifiedId,
  type UncertifiedProcesses,
  uncertifiedProcesses,
} from "../../base/config/certificates.ts";
import type { Config } from "../../base/config/config.ts";
import { blame, WrongSetting } from "../../base/config/paths.ts";
import { idOfProcess } from "../../base/config/processes.ts";
import type { Log } from "../../base/runtime/log.ts";
import { pause, systemTimers } from "../../base/runtime/timers.ts";
import type { ProcessPosition } from "./supervised.ts";

/** Time for which a start waits for the processes of a killed supervisor to end. */
const locksMs = 10_000;
const lockPauseMs = 100;

/** A running process through which new ones may join. */
export interface JoinSponsor {
  readonly number: number;
  readonly isReader: boolean;
}

/** Decides from the data directories of a machine as which node each process starts. */
export class ProcessIdentities {
  readonly #config: Config;
  readonly #numbers: readonly number[];
  readonly #log: Log;

  constructor(config: Config, numbers: readonly number[], log: Log) {
    this.#config = config;
    this.#numbers = numbers;
    this.#log = log;
  }

  /**
   * Rejects if a process could not have its id, or if another command runs these nodes. Resolves to
   * the processes that cannot start with the certificate.
   */
  async check(): Promise<UncertifiedProcesses | null> {
    const firstId = await this.#firstId();
    if (firstId !== null) {
      const lastId = idOfProcess(firstId, Math.max(...this.#numbers));
      if (!isNodeId(lastId)) {
        throw new WrongSetting(`${lastId} is too long for a node: choose a shorter --node-id`);
      }
    }
    const endMs = performance.now() + locksMs;
    for (const number of this.#numbers) {
      await untilUnused(join(this.#directoryOf(number), "store"), endMs);
    }
    return firstId === null
      ? null
      : uncertifiedProcesses({ ...this.#config, nodeId: firstId }, this.#numbers, this.#log);
  }

  /** Resolves to the processes whose directories belong to no cluster yet. */
  async newcomers(): Promise<readonly number[]> {
    const members = await this.#members();
    return this.#numbers.filter((number) => !members.includes(number));
  }

  /**
   * Returns the identity of a process, or null if it must wait for a running one to join through. A
   * process that belongs to the cluster never waits, because it may hold votes.
   */
  async of(number: number, sponsor: JoinSponsor | null): Promise<ProcessPosition | null> {
    const [members, firstId] = [await this.#members(), await this.#firstId()];
    const others = members.filter((each) => each !== number);
    const siblings = others.flatMap((each) =>
      firstId === null
        ? []
        : [[NodeId(idOfProcess(firstId, each)), this.#addressOf(each)] as const],
    );
    const place = { number, count: this.#numbers.length, siblings };
    const isMember = members.includes(number);
    if (number === 1) {
      // With a new directory, process 1 must not found a second cluster beside the others.
      const isLost = others.length > 0 && !isMember;
      const join = isLost ? others.map((each) => this.#addressOf(each)) : [];
      return { ...place, firstId: isLost ? firstId : null, join };
    }
    const through = isMember ? { number: 1, isReader: false } : sponsor;
    if (through === null || firstId === null) {
      return null;
    }
    // After a change of addresses, a member must find the cluster even without process 1.
    const { initialCluster, join: given } = this.#config;
    const founders = [...initialCluster].flatMap(([id, address]) =>
      id === firstId ? [] : address,
    );
    const seeds = [this.#addressOf(through.number), ...(isMember ? [...founders, ...given] : [])];
    return { ...place, firstId, join: seeds, isReader: through.isReader };
  }

  /** Resolves to the id of process 1, or to null if the cluster has yet to choose it. */
  async #firstId(): Promise<NodeId | null> {
    const config = this.#config;
    if (config.isNamed) {
      return config.nodeId;
    }
    for (const number of this.#numbers) {
      // The process of a damaged directory reports the damage itself.
      const id = await nodeIdOf(this.#directoryOf(number)).catch(() => null);
      if (id !== null) {
        return number === 1 ? id : NodeId(id.replace(/(?<=.)\.\d+$/, ""));
      }
    }
    const certified = await certifiedId(config, this.#log).catch(blame("tlsDir"));
    return certified ?? (config.join.length === 0 ? config.nodeId : null);
  }

  async #members(): Promise<readonly number[]> {
    const areMembers = await Promise.all(this.#numbers.map((number) => this.#isMember(number)));
    return this.#numbers.filter((_, at) => areMembers[at]);
  }

  /** A directory whose identity cannot be read counts as a member. */
  #isMember(number: number): Promise<boolean> {
    return readIdentity(this.#directoryOf(number)).then(
      (identity) => identity !== null && identity.clusterId !== null,
      () => true,
    );
  }

  #directoryOf(number: number): string {
    return directoryOfProcess(this.#config.data, number);
  }

  /** Returns the peer address of a process as this machine reaches it. */
  #addressOf(number: number): string {
    const { peerHost, peerPort } = this.#config;
    const isEverywhere = /^[0.:]+$/.test(peerHost);
    return formatAddress(isEverywhere ? "127.0.0.1" : peerHost, peerPort + number - 1);
  }
}

async function untilUnused(store: string, endMs: number): Promise<void> {
  while (existsSync(join(store, "LOCK"))) {
    try {
      return await LevelDatabase.checkUnused(store);
    } catch (error) {
      if (!(error instanceof StoreFailure) || performance.now() > endMs) {
        throw error;
      }
      await pause(systemTimers, lockPauseMs);
    }
  }
}
