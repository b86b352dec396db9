import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { Checkout } from "./checkout.ts";
import { send, unpack, type RecordedDirectory } from "./directory.ts";

const recorded = join(import.meta.dirname, "recorded");
const checkout = new Checkout(join(import.meta.dirname, "../.."));

/** The revision of a namespace, which rises at each start from feature level 7 on. */
const namespaceRevision = /\.(header|namespaces)\.revision$/;
/** Only a recording of level 7 has a revision of a namespace that is this high. */
const risenRevisionMin = 1e13;

/** Returns the members of `now` that `before` also has, in the form that they had then. */
function asBefore(now: unknown, before: unknown, isAfterWrite: boolean, path = ""): unknown {
  const name = path.slice(path.lastIndexOf(".") + 1);
  if (Array.isArray(now) && Array.isArray(before)) {
    return now.map((each, at) => asBefore(each, before[at], isAfterWrite, path));
  }
  if (typeof now === "object" && now !== null && typeof before === "object" && before !== null) {
    const members = new Map(Object.entries(now));
    return Object.fromEntries(
      Object.entries(before).map(([each, old]) => [
        each,
        asBefore(members.get(each), old, isAfterWrite, `${path}.${each}`),
      ]),
    );
  }
  if (isAfterWrite && /revision|token/.test(name) && typeof now === "string") {
    return before;
  }
  const mayRise = namespaceRevision.test(path) && Number(before) >= risenRevisionMin;
  if (mayRise && Number(now) > Number(before)) {
    return before;
  }
  if (name === "expires_in_ms" && typeof now === "number" && typeof before === "number") {
    return Math.abs(now - before) < 600_000 ? before : now;
  }
  // In release 200dab47, a version was a number.
  return name === "version" && typeof before === "number" ? Number(now) : now;
}

for (const file of readdirSync(recorded).filter((name) => name.endsWith(".surface.txt"))) {
  const release = file.replace(".surface.txt", "");
  test(
    `a node finds everything in a data directory of ${release}`,
    { timeout: limits.jobMs },
    async (context) => {
      const text = await readFile(join(recorded, `${release}.directory.json`), "utf8");
      const { files, probes } = JSON.parse(text) as RecordedDirectory;
      const data = await temporaryDirectory(context);
      await unpack(files, data);
      assert.ok(probes.length > 0);
      await checkout.run(data, async (url) => {
        for (const { request, answer, isAfterWrite } of probes) {
          const now = await send(url, request);
          assert.deepEqual(
            { request, answer: asBefore(now, answer, isAfterWrite) },
            { request, answer },
          );
        }
      });
    },
  );
}
