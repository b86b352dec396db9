import type { TtlChange } from "../../../../storage/commands/commands.ts";
import { durationSyntax, parseDuration } from "../../../base/runtime/duration.ts";

/**
 * Describes the format of durations, for error messages and docs. The unit is required, so that no
 * client confuses seconds with milliseconds.
 */
export const durationForm = "a duration with its unit: 500ms, 30s, 5m, 1.5h, 1h30m, 7d";

/** Pattern of durations, for schemas. */
export const durationPattern = `^${durationSyntax}$`;

/** Pattern of the time to live that a write gives to a key. */
export const ttlPattern = `^(keep|none|group:[\\s\\S]+|(new:)?${durationSyntax})$`;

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
