import type { TtlChange } from "../../../storage/commands/commands.ts";

const units: Readonly<Record<string, number>> = {
  ms: 1,
  s: 1000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
};

/** Maximum duration: ten years. */
export const durationMaxMs = 3650 * 86_400_000;

/**
 * Describes the format of durations, for error messages and docs. The unit is required, so that no
 * client confuses seconds with milliseconds.
 */
export const durationForm = "a whole number and a unit: 500ms, 30s, 5m, 1h, 7d";

/** Pattern of durations, for schemas. */
export const durationPattern = "^[0-9]{1,12}(ms|s|m|h|d)$";

/** Pattern of the time to live that a write gives to a key. */
export const ttlPattern = "^(keep|none|group:[\\s\\S]+|(new:)?[0-9]{1,12}(ms|s|m|h|d))$";

/**
 * Converts text such as `30s` to milliseconds. Returns null if the text is not a duration or is
 * longer than `durationMaxMs`.
 */
export function parseDuration(text: string): number | null {
  const match = /^(\d{1,12})(ms|s|m|h|d)$/.exec(text);
  const factor = units[match?.[2] ?? ""];
  if (match === null || factor === undefined) {
    return null;
  }
  const value = Number(match[1]) * factor;
  return value <= durationMaxMs ? value : null;
}

/** The allowed forms of a new time to live, for error messages. */
export const ttlForm = `${durationForm}; at least 1ms; or new:30s for new keys only, or keep, or none, or group:NAME`;

/** Converts the text of a new time to live. Returns undefined if it is malformed. */
export function parseTtl(text: string): TtlChange | undefined {
  if (text === "keep" || text === "none") {
    return text === "keep" ? text : null;
  }
  if (/^group:./s.test(text) && text.isWellFormed()) {
    return { group: Buffer.from(text.slice("group:".length)) };
  }
  const isInitial = text.startsWith("new:");
  const ms = parseDuration(isInitial ? text.slice("new:".length) : text);
  return ms === null || ms < 1 ? undefined : isInitial ? { initialMs: ms } : ms;
}
