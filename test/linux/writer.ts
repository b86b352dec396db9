// Runs on a machine of the test. Writes new keys until its input closes, and prints a line for each
// acknowledged write. The test compares these lines with the keys that the cluster has.
import { readFileSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { Flotilla } from "../../client/index.ts";
import { limits } from "../support/limits.ts";

await using client = new Flotilla({
  endpoints: ["n1", "n2", "n3"].map((name) => `https://${name}:8080`),
  tls: { ca: readFileSync("certs/ca.crt", "utf8") },
  token: readFileSync("ann.token", "utf8").trim(),
  timeout: limits.settleMs,
});
process.stdin.resume();
for (let count = 0; !process.stdin.readableEnded; count++) {
  // A write that fails ends the program, and with it the test.
  await client.put(`written/${count}`, String(count));
  console.log(`written/${count}`);
  await delay(20);
}
