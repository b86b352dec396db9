const worlds = {
  core: () => import("./core/run.ts"),
  node: () => import("./node/run.ts"),
  recovery: () => import("./recovery/run.ts"),
  large: () => import("./large/run.ts"),
  namespaces: () => import("./namespaces/run.ts"),
  resharding: () => import("./resharding/run.ts"),
  transactions: () => import("./transactions/run.ts"),
};

/** Name of a simulator on the command line. */
export type WorldName = keyof typeof worlds;

/** Result of one seed, in a form that can be sent to another process. */
export interface SeedResult {
  readonly seed: number;
  /** Text and stack of the error, or null if all checks passed. */
  readonly failure: string | null;
  /** The last events before a failure. */
  readonly tail: readonly string[];
}

/** A simulator, as `simulate.ts` and `sweep.ts` use it. */
export interface World<Result extends SeedResult = SeedResult> {
  /**
   * Runs one seed. If `isOdd` is true, one replica is changed on purpose, and the others must
   * detect it. Only the simulator of whole nodes supports this.
   */
  runSeed(seed: number, isOdd: boolean, onLine?: (line: string) => void): Promise<Result>;
  /** Returns a summary of the results, one string per line. */
  summarise(results: readonly Result[]): readonly string[];
}

/**
 * Loads one simulator. The others are not loaded, because loading whole nodes takes a
 * moment.
 */
export function worldOf(name: WorldName): Promise<World> {
  return worlds[name]();
}

export function isWorldName(name: string | undefined): name is WorldName {
  return name !== undefined && Object.hasOwn(worlds, name);
}
