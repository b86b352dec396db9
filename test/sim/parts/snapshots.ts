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

/** Clients that list all keys as of one moment, in pages through any nodes. */
export function snapshotLists(stage: Stage): Part {
  const { chronicle, generation, time } = stage;
  const random = stage.random.fork();
  const loops = new Loops(stage, random);
  const lists: SeenList[] = [];
  const list = async (): Promise<void> => {
    const [known, limit, seen] = [
      chronicle.revision,
      random.pick([3, 10, 1000]),
      new Array<SeenKey>(),
    ];
    const range = {
      prefix: bytes(""),
      end: null,
      delimiter: null,
      keysOnly: false,
      limit,
      bytesMax: 2 ** 20,
    };
    let place: Pick<ScanRequest, "start" | "moment"> = { start: bytes("") };
    for (let hasMore = true; hasMore; await time.pause(random.next() * 5)) {
      const request = { ...range, ...place, consistency: { type: "linearizable" } } as const;
      const ending = await stage.request(
        "keys",
        false,
        async ({ keyspace }, call) => {
          const listing = await keyspace.snapshot(request, call);
          const page: SeenKey[] = [];
          for (let next; page.length < limit && (next = await listing.next())?.type === "item";) {
            page.push({ key: next.key, ...next.record });
          }
          return {
            page,
            hasMore: await listing.hasMore(),
            start: listing.position,
            moment: listing.moment,
          };
        },
        generation,
      );
      if (ending.type !== "done") {
        return;
      }
      seen.push(...ending.value.page);
      [place, hasMore] = [ending.value, ending.value.hasMore];
    }
    const revision = place.moment?.revision ?? assert.fail("a snapshot has a moment");
    check(
      revision >= known || stage.recoveryTerm > 0,
      "snapshots",
      () => `${revision} is before ${known}`,
    );
    lists.push({ revision, seen });
  };
  return {
    work: () => loops.repeat(60, list),
    stop: loops.stop,
    check: () => checkLists(stage, lists),
  };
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
        found.get(key) === expected,
        "snapshots",
        () => `${key} is ${found.get(key)} at ${revision}, not ${expected}`,
      );
    }
    stage.count("checked", "snapshots");
  }
}
