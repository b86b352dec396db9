import { existsSync, readFileSync } from "node:fs";
import { resolve } from "node:path";

/** A time zone. */
export interface Zone {
  readonly name: string;
  /** Returns the time that its clocks are ahead of UTC at a moment. */
  offsetMs(atMs: number): number;
}

const systemFile = "/etc/localtime";
const headerBytes = 44;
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
 * Returns the zone of this process as the C library finds it, or null if it is not certain. Node.js
 * takes rules, paths and misspelled names in `TZ` for UTC, and `BST` for Bangladesh. It also goes
 * by the name of a zone's file, although containers often get another zone mounted there.
 */
export function localZone(): Zone | null {
  const { TZ: setting, TZDIR: folder } = process.env;
  if (setting === undefined) {
    const named = zoneNamed(Intl.DateTimeFormat().resolvedOptions().timeZone ?? "?");
    if (!existsSync(systemFile)) {
      return named;
    }
    const zone = zoneInFile(systemFile, systemFile);
    const isSame = zone !== null && zone.offsetMs(Date.now()) === named?.offsetMs(Date.now());
    return isSame ? { ...zone, name: named.name } : zone;
  }
  const name = setting.replace(/^:/, "") || "UTC";
  const path = resolve(folder || "/usr/share/zoneinfo", name);
  if (existsSync(path)) {
    return zoneInFile(path, name);
  }
  // Small images and Windows have no files of zones.
  const isFullName = /^(UTC|GMT|EST5EDT|CST6CDT|MST7MDT|PST8PDT|\w+\/.+)$/.test(name);
  return zoneOfRule(name) ?? (isFullName ? zoneNamed(name) : null);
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

/** Reads a compiled zone (RFC 8536): a list of changes, and a rule for the time after the last. */
function zoneInFile(path: string, name: string): Zone | null {
  try {
    const file = readFileSync(path);
    const countsAt = (start: number): number[] =>
      [20, 24, 28, 32, 36, 40].map((at) => file.readUInt32BE(start + at));
    // The file has its data twice, and the first has times of only four bytes.
    const second = [1, 1, 8, 5, 6, 1].reduce(
      (sum, bytes, at) => sum + bytes * (countsAt(0)[at] ?? 0),
      headerBytes,
    );
    const [, , leapSeconds, changes = 0] = countsAt(second);
    if (file.toString("latin1", second, second + 4) !== "TZif" || leapSeconds !== 0) {
      return null;
    }
    const start = second + headerBytes;
    const offsetOf = (type: number): number =>
      1000 * file.readInt32BE(start + 9 * changes + 6 * type);
    const list = Array.from({ length: changes }, (_, at) => ({
      fromMs: 1000 * Number(file.readBigInt64BE(start + 8 * at)),
      offsetMs: offsetOf(file.readUInt8(start + 8 * changes + at)),
    }));
    const [firstMs, text = ""] = [offsetOf(0), /\n(.*)\n$/.exec(file.toString("latin1"))?.[1]];
    const rule = zoneOfRule(text);
    const offsetMs = (atMs: number): number =>
      rule !== null && atMs >= (list.at(-1)?.fromMs ?? -Infinity)
        ? rule.offsetMs(atMs)
        : (list.findLast(({ fromMs }) => fromMs <= atMs)?.offsetMs ?? firstMs);
    return rule === null && text !== "" ? null : { name, offsetMs };
  } catch {
    return null;
  }
}

function zoneOfRule(name: string): Zone | null {
  const [, winter, summer, start, startTime = "2", end, endTime = "2"] =
    rulePattern.exec(name) ?? [];
  if (winter === undefined) {
    return null;
  }
  // POSIX counts westwards.
  const winterMs = -lengthMs(winter);
  const summerMs = summer === undefined ? winterMs + hourMs : -lengthMs(summer);
  if (Math.max(Math.abs(winterMs), Math.abs(summerMs)) > dayMs + hourMs) {
    return null;
  }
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
