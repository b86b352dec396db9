import type { PresetName } from "./presets.ts";

const preset = (name: PresetName) => async (): Promise<World> => {
  const { runSeed } = await import("./presets.ts");
  const { summarise } = await import("./engine/run.ts");
  return { runSeed: (...seed) => runSeed(name, ...seed), summarise };
};

const worlds = {
  core: () => import("./core/run.ts"),
  all: preset("all"),
  node: preset("node"),
  recovery: preset("recovery"),
  archive: preset("archive"),
  histories: () => import("./archive/run.ts"),
  copies: () => import("./copies/run.ts"),
  commands: () => import("./commands/run.ts"),
  expiry: preset("expiry"),
  large: preset("large"),
  namespaces: preset("namespaces"),
  resharding: preset("resharding"),
  slow: preset("slow"),
  transactions: preset("transactions"),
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
  /** The pairs of features that were active at the same time; see engine/coverage.ts. */
  readonly pairs?: readonly string[];
}

/** A simulator, as `simulate.ts` and `sweep.ts` use it. */
export interface World<Result extends SeedResult = SeedResult> {
  /**
   * Runs one seed. If `isOdd` is true, one replica is changed on purpose, and the others must
   * detect it. Only the preset `node` supports this.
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
