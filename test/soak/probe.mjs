// Each node of a soak test loads this file first. On SIGUSR2, the node prints what it holds after a
// full garbage collection. Without the collection, garbage would hide a small leak.
import process from "node:process";
import { getHeapSpaceStatistics, getHeapStatistics } from "node:v8";

/** The spaces with machine code, and the trusted ones with bytecode and the tables of both. */
const codeSpaces = /code|trusted/;

function sizeMiBOf(spaces) {
  return spaces.reduce((sum, space) => sum + space.space_used_size, 0) / 2 ** 20;
}

process.on("SIGUSR2", () => {
  globalThis.gc();
  // The first collection only begins to free the buffers outside the heap.
  globalThis.gc();
  const spaces = getHeapSpaceStatistics();
  const codeMiB = sizeMiBOf(spaces.filter((space) => codeSpaces.test(space.space_name)));
  const objectsMiB = sizeMiBOf(spaces) - codeMiB;
  const buffersMiB = process.memoryUsage().external / 2 ** 20;
  const heapPagesMiB = getHeapStatistics().total_physical_size / 2 ** 20;
  const timers = process.getActiveResourcesInfo().filter((kind) => kind === "Timeout").length;
  const probe = { objectsMiB, codeMiB, buffersMiB, heapPagesMiB, timers };
  process.stdout.write(`probe ${JSON.stringify(probe)}\n`);
});
