import { spawnSync } from "node:child_process";
import { milliseconds, type Duration } from "../../base/time.ts";
import { UsageError } from "../base/input.ts";

/** A time zone. */
interface Zone {
  readonly name: string;
  /** Returns the time that its clocks are ahead of UTC at a moment. */
  offsetMs(atMs: number): number;
}

const dayMs = 86_400_000;
const agoPattern = /^((?:\d{1,9}(?:\.\d+)? ?[smhd] ?)+) ?ago$/i;
const timePattern =
  /^(?:(\d{4}-\d\d-\d\d)[ T])?(\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d{1,9}))?)? ?(Z|UTC|[+-][01]\d:?[0-5]\d)?$/i;
const forms = {
  last: `"2026-03-03 10:41", 2026-03-03T10:41:00Z, 10:41, "15m ago" or latest`,
  next: `"2027-03-01 09:00", 2027-03-01T09:00:00Z or 09:00`,
};

/**
 * Returns the moment that a text names. Without a zone, it is local time. Without a date, it is the
 * last or the next such time of day. Throws if the clocks have shown that time twice, or never.
 */
export function parseMoment(
  text: string,
  option: string,
  nowMs = Date.now(),
  which: "last" | "next" = "last",
): number {
  const ago = agoPattern.exec(text.trim())?.[1]?.toLowerCase();
  if (ago !== undefined && which === "last") {
    const parts = ago.replaceAll(" ", "").match(/[\d.]+\w/g) ?? [];
    const ms = parts.reduce((sum, part) => sum + milliseconds(part as Duration), 0);
    return Math.max(0, nowMs - Math.ceil(ms));
  }
  const [, date, hour, minute, second = "00", part = "", zone] =
    timePattern.exec(text.trim()) ?? [];
  if (hour === undefined) {
    throw new UsageError(
      `${option} must be a time such as ${forms[which]}, not ${JSON.stringify(text)}`,
    );
  }
  const local = zone ? { name: zone, offsetMs: () => offsetIn(zone) } : localZone();
  if (local === null) {
    const setting = process.env["TZ"] === undefined ? "of this machine" : `TZ=${process.env["TZ"]}`;
    throw new UsageError(
      `the time zone ${setting} is not known: add Z or an offset such as +02:00 to ${option}, or set TZ to a name such as Europe/Berlin`,
    );
  }
  const offsetOf = (atMs: number): number => local.offsetMs(atMs);
  const clock = `${hour.padStart(2, "0")}:${minute}:${second}.${part.padEnd(3, "0").slice(0, 3)}Z`;
  const shownNow = nowMs + offsetOf(nowMs);
  const written = `${date ?? new Date(shownNow).toISOString().slice(0, 10)}T${clock}`;
  const parsed = Date.parse(written);
  // `Date.parse` takes February 30 for a day in March.
  if (Number.isNaN(parsed) || new Date(parsed).toISOString() !== written) {
    throw new UsageError(`${option} names a day or a time of day that does not exist: ${text}`);
  }
  const last = parsed > shownNow ? parsed - dayMs : parsed;
  const shown = date === undefined ? last + (which === "next" ? dayMs : 0) : parsed;
  const offsets = new Set([offsetOf(shown - dayMs), offsetOf(shown + dayMs)]);
  const candidates = [...offsets].map((offset) => shown - offset);
  const [moment, other] = candidates.filter((atMs) => atMs + offsetOf(atMs) === shown);
  if (moment === undefined || other !== undefined) {
    const why = moment === undefined ? "skipped" : "showed twice";
    const choices = candidates.map((atMs) => new Date(atMs).toISOString()).sort();
    throw new UsageError(
      `the clocks in ${local.name} ${why} the time ${text}: write ${choices.join(" or ")}`,
    );
  }
  return moment;
}

/** Reads the offset at the end of a text, such as `GMT+05:30`. */
function offsetIn(text: string): number {
  const [, sign = "+", hours = 0, minutes = 0] = /([+\u2212-])(\d\d):?(\d\d)$/.exec(text) ?? [];
  return (sign === "+" ? 60_000 : -60_000) * (60 * Number(hours) + Number(minutes));
}

/** Returns the zone of this process, or null if `Intl` does not know it as the system does. */
function localZone(): Zone | null {
  const setting = process.env["TZ"]?.replace(/^:/, "");
  const name = (setting ?? Intl.DateTimeFormat().resolvedOptions().timeZone ?? "?") || "UTC";
  let format: Intl.DateTimeFormat;
  try {
    format = new Intl.DateTimeFormat("en", { timeZone: name, timeZoneName: "longOffset" });
  } catch {
    return null;
  }
  const zone = { name, offsetMs: (atMs: number): number => offsetIn(format.format(atMs)) };
  if (setting?.includes("/") === true) {
    return zone;
  }
  // `Intl` takes `BST` for Bangladesh. It also goes by the name of the file of the machine's zone,
  // although containers often get another zone mounted there.
  const system = spawnSync("date", ["+%z"], { encoding: "utf8", timeout: 5000 }).stdout?.trim();
  return !system || offsetIn(system) === zone.offsetMs(Date.now()) ? zone : null;
}

/** Returns a moment as local time with its zone, and as the text that `--at` takes anywhere. */
export function momentText(atMs: number): string {
  const zone = localZone();
  const exact = new Date(atMs).toISOString();
  const local = new Date(atMs + (zone?.offsetMs(atMs) ?? 0)).toISOString();
  return `${local.slice(0, 19).replace("T", " ")} ${zone?.name ?? "UTC"} (${exact})`;
}
