import { durationMsOf } from "../../../cluster/documents/duration.ts";

export { durationSyntax } from "../../../cluster/documents/duration.ts";

/** Maximum duration: ten years. */
export const durationMaxMs = 3650 * 86_400_000;

/**
 * Converts text such as `30s` to milliseconds, rounded up. Returns null if the text is not a
 * duration or is longer than `durationMaxMs`.
 */
export function parseDuration(text: string): number | null {
  const ms = durationMsOf(text);
  return ms !== null && ms <= durationMaxMs ? Math.ceil(ms) : null;
}
