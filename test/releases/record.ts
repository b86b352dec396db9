import { existsSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { formatted } from "../../scripts/lib/formatted.ts";
import { freePorts } from "../support/cluster.ts";
import { recordBackup } from "./backup.ts";
import { writeArchive } from "./archive.ts";
import { Checkout } from "./checkout.ts";
import { contents, users, writerTo, type Probe } from "./contents.ts";
import { pack, type RecordedDirectory } from "./directory.ts";
import { recordKilled } from "./killed.ts";
import { answer } from "./probes.ts";
import { formatSurface, type Surface } from "./surface.ts";

/** Lets a release write a data directory, open it again, and answer the probes. */
async function recordDirectory(
  checkout: Checkout,
  folder: string,
  surface: Surface,
): Promise<RecordedDirectory> {
  const data = join(folder, "data");
  const continuous = [`--backup-target=${join(folder, "backups")}`, "--backup-continuous"];
  continuous.push("--backup-segment-interval=1s");
  // Nobody logs in, so the issuer need not run.
  const issuer = [`--login-issuer=corp=https://127.0.0.1:${await freePorts(1)}`];
  const flagsFor = { "continuous backup": continuous, issuer: [...issuer, "--login-audience=a"] };
  const has = (route: string): boolean => surface.has(`${route} request`);
  const lists: (readonly Probe[])[] = [];
  const access = has("GET /v1/users")
    ? await checkout.run(data, (url) => users(writerTo(url, {})))
    : { probes: [], administrator: {} };
  const { administrator } = access;
  const cluster = await checkout.run(data, (url) =>
    writerTo(url, administrator)("GET /v1/cluster"),
  );
  const level = Number(cluster["feature_level"] ?? 1);
  const stored = contents.filter((each) => has(each.route) && (each.level ?? 1) <= level);
  // Each start moves the earlier data from LevelDB's log to its tables, so that both have some.
  for (const { store, needs } of stored) {
    const flags = needs === undefined ? [] : flagsFor[needs];
    lists.push(await checkout.run(data, (url) => store(writerTo(url, administrator)), flags));
  }
  lists.push(access.probes);
  const files = await pack(data);
  return checkout.run(data, async (url) => {
    const probes = [];
    for (const list of lists) {
      probes.push(...(await answer(url, list, administrator)));
    }
    return { files, probes };
  });
}

const [name, root = join(import.meta.dirname, "../..")] = process.argv.slice(2);
if (name === undefined || !/^\w[\w.-]*$/.test(name)) {
  console.error("usage: node test/releases/record.ts NAME [folder of the release]");
  process.exit(2);
}

const checkout = new Checkout(resolve(root));
const folder = await mkdtemp(join(tmpdir(), "flotilla-release-"));
const stem = join(import.meta.dirname, "recorded", name);

async function writeJson(filepath: string, value: object): Promise<void> {
  await writeFile(filepath, await formatted(filepath, JSON.stringify(value)));
}

try {
  const surface = await checkout.run(join(folder, "data"), (url) => checkout.surface(url));
  await writeFile(`${stem}.surface.txt`, formatSurface(surface));
  await writeJson(`${stem}.directory.json`, await recordDirectory(checkout, folder, surface));
  await writeArchive(`${name}.killed`, await recordKilled(checkout, join(folder, "killed")));
  if (existsSync(join(checkout.root, "client/python"))) {
    await writeFile(`${stem}.python.txt`, formatSurface(await checkout.pythonSurface()));
  }
  if (surface.get("settings")?.has("--backup-continuous") === true) {
    const empty = await mkdtemp(join(folder, "backup-"));
    const hasLevel6 = surface.has("PUT /v1/users/{}/limit request");
    await writeJson(`${stem}.backup.json`, await recordBackup(checkout, empty, hasLevel6));
  }
} finally {
  await rm(folder, { recursive: true, force: true });
}
