import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { Checkout } from "./checkout.ts";
import { formatSurface } from "./surface.ts";

const [name, root = join(import.meta.dirname, "../..")] = process.argv.slice(2);
if (name === undefined || !/^\w[\w.-]*$/.test(name)) {
  console.error("usage: node test/releases/record.ts NAME [folder of the release]");
  process.exit(2);
}

const checkout = new Checkout(resolve(root));
const data = await mkdtemp(join(tmpdir(), "flotilla-release-"));
try {
  const node = await checkout.start(data);
  const surface = formatSurface(await checkout.surface(node.url).finally(node.stop));
  await writeFile(join(import.meta.dirname, "recorded", `${name}.surface.txt`), surface);
} finally {
  await rm(data, { recursive: true, force: true });
}
