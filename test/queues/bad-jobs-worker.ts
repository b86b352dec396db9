/** A worker of `bad-jobs.ts` in TypeScript. The value of a job is its number and its kind. */
import { writeSync } from "node:fs";
import { Flotilla, tokenFile } from "../../client/index.ts";

const client = new Flotilla({
  endpoints: [process.env["PROXY_URL"] ?? ""],
  token: tokenFile(process.env["JWT_FILE"] ?? ""),
});
const stop = new AbortController();
process.once("SIGTERM", () => stop.abort());
const options = { ttl: "5s", attempts: 3, backoff: "100ms", failed: "failed/" } as const;
await client.work("jobs/", { ...options, concurrency: 4, signal: stop.signal }, async (job) => {
  const [number, kind] = job.entry.text().split(" ");
  writeSync(1, `${number}\n`);
  if (kind === "kills") {
    process.kill(process.pid, "SIGKILL");
  } else if (kind === "fails") {
    throw new Error("bad job");
  }
  await job.finish([{ op: "increment", key: `count/${number}` }]);
});
await client.close();
