import assert from "node:assert/strict";
import type { ScanRequest } from "../../../server/data/keyspace/listing.ts";
import { contentOf, type SeenKey } from "../engine/chronicle.ts";
import type { Part } from "../engine/part.ts";
import type { Stage } from "../engine/stage.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { check } from "../violation.ts";
import { Loops } from "./loops.ts";

interface SeenList {
  readonly revision: number;
  readonly seen: readonly SeenKey[];
}

const allKeys = {
  prefix: bytes(""),
  delimiter: null,
  keysOnly: false,
  bytesMax: 2 ** 20,
  consistency: { type: "linearizable" },
} as const;

/** Clients that list and count all keys as of one moment, in pages through any nodes. */
export function snapshotLists(stage: Stage): Part {
  const { chronicle, generation, time } = stage;
  const random = stage.random.fork();
  const loops = new Loops(stage, random);
  const lists: SeenList[] = [];
  let turns = 0;
  const list = async (): Promise<void> => {
    const known = chronicle.revision;
    const limit = random.pick([3, 10, 1000]);
    const seen = new Array<SeenKey>();
    const range = { ...allKeys, limit };
    const reverse = turns++ % 3 === 1;
    let place: Pick<ScanRequest, "start" | "end" | "moment"> = { start: bytes(""), end: null };
    for (let hasMore = true; hasMore; await time.pause(random.next() * 5)) {
      const request = { ...range, ...place, reverse };
      const ending = await stage.request(
        "keys",
        false,
        async ({ keyspace }, call) => {
          const listing = await keyspace.snapshot(request, call);
          const page: SeenKey[] = [];
          await listing.forEach(
            (item) => "key" in item && page.push({ key: item.key, ...item.record }) < limit,
          );
          return {
            page,
            hasMore: await listing.hasMore(),
            start: reverse ? request.start : listing.position,
            end: reverse ? listing.position : null,
            moment: listing.moment,
          };
        },
        generation,
      );
      if (ending.type !== "done") {
        return;
      }
      seen.push(...ending.value.page);
      place = ending.value;
      hasMore = ending.value.hasMore;
    }
    const revision = place.moment?.revision ?? assert.fail("a snapshot has a moment");
    check(
      revision >= known || stage.recoveryTerm > 0,
      "snapshots",
      () => `${revision} is before ${known}`,
    );
    lists.push({ revision, seen });
    if (turns % 3 === 0) {
      await checkCount(
        stage,
        generation,
        { ...range, moment: place.moment, start: bytes(""), end: null },
        seen.length,
      );
    }
  };
  return {
    work: () => loops.repeat(60, list),
    stop: loops.stop,
    check: () => checkLists(stage, lists),
  };
}

/** Counts the keys of a moment at which a list has shown `listed` keys. */
async function checkCount(
  stage: Stage,
  generation: Stage["generation"],
  range: ScanRequest,
  listed: number,
): Promise<void> {
  let sum = 0;
  for (let next: Uint8Array | null = range.start; next !== null;) {
    const request: ScanRequest = { ...range, start: next };
    const ending = await stage.request(
      "keys",
      false,
      ({ keyspace }, call) => keyspace.count(request, call),
      generation,
    );
    if (ending.type !== "done" || stage.recoveryTerm > 0) {
      return;
    }
    sum = sum + ending.value.count;
    next = ending.value.next;
  }
  // A count may include overdue keys.
  const revision = range.moment?.revision ?? 0;
  const hidden = [...stage.chronicle.changes.values()].filter(
    (all) => all.findLast((it) => (it.revision ?? 0) <= revision)?.mayBeHidden,
  );
  const isRight = sum >= listed && sum <= listed + hidden.length;
  check(isRight, "snapshots", () => `${listed} keys count as ${sum}`);
  stage.count("checked", "snapshot counts");
}

function checkLists(stage: Stage, lists: readonly SeenList[]): void {
  const { chronicle } = stage;
  // A recovery loses changes, and a restore brings keys without them.
  const keys = [...chronicle.changes].filter(([, all]) => all.every((it) => it.revision !== null));
  for (const { revision, seen } of stage.recoveryTerm === 0 ? lists : []) {
    const found = new Map(seen.map((it) => [text(it.key), `${contentOf(it)}@${it.modRevision}`]));
    check(found.size === seen.length, "snapshots", () => "a key appears twice");
    for (const [key, all] of keys) {
      const last = all.findLast((it) => (it.revision ?? 0) <= revision);
      const expected =
        typeof last?.content === "string" ? `${last.content}@${last.revision}` : undefined;
      check(
        found.get(key) === expected || (!found.has(key) && last?.mayBeHidden === true),
        "snapshots",
        () => `${key} is ${found.get(key)} at ${revision}, not ${expected}`,
      );
    }
    stage.count("checked", "snapshots");
  }
}
