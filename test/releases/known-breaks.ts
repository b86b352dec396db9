/** A difference to the surface of the previous release that users were told about. */
export interface KnownBreak {
  /** Matches the lines that `surface.test.ts` prints for it. */
  readonly difference: RegExp;
  /** Words of its row under "What to change" in CHANGELOG.md. */
  readonly changelog: string;
  readonly kind?: "surface" | "python";
}

/** The breaks since the previous release. Empty this list when a release is recorded. */
export const knownBreaks: readonly KnownBreak[] = [
  { difference: /^DELETE \/v1\/queues\S* request: \?token/, changelog: "A finish without a token" },
];
