import { mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import { brotliCompressSync, brotliDecompressSync } from "node:zlib";

/** A method and a path, a body, and headers. An object is sent as JSON. */
export type Request = readonly [
  line: string,
  body?: string | object | null,
  headers?: Readonly<Record<string, string>>,
];

export interface Answer {
  readonly status: number;
  readonly body: unknown;
}

/** A data directory, and what the release that wrote it answered after opening it again. */
export interface RecordedDirectory {
  /** The content of each file, compressed with Brotli, in base64. */
  readonly files: Readonly<Record<string, string>>;
  readonly probes: readonly RecordedProbe[];
}

export interface RecordedProbe {
  readonly request: Request;
  readonly answer: Answer;
  /** Whether the answer can have new revisions, which differ from one start to the next. */
  readonly isAfterWrite: boolean;
}

/** Distance from the HTTP port of a node of `Checkout` to the port of its namespace `shop`. */
export const etcdPortOffset = 2;

/** Sends a request to a node. Paths below `/v3/` go to its port for etcd. */
export async function send(url: string, [line, body = null, headers]: Request): Promise<Answer> {
  const [method = "", path = ""] = line.split(" ");
  const isJson = typeof body === "object" && body !== null;
  const isEtcd = path.startsWith("/v3/");
  const port = Number(new URL(url).port) + (isEtcd ? etcdPortOffset : 0);
  const answer = await fetch(url.replace(/\d+$/, String(port)) + path, {
    method,
    headers: { ...(isJson ? { "content-type": "application/json" } : {}), ...headers },
    body: isJson ? JSON.stringify(body) : body,
  });
  const isDocument = answer.headers.get("content-type")?.includes("json") === true;
  return { status: answer.status, body: await (isDocument ? answer.json() : answer.text()) };
}

export async function pack(folder: string): Promise<RecordedDirectory["files"]> {
  const files: Record<string, string> = {};
  for (const entry of await readdir(folder, { recursive: true, withFileTypes: true })) {
    // LevelDB's messages are no data, and contain paths.
    if (entry.isFile() && !entry.name.startsWith("LOG")) {
      const path = join(entry.parentPath, entry.name);
      files[relative(folder, path)] = brotliCompressSync(await readFile(path)).toString("base64");
    }
  }
  return files;
}

export async function unpack(files: RecordedDirectory["files"], folder: string): Promise<void> {
  for (const [name, content] of Object.entries(files)) {
    await mkdir(dirname(join(folder, name)), { recursive: true });
    await writeFile(join(folder, name), brotliDecompressSync(Buffer.from(content, "base64")));
  }
}
