import { setTimeout as delay } from "node:timers/promises";
import type { Firewalls } from "../support/firewalls.ts";

/** Rules of nftables. */
export const rules = {
  reset: "reject with tcp reset",
  loss: "numgen random mod 100 < 20 drop",
  large: "meta length > 1400 drop",
} as const;

/** Cuts a node off for 1.5 s, and lets it talk for as long, until `signal` aborts. */
export async function flap(firewalls: Firewalls, id: string, signal: AbortSignal): Promise<void> {
  while (!signal.aborted) {
    firewalls.separate(id, "drop");
    await delay(1500);
    firewalls.heal();
    await delay(1500);
  }
}
