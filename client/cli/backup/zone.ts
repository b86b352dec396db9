import { readFileSync } from "node:fs";

/** A time zone. */
export interface Zone {
  readonly name: string;
  /** Returns the time that its clocks are ahead of UTC at a moment. */
  offsetMs(atMs: number): number;
}

const hourMs = 3_600_000;
const dayMs = 24 * hourMs;
const [word, length] = ["(?:[a-z]{3,}|<[\\w+-]+>)", "[+-]?\\d{1,3}(?::\\d\\d){0,2}"];
const change = `(M(?:[1-9]|1[0-2])\\.[1-5]\\.[0-6]|J?\\d{1,3})(?:/(${length}))?`;
/** The form of POSIX, such as `CET-1CEST,M3.5.0,M10.5.0/3`. */
const rulePattern = new RegExp(
  `^${word}(${length})(?:${word}(${length})?,${change},${change})?$`,
  "i",
);

/**
 * Returns the zone of this process, or null if it is not certain. Node.js takes rules, paths and
 * misspelled names in `TZ` for UTC or for a zone without summer time, and does not say so.
 */
export function localZone(): Zone | null {
  const text = process.env["TZ"]?.replace(/^:/, "");
  if (text === undefined) {
    const name = Intl.DateTimeFormat().resolvedOptions().timeZone as string | undefined;
    return zoneNamed(name ?? "?") ?? zoneInFile("/etc/localtime");
  }
  const name = text.replace(/^(.*\/zoneinfo\/)?(posix\/)?/, "") || "UTC";
  const inFile = text.startsWith("/") ? zoneInFile(text) : null;
  // Only Java's tradition knows which zone `CST` or `IST` is.
  const isVague = /^(?!UTC|UCT|GMT|[CEMW]ET|[EMH]ST)[a-z]{3}$/i.test(name);
  return inFile ?? zoneOfRule(text) ?? (isVague ? null : zoneNamed(name));
}

function zoneNamed(timeZone: string): Zone | null {
  try {
    const format = new Intl.DateTimeFormat("en", { timeZone, timeZoneName: "longOffset" });
    const offsetMs = (atMs: number) => lengthMs(/GMT(.*)$/.exec(format.format(atMs))?.[1] ?? "");
    return { name: timeZone, offsetMs };
  } catch {
    return null;
  }
}

/** The last line of a compiled zone is its present rule. */
function zoneInFile(path: string): Zone | null {
  try {
    return zoneOfRule(/^TZif.*\n(.+)\n$/s.exec(readFileSync(path, "latin1"))?.[1] ?? "");
  } catch {
    return null;
  }
}

function zoneOfRule(name: string): Zone | null {
  const [, winter, summer, start, startTime = "2", end, endTime = "2"] =
    rulePattern.exec(name) ?? [];
  if (winter === undefined || Math.abs(lengthMs(winter)) > dayMs) {
    return null;
  }
  // POSIX counts westwards.
  const winterMs = -lengthMs(winter);
  const summerMs = summer === undefined ? winterMs + hourMs : -lengthMs(summer);
  const offsetMs = (atMs: number): number => {
    if (start === undefined || end === undefined) {
      return winterMs;
    }
    const year = new Date(atMs + winterMs).getUTCFullYear();
    const startMs = dayIn(year, start) + lengthMs(startTime) - winterMs;
    const endMs = dayIn(year, end) + lengthMs(endTime) - summerMs;
    // In the south, the summer spans the new year.
    const isSummer =
      startMs < endMs ? atMs >= startMs && atMs < endMs : atMs >= startMs || atMs < endMs;
    return isSummer ? summerMs : winterMs;
  };
  return { name, offsetMs };
}

/** Returns the start of a day: `Mmonth.week.weekday`, `Jn` without February 29, or `n` from 0. */
function dayIn(year: number, text: string): number {
  const [first = 0, week = 0, weekday = 0] = text.replace(/^[MJ]/i, "").split(".").map(Number);
  if (/^J/i.test(text)) {
    return first < 60 ? Date.UTC(year, 0, first) : Date.UTC(year, 2, first - 59);
  } else if (!/^M/i.test(text)) {
    return Date.UTC(year, 0, first + 1);
  }
  const monthMs = Date.UTC(year, first - 1);
  const days = ((weekday - new Date(monthMs).getUTCDay() + 7) % 7) + 7 * (week - 1);
  // The fifth week means the last one.
  return monthMs + (monthMs + days * dayMs < Date.UTC(year, first) ? days : days - 7) * dayMs;
}

/** Reads a length such as `-3:30`. */
function lengthMs(text: string): number {
  const [hours = 0, minutes = 0, seconds = 0] = text
    .replace(/^[+\u2212-]/, "")
    .split(":")
    .map(Number);
  return (/^[\u2212-]/.test(text) ? -1000 : 1000) * (3600 * hours + 60 * minutes + seconds);
}
