import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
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
  for (const [zone, day, expected] of [
    [":Europe/Berlin", "07-03", "08:41"],
    ["Australia/Sydney", "01-03", "23:41"],
    ["America/St_Johns", "07-03", "13:11"],
    ["EST5EDT", "07-03", "14:41"],
    ["UTC", "07-03", "10:41"],
    ["", "07-03", "10:41"],
  ] as const) {
    assert.equal(inZone(zone, `2026-${day} 10:41`).slice(11, 16), expected, `${zone} ${day}`);
  }
  const rules = ["CET-1CEST,M3.5.0,M10.5.0/3", "UTC+2", "+02:00"];
  for (const zone of ["Europe/Berln", "BST", "IST", ":/etc/localtime", ...rules]) {
    assert.throws(() => inZone(zone, "10:41"), /time zone TZ=.* is not known/);
    assert.equal(inZone(zone, "2026-07-03T10:41Z"), "2026-07-03T10:41:00.000Z");
  }
});

test("the zone of the machine is refused if its clock shows another one", async (context) => {
  const { PATH } = process.env;
  context.after(() => void Object.assign(process.env, { PATH, TZ: "Europe/Berlin" }));
  delete process.env["TZ"];
  assert.equal(parsed("2026-07-03 10:41"), new Date(2026, 6, 3, 10, 41).toISOString());
  const folder = await temporaryDirectory(context);
  await writeFile(join(folder, "date"), "#!/bin/sh\necho +0123\n", { mode: 0o755 });
  process.env["PATH"] = folder;
  assert.throws(() => parsed("10:41"), /zone of this machine is not known.*set TZ/);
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
