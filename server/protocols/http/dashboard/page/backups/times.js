const unitsMs = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };
const dayMs = unitsMs.d;
const timePattern =
  /^(?:(\d{4}-\d\d-\d\d)[ T])?(\d\d?):(\d\d)(?::(\d\d)(?:\.(\d{1,3}))?)? ?(Z|UTC|[+-]\d\d:\d\d)?$/i;
/** The distances between the marks of an axis. */
const stepsMs = [
  ...[1, 2, 5, 10, 15, 30].flatMap((count) => [count * unitsMs.s, count * unitsMs.m]),
  ...[1, 2, 3, 6, 12].map((count) => count * unitsMs.h),
  ...[1, 2, 7, 14, 30, 91, 365].map((count) => count * dayMs),
].sort((a, b) => a - b);

/** @param {number} atMs */
function offsetMs(atMs) {
  return -60_000 * new Date(atMs).getTimezoneOffset();
}

/**
 * Returns a moment in the time zone of the browser, such as "2026-03-03 10:41:00".
 *
 * @param {number} atMs
 */
export function localText(atMs) {
  return new Date(atMs + offsetMs(atMs)).toISOString().slice(0, 19).replace("T", " ");
}

/**
 * Returns a local time with its offset, from which `parseMoment` gets exactly this moment.
 *
 * @param {number} atMs
 */
export function exactText(atMs) {
  const offset = offsetMs(atMs);
  const part = atMs % 1000 === 0 ? "" : `.${String(atMs % 1000).padStart(3, "0")}`;
  const zone = `${offset < 0 ? "-" : "+"}${new Date(Math.abs(offset)).toISOString().slice(11, 16)}`;
  return `${localText(atMs)}${part} ${offset === 0 ? "UTC" : zone}`;
}

/**
 * Returns a length of time in its two largest units, such as "2 h 10 min".
 *
 * @param {number} ms
 */
export function lengthText(ms) {
  const seconds = Math.floor(ms / 1000);
  const counts = [seconds / 86_400, (seconds / 3600) % 24, (seconds / 60) % 60, seconds % 60];
  const parts = counts.map((count, at) =>
    count < 1 ? "" : `${Math.floor(count)} ${["d", "h", "min", "s"][at]}`,
  );
  const first = parts.findIndex((part) => part !== "");
  return first < 0 ? "under 1 s" : `${parts[first]} ${parts[first + 1] ?? ""}`.trim();
}

/**
 * Returns the moment that a text names, in the forms of `--at`, or else why it names none.
 *
 * @param {string} text
 * @param {number} nowMs
 * @returns {number | string}
 */
export function parseMoment(text, nowMs) {
  const words = text.trim().toLowerCase();
  if (/^(\d{1,5}(\.\d+)? ?[smhd] ?)+ago$/.test(words)) {
    const parts = [...words.matchAll(/([\d.]+) ?(\w)/g)].map(
      ([, count, unit]) => Number(count) * unitsMs[/** @type {keyof typeof unitsMs} */ (unit)],
    );
    return Math.max(
      0,
      parts.reduce((ms, part) => ms - Math.round(part), nowMs - (nowMs % 1000)),
    );
  }
  const [, date, hour, minute, second = "00", part = "", zone] = timePattern.exec(words) ?? [];
  if (hour === undefined) {
    return "Write a time such as 2026-03-03 10:41, 10:41:30 or 15m ago.";
  }
  const day = date ?? localText(nowMs).slice(0, 10);
  const written = `${day}T${hour.padStart(2, "0")}:${minute}:${second}.${part.padEnd(3, "0")}Z`;
  const parsed = Date.parse(written);
  const zoneMs = /^[+-]/.test(zone ?? "") ? -Date.parse(`1970-01-01T00:00${zone}`) : 0;
  // `Date.parse` takes February 30 for a day in March.
  if (!(parsed - zoneMs > dayMs) || new Date(parsed).toISOString() !== written) {
    return "This day, time of day or offset does not exist.";
  }
  if (zone !== undefined) {
    return date === undefined ? "A time with an offset needs its date." : parsed - zoneMs;
  }
  const shown = date === undefined && parsed > nowMs + offsetMs(nowMs) ? parsed - dayMs : parsed;
  const offsets = new Set([offsetMs(shown - dayMs), offsetMs(shown + dayMs)]);
  const moments = [...offsets].map((it) => shown - it).filter((it) => it + offsetMs(it) === shown);
  if (moments.length > 1) {
    return `The clocks showed this time twice. Write ${moments.map(exactText).join(" or ")}.`;
  }
  return moments[0] ?? "The clocks skipped this time when daylight saving began.";
}

/**
 * Returns up to `countMax` marks at round local times.
 *
 * @param {{ fromMs: number, untilMs: number }} span
 * @param {number} countMax
 */
export function ticksOf({ fromMs, untilMs }, countMax) {
  const leastMs = (untilMs - fromMs) / countMax;
  const stepMs = stepsMs.find((ms) => ms >= leastMs) ?? Math.ceil(leastMs / dayMs) * dayMs;
  const first = Math.ceil((fromMs + offsetMs(fromMs)) / stepMs) * stepMs;
  return Array.from({ length: countMax + 1 }, (_, at) => first + at * stepMs)
    .map((shown) => shown - offsetMs(shown - offsetMs(fromMs)))
    .filter((atMs) => atMs <= untilMs)
    .map((atMs) => {
      const text = localText(atMs);
      const clock = text.slice(11, stepMs < unitsMs.m ? 19 : 16);
      const day = new Date(atMs).toLocaleDateString("en-GB", { day: "numeric", month: "short" });
      const date = stepMs > 30 * dayMs ? text.slice(0, 7) : day;
      return { atMs, label: stepMs >= dayMs || text.endsWith("00:00:00") ? date : clock };
    });
}
