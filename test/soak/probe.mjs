// Each node of a soak test loads this file first. On SIGUSR2, the node prints what it holds after a
// full garbage collection. Without the collection, garbage would hide a small leak.
import process from "node:process";

process.on("SIGUSR2", () => {
  globalThis.gc();
  // The first collection only begins to free the buffers outside the heap.
  globalThis.gc();
  const { heapUsed, external } = process.memoryUsage();
  const timers = process.getActiveResourcesInfo().filter((kind) => kind === "Timeout").length;
  const [heapMiB, buffersMiB] = [heapUsed / 2 ** 20, external / 2 ** 20];
  process.stdout.write(`probe ${JSON.stringify({ heapMiB, buffersMiB, timers })}\n`);
});
