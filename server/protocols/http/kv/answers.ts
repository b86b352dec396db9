import { Buffer } from "node:buffer";
import type { Revision, Served } from "../../../base/api/service.ts";
import type { LiveRecord } from "../../../../storage/commands/queries.ts";
import { digestField } from "../forms/digests.ts";
import { jsonRecord } from "../forms/json-values.ts";
import type { CommandOutcome, KeyRecord } from "../../../../storage/commands/commands.ts";
import { type HeaderList, isReplay } from "../kit/responses.ts";
import type { KeyReply, HttpKeyRequest } from "./key-request.ts";
import { sessionHeader } from "../forms/session-token.ts";

/**
 * Returns the headers of an answer about one key. They contain the shard, the node that served the
 * request, and the client's next session token.
 */
export function servedHeaders(
  request: HttpKeyRequest,
  reply: KeyReply,
  served: Served<{ readonly revision: Revision }>,
): HeaderList {
  const headers = reply.commonHeaders();
  headers.push(
    "Flotilla-Shard",
    String(served.shard),
    "Flotilla-Served-By",
    served.servedBy,
    ...sessionHeader(request.headers, served),
  );
  if (served.stalenessMs > 0) {
    const isKnown = Number.isFinite(served.stalenessMs);
    headers.push(
      "Flotilla-Staleness-Ms",
      isKnown ? String(Math.round(served.stalenessMs)) : "unknown",
    );
  }
  return headers;
}

/** Adds the headers that describe a key. */
export function recordHeaders(headers: HeaderList, record: LiveRecord): void {
  headers.push(
    "ETag",
    `"${record.modRevision}"`,
    "Flotilla-Revision",
    String(record.modRevision),
    "Flotilla-Create-Revision",
    String(record.createRevision),
    "Flotilla-Version",
    String(record.version),
  );
  if (record.expiresInMs !== null) {
    headers.push(
      "Flotilla-Ttl-Ms",
      String(record.ttlMs),
      "Flotilla-Expires-In-Ms",
      String(Math.ceil(record.expiresInMs)),
    );
  }
}

/** Sends the result of a command that has changed a key. */
export function sendChange(
  request: HttpKeyRequest,
  reply: KeyReply,
  served: Served<{ readonly revision: Revision; readonly replayed: boolean }>,
  change: {
    readonly status: number;
    /** The key's new revision. Null if the key no longer exists. */
    readonly etag: Revision | null;
    /** The digest of the value that was stored. */
    readonly sha256?: Uint8Array | undefined;
    readonly body: string;
  },
): void {
  const { body } = change;
  const headers = servedHeaders(request, reply, served);
  headers.push(
    "Content-Type",
    "application/json",
    "Content-Length",
    String(Buffer.byteLength(body)),
  );
  if (change.etag !== null) {
    headers.push("ETag", `"${change.etag}"`, "Flotilla-Revision", String(change.etag));
  }
  if (change.sha256 !== undefined) {
    headers.push("Repr-Digest", digestField(change.sha256));
  }
  if (isReplay(request, served.value.replayed)) {
    headers.push("Flotilla-Replayed", "true");
  }
  reply.send(change.status, headers, body);
}

/**
 * Returns the member `previous` of a JSON answer, with a comma before it. Returns an empty string
 * if the client did not ask for it. A repeated request gets `previous_omitted` instead if the
 * record was too large to keep.
 */
export function previousMember(
  wanted: boolean,
  previous: KeyRecord | null,
  { isAbridged }: Pick<CommandOutcome, "isAbridged">,
): string {
  if (!wanted) {
    return "";
  }
  return isAbridged
    ? ',"previous_omitted":true'
    : `,"previous":${JSON.stringify(previous && jsonRecord(previous))}`;
}
