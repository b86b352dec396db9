import { UsageError, type Input } from "../base/input.ts";
import { formatOf, print, printJson, report } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";

/** Prints the leader zones, or `auto` if there are none. */
export async function show(input: Input, { client }: Connection): Promise<void> {
  const zones = await client.cluster.leaderZones();
  if (formatOf(input) === "json") {
    printJson({ leader_zones: zones });
  } else {
    print(zones.join(",") || "auto");
  }
}

/** Names the zones in which leaders should be. */
export async function set(input: Input, { client }: Connection): Promise<void> {
  const zones = input.rest.flatMap((word) => word.split(",")).map((zone) => zone.trim());
  if (zones.includes("")) {
    throw new UsageError("a zone needs a name; `flotilla leaders auto` clears the list");
  }
  const twice = zones.find((zone, at) => zones.indexOf(zone) < at);
  if (twice !== undefined) {
    throw new UsageError(`the zone ${twice} is named twice`);
  }
  const note = await store(zones, client);
  report(
    input,
    { leader_zones: zones },
    `leaders will be in ${zones.join(", or else in ")}${note}`,
  );
}

/** Ends the preference for zones. */
export async function auto(input: Input, { client }: Connection): Promise<void> {
  const note = await store([], client);
  report(input, { leader_zones: [] }, `leaders will stay near their majority${note}`);
}

/** Stores the zones. Resolves to a note if they are the same: only a change ends transfers. */
async function store(zones: readonly string[], { cluster }: Connection["client"]): Promise<string> {
  const before = await cluster.leaderZones();
  await cluster.setLeaderZones(zones);
  return before.join() === zones.join()
    ? ", as before. Leaders chosen with `flotilla transfer` stay until the list changes"
    : "";
}
