// The runner loads this file into the process of each test file, with its settings in the URL.
import { readFileSync, writeFileSync } from "node:fs";

const settings = new URL(import.meta.url).searchParams;
const limitMs = Number(settings.get("limit_ms"));
const usageFile = settings.get("usage_file");

setTimeout(() => {
  const open = process.getActiveResourcesInfo().join(", ");
  console.error(`the test file did not end within ${limitMs} ms; still open: ${open}`);
  process.exit(1);
}, limitMs).unref();

// Workers and forked children load this file, too. The process of the test file writes last.
if (usageFile !== null && process.platform === "linux") {
  process.once("exit", () => writeFileSync(usageFile, String(processorSeconds())));
}

/** Returns the processor time of this process and of the programs that it has waited for. */
function processorSeconds(): number {
  const fields = readFileSync("/proc/self/stat", "utf8").split(") ").at(-1)?.split(" ") ?? [];
  return fields.slice(11, 15).reduce((sum, ticks) => sum + Number(ticks) / 100, 0);
}
