/** Sizes and times of the payload files. They are local to a node, and may change at any start. */
export interface PayloadLimits {
  /** Size from which an entry or a value is stored in a payload file. */
  readonly payloadBytesMin: number;
  /** Size of such entries from which a turn writes them to a file, which costs it a second sync. */
  readonly turnBytesMin: number;
  /** Size from which a file takes no more payloads. */
  readonly fileBytesMax: number;
  /** Interval of the collector's rounds. */
  readonly roundMs: number;
  /** Time without load and without a change after which a file with little garbage is collected. */
  readonly quietMs: number;
}

/** The limits of a node, unless its disk is small. Tests use smaller ones. */
export const payloadLimits: PayloadLimits = {
  payloadBytesMin: 2 * 1024,
  turnBytesMin: 32 * 1024,
  fileBytesMax: 16 * 1024 * 1024,
  roundMs: 2000,
  quietMs: 20_000,
};
