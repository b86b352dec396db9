import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { format, resolveConfig } from "prettier";
import { Checkout } from "./checkout.ts";
import { contents, users, writerTo, type Probe } from "./contents.ts";
import {
  pack,
  send,
  type RecordedDirectory,
  type RecordedProbe,
  type Request,
} from "./directory.ts";
import { formatSurface, type Surface } from "./surface.ts";

/** Lets a release write a data directory, open it again, and answer the probes. */
async function recordDirectory(
  checkout: Checkout,
  data: string,
  surface: Surface,
): Promise<RecordedDirectory> {
  const has = (route: string): boolean => surface.has(`${route} request`);
  const lists: (readonly Probe[])[] = [];
  const access = has("GET /v1/users")
    ? await checkout.run(data, (url) => users(writerTo(url, {})))
    : { probes: [], administrator: {} };
  const { administrator } = access;
  // Each start moves the earlier data from LevelDB's log to its tables, so that both have some.
  for (const { store } of contents.filter(({ route }) => has(route))) {
    lists.push(await checkout.run(data, (url) => store(writerTo(url, administrator))));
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

async function answer(
  url: string,
  list: readonly Probe[],
  identity: object,
): Promise<RecordedProbe[]> {
  const probes = [];
  let isAfterWrite = false;
  for (const [status, line, payload = null, headers = {}] of list) {
    const request: Request = [line, payload, { ...identity, ...headers }];
    const { status: actual, body } = await send(url, request);
    assert.equal(actual, status, `${line}: ${JSON.stringify(body)}`);
    isAfterWrite ||= !line.startsWith("GET") && !("idempotency-key" in headers);
    // Only the code of an error is stable.
    const stable = status < 400 ? body : { code: Object(body).code };
    probes.push({ request, answer: { status, body: stable }, isAfterWrite });
  }
  return probes;
}

const [name, root = join(import.meta.dirname, "../..")] = process.argv.slice(2);
if (name === undefined || !/^\w[\w.-]*$/.test(name)) {
  console.error("usage: node test/releases/record.ts NAME [folder of the release]");
  process.exit(2);
}

const checkout = new Checkout(resolve(root));
const data = await mkdtemp(join(tmpdir(), "flotilla-release-"));
const stem = join(import.meta.dirname, "recorded", name);
try {
  const surface = await checkout.run(data, (url) => checkout.surface(url));
  const directory = JSON.stringify(await recordDirectory(checkout, data, surface));
  const filepath = `${stem}.directory.json`;
  await writeFile(`${stem}.surface.txt`, formatSurface(surface));
  await writeFile(
    filepath,
    await format(directory, { ...(await resolveConfig(filepath)), filepath }),
  );
} finally {
  await rm(data, { recursive: true, force: true });
}
