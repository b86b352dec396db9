import type { TtlChange } from "../../../../storage/commands/commands.ts";
import {
  durationSyntax,
  parseDuration,
  durationMaxMs,
  durationDaysMax,
  durationMsOf,
  isTimestamp,
} from "../../../base/runtime/duration.ts";
import { type LimitName, limitText } from "../../../base/api/limits.ts";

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
export const ttlForm = `${durationForm}; from 1ms to ${durationDaysMax}d; or none; a write also takes new:30s for new keys only, keep, or group:NAME`;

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

/** Names the limit if the text is a duration beyond it. Returns null for any other text. */
export function durationExcess(text: string, name: LimitName, maxMs: number): string | null {
  return (durationMsOf(text) ?? 0) > maxMs ? limitText(name, maxMs) : null;
}

/** Like `durationExcess`, for a time to live. A timestamp is too long, even without a unit. */
export function ttlExcess(text: string): string | null {
  const duration = text.replace(/^new:/, "");
  return isTimestamp(duration) || (durationMsOf(duration) ?? 0) > durationMaxMs
    ? `${limitText("ttl", durationMaxMs)}; it counts from now, and is not a timestamp`
    : null;
}

/** Describes a refused value: by its `excess` if it has one, otherwise by the allowed form. */
export function mistakeText(what: string, excess: string | null, allowed: string): string {
  return excess === null ? `${what} must be ${allowed}` : `${what} is too large; ${excess}`;
}
