import {
  type BackupRecord,
  blockOf,
  decodeBlock,
  RecordWriter,
} from "../../../storage/backup/records/records.ts";
import type { Caller } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import { FlotillaError } from "../../base/errors.ts";
import { type Document, parseDocument, paths } from "../../connection/http/wire.ts";
import { refusal } from "../base/failure.ts";
import { sizeText } from "../base/output.ts";

/** Time that a node gets for a request, in addition to the usual limit. */
const workMs = 8000;
/** No proxy is expected to refuse a body of this size. */
const safeBodyBytes = 16 * 1024;
/** A field that a node's answer always has, by the end of the route. A proxy's answer lacks it. */
const expectedFields: Readonly<Record<string, string>> = {
  restores: "needs_records",
  records: "written_keys",
  prefix: "written_keys",
  contents: "items",
  standby: "needs_records",
  finish: "complete",
  abandon: "complete",
  switchover: "switchover",
};

/** Sends records in one request, which may be repeated. Returns the answer. */
export async function post(
  caller: Caller,
  path: string,
  body: Uint8Array,
  moreHeaders: Readonly<Record<string, string>> = {},
): Promise<Document> {
  const headers = { "content-type": "application/octet-stream", ...moreHeaders };
  const request = { path, headers, body, waitMs: workMs };
  try {
    const answer = await caller.call({ ...request, method: "POST", kind: "write" });
    const field = expectedFields[path.split("?")[0]?.split("/").at(-1) ?? ""];
    return field === undefined ? parseDocument(answer.body) : answerWith(answer, field);
  } catch (error) {
    throw error instanceof FlotillaError && error.status === 413 && error.code === "bad_answer"
      ? new ProxyLimit(body.length)
      : error;
  }
}

/** Something between the command and the nodes has answered 413. */
class ProxyLimit extends Error {
  constructor(bytes: number) {
    super(
      `a proxy refuses requests of ${sizeText(bytes)} (status 413), and a part of this backup cannot be sent in smaller ones. ` +
        "Raise its limit, which is client_max_body_size in nginx, or give the addresses of the nodes with --endpoints",
    );
  }
}

/** Throws if a proxy refuses requests of this size. Changes nothing. */
export async function checkRequestSize(caller: Caller, bytes: number): Promise<void> {
  if (bytes > safeBodyBytes) {
    // The request names no restore, so a node refuses it, too, but with another status.
    await post(caller, `${paths.restores}/records`, new Uint8Array(bytes)).catch(
      (error: unknown) => {
        if (error instanceof ProxyLimit) {
          throw refusal(error.message);
        }
      },
    );
  }
}

/** Sends records, and divides the bodies that are too large for a proxy. */
export class SplittingSender {
  readonly #caller: Caller;
  /** Half the size of the smallest body that was refused. */
  #bytesMax = Infinity;

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Sends the records of a body in their order. Returns the answer of each request. */
  async post(path: string, body: Uint8Array): Promise<Document[]> {
    let halves = body.length > this.#bytesMax ? halvesOf(body) : null;
    if (halves === null) {
      try {
        return [await post(this.#caller, path, body)];
      } catch (error) {
        halves = error instanceof ProxyLimit ? halvesOf(body) : null;
        if (halves === null) {
          throw error;
        }
        this.#bytesMax = Math.min(this.#bytesMax, body.length / 2);
      }
    }
    return [...(await this.post(path, halves[0])), ...(await this.post(path, halves[1]))];
  }
}

/** Returns two bodies that stand alone, or null. Each repeats the namespace and the TTL groups. */
function halvesOf(body: Uint8Array): readonly [Uint8Array, Uint8Array] | null {
  const records = decodeBlock(Buffer.from(body));
  const used = groupsOfKeys(records);
  const isContext = (record: BackupRecord, groups: ReadonlySet<string>): boolean =>
    record.type === "namespace" || (record.type === "group" && groups.has(latin1Of(record.name)));
  const items = records.filter((record) => !isContext(record, used));
  const bodyOf = (part: readonly BackupRecord[]): Uint8Array => {
    const groups = groupsOfKeys(part);
    const writer = new RecordWriter();
    [...records.filter((each) => isContext(each, groups)), ...part].forEach((each) =>
      writer.add(each),
    );
    return writer.take();
  };
  const middle = Math.floor(items.length / 2);
  return middle === 0 ? null : [bodyOf(items.slice(0, middle)), bodyOf(items.slice(middle))];
}

function groupsOfKeys(records: readonly BackupRecord[]): ReadonlySet<string> {
  return new Set(
    records.flatMap((each) => (each.type === "key" && each.group ? latin1Of(each.group) : [])),
  );
}

/** Returns a name as a key of a map. */
export function latin1Of(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString("latin1");
}

/** Finds the size of the largest request that a `SplittingSender` cannot divide. */
export class LargestRequest {
  #record: BackupRecord | null = null;
  #contentBytes = 0;
  /** Size of the largest record that may have to accompany another one. */
  #contextBytes = 0;

  add(record: BackupRecord): void {
    if (record.type === "group" || record.type === "namespace") {
      this.#contextBytes = Math.max(this.#contextBytes, blockOf(record).length);
    }
    const content = "value" in record ? record.value : "bytes" in record ? record.bytes : null;
    const bytes = (content?.length ?? 0) + ("key" in record ? record.key.length : 0);
    if (bytes > this.#contentBytes) {
      this.#record = record;
      this.#contentBytes = bytes;
    }
  }

  get bytes(): number {
    const record = this.#record;
    const hasContext = record?.type === "namespace_key" || (record?.type === "key" && record.group);
    return record === null ? 0 : blockOf(record).length + (hasContext ? this.#contextBytes : 0);
  }
}
