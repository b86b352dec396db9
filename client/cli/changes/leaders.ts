import { UsageError, type Input } from "../input.ts";
import { formatOf, print, printJson, report } from "../output.ts";
import type { Connection } from "../settings.ts";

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
  await client.cluster.setLeaderZones(zones);
  report(input, { leader_zones: zones }, `leaders will be in ${zones.join(", or else in ")}`);
}

/** Ends the preference for zones. */
export async function auto(input: Input, { client }: Connection): Promise<void> {
  await client.cluster.setLeaderZones([]);
  report(input, { leader_zones: [] }, "leaders will stay near their majority");
}
