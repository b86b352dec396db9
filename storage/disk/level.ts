import type { ClassicLevel } from "classic-level";
import { Level as UniversalLevel } from "level";

/** The binding of LevelDB, with bytes as keys and values. */
export type Level = ClassicLevel<Uint8Array, Uint8Array>;

/**
 * In Node.js, `level` exports the class of `classic-level`. Its own types omit the methods that
 * browsers lack, such as `compactRange`.
 */
export const Level = UniversalLevel as unknown as new (
  ...all: ConstructorParameters<typeof ClassicLevel<Uint8Array, Uint8Array>>
) => Level;
