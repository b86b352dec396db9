import type { ClassicLevel } from "classic-level";
import { Level as UniversalLevel } from "level";

/** The options that abstract-level passes to the binding. `rowsMax` is that of a `LevelCursor`. */
interface NativeOptions {
  readonly limit: number;
  readonly rowsMax?: number | undefined;
}

/**
 * In Node.js, `level` exports the class of `classic-level`. Its own types omit the methods that
 * browsers lack, such as `compactRange`, and both omit the methods for subclasses.
 */
const Binding = UniversalLevel as unknown as new (
  ...all: ConstructorParameters<typeof ClassicLevel<Uint8Array, Uint8Array>>
) => ClassicLevel<Uint8Array, Uint8Array> & { _iterator(options: NativeOptions): unknown };

/** The binding of LevelDB, with bytes as keys and values. */
export class Level extends Binding {
  /**
   * Gives `rowsMax` as a limit only to the native iterator, so that a step can run into it. The
   * native code drops the fraction. abstract-level would stop before, but ignores such a number.
   */
  override _iterator(options: NativeOptions): unknown {
    const { rowsMax } = options;
    return super._iterator(rowsMax === undefined ? options : { ...options, limit: rowsMax + 0.5 });
  }
}
