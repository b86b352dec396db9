// test/run.ts loads this file into the process of each test file, with the limit in its URL.
const limitMs = Number(new URL(import.meta.url).searchParams.get("ms"));

setTimeout(() => {
  const open = process.getActiveResourcesInfo().join(", ");
  console.error(`the test file did not end within ${limitMs} ms; still open: ${open}`);
  process.exit(1);
}, limitMs).unref();
