import type { HostileCase, Target } from "../hostile-case.ts";
import { crowd, send } from "../sockets.ts";

const operations = 128;

function fill(target: Target, fields: { readonly ttl?: string }): Promise<void> {
  return crowd(target, 50, (place, round) => {
    const batch = Array.from({ length: operations }, (_, at) => ({
      op: "put",
      key: `{one}${place}/${round}/${at}`,
      value: "x",
      ...fields,
    }));
    return send(target, {
      method: "POST",
      path: "/v1/batch",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ operations: batch }),
    });
  });
}

export const smallValues: HostileCase = {
  name: "small-values",
  does: "fills one prefix of one shard with small values, in 50 batches at a time",
  stored: "nothing",
  attack: (target) => fill(target, {}),
};

/** The keys expire during the trial, because a deadline needs memory while its key lives. */
export const expiringValues: HostileCase = {
  name: "expiring-values",
  does: "fills one prefix of one shard with small values that expire after 2 seconds",
  stored: "nothing",
  // A shard removes about 5,000 keys per second, which is less than the attack writes.
  lingerSeconds: 30,
  attack: (target) => fill(target, { ttl: "2s" }),
};
