import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { parseMoment } from "../../client/cli/backup/moment.ts";
import { KeyMarks } from "../../storage/backup/continuous/key-marks.ts";
import { temporaryDirectory } from "../support/temporary.ts";

process.env["TZ"] = "Europe/Berlin";
const nowMs = Date.parse("2026-03-03T11:00:00Z");
const parsed = (text: string) => new Date(parseMoment(text, "--at", nowMs)).toISOString();

test("a moment is local time, unless it has a zone", () => {
  const moments = {
    "2026-03-03 10:41": "2026-03-03T09:41:00.000Z",
    "2026-07-03 10:41:05.5": "2026-07-03T08:41:05.500Z",
    "2026-03-03T10:41:00Z": "2026-03-03T10:41:00.000Z",
    "2026-03-03T10:41:00-05:30": "2026-03-03T16:11:00.000Z",
    "10:41": "2026-03-03T09:41:00.000Z",
    "12:01": "2026-03-02T11:01:00.000Z",
    "15m ago": "2026-03-03T10:45:00.000Z",
    "1.5h ago": "2026-03-03T09:30:00.000Z",
    "1h30m ago": "2026-03-03T09:30:00.000Z",
  };
  assert.deepEqual(Object.keys(moments).map(parsed), Object.values(moments));
});

test("a time that names no moment, or two, is refused", () => {
  for (const text of ["", "noon", "2026-03-03", "15 ago", "10:41+99:99"]) {
    assert.throws(() => parsed(text), /must be a time such as/, text);
  }
  for (const text of ["2026-02-30 10:00", "25:00"]) {
    assert.throws(() => parsed(text), /does not exist/, text);
  }
  assert.throws(() => parsed("2026-03-29 02:30"), /skipped/);
  assert.throws(() => parsed("2025-10-26 02:30"), /twice.*T00:30:00.000Z or .*T01:30:00.000Z/);
});

test("a zone is read as the system reads it, or refused", (context) => {
  context.after(() => void (process.env["TZ"] = "Europe/Berlin"));
  const inZone = (zone: string, text: string) => ((process.env["TZ"] = zone), parsed(text));
  const rule = "CET-1CEST,M3.5.0,M10.5.0/3";
  for (const [zone, day, expected] of [
    [rule, "07-03", "08:41"],
    [rule, "03-28", "09:41"],
    [rule, "10-25", "09:41"],
    ["AEST-10AEDT,M10.1.0,M4.1.0/3", "01-03", "23:41"],
    ["<+0330>-3:30", "07-03", "07:11"],
    ["UTC+2", "07-03", "12:41"],
    ["EST5EDT", "07-03", "14:41"],
    ["", "07-03", "10:41"],
  ] as const) {
    assert.equal(inZone(zone, `2026-${day} 10:41`).slice(11, 16), expected, `${zone} ${day}`);
  }
  assert.throws(() => inZone(rule, "2026-10-25 02:30"), /twice/);
  for (const zone of ["Europe/Berln", "CET-1CEST", "BST", "IST", "UTC+530"]) {
    assert.throws(() => inZone(zone, "10:41"), /time zone TZ=.* is not known/);
    assert.equal(inZone(zone, "2026-07-03T10:41Z"), "2026-07-03T10:41:00.000Z");
  }
});

test("a zone's file counts, with its listed changes, and not its name", async (context) => {
  context.after(() => void (process.env["TZ"] = "Europe/Berlin"));
  // Two hours ahead until a listed change in March 2026, then three, and from June on five.
  const [first, second] = [Date.UTC(2026, 2, 1), Date.UTC(2026, 5, 1)];
  const block = (timeBytes: number) => {
    const bytes = Buffer.alloc(44 + 2 * timeBytes + 2 + 3 * 6 + 1);
    bytes.write("TZif2");
    [2, 3, 1].forEach((count, at) => bytes.writeUInt32BE(count, 32 + 4 * at));
    [first, second].forEach((ms, at) => bytes.writeUInt32BE(ms / 1000, 40 + (at + 1) * timeBytes));
    bytes.set([1, 2], 44 + 2 * timeBytes);
    [2, 3, 5].forEach((hours, at) => bytes.writeInt32BE(hours * 3600, 46 + 2 * timeBytes + 6 * at));
    return bytes;
  };
  const folder = join(await temporaryDirectory(context), "zoneinfo");
  await mkdir(folder);
  await writeFile(join(folder, "UTC"), [block(4), block(8), Buffer.from("\n<+05>-5\n")]);
  process.env["TZ"] = `:${join(folder, "UTC")}`;
  const hours = ["02", "04", "07"].map((month) => parsed(`2026-${month}-03 10:41`).slice(11, 16));
  assert.deepEqual(hours, ["08:41", "07:41", "05:41"]);
  await writeFile(join(folder, "UTC"), block(4));
  assert.throws(() => parsed("10:41"), /is not known/);
});

test("each key keeps the mark of its highest revision while the tables grow", () => {
  const [marks, keys] = [new KeyMarks(), Array.from({ length: 5000 }, (_, at) => `${at}`)];
  for (const [at, key] of keys.map((each) => Buffer.from(each)).entries()) {
    const losers = [marks.raise(key, 5, 1), marks.raise(key, 6, at + 3), marks.raise(key, 4, 2)];
    assert.deepEqual(losers, [null, 1, 2]);
  }
  assert.ok(keys.every((key, at) => marks.get(Buffer.from(key)) === at + 3));
  assert.equal(marks.get(Buffer.from("other")), null);
});
