import type { PutResult } from "../../base/operations.ts";
import { encodeValue, fixedKey, keyBytes, type Key, type Value } from "../../base/values.ts";
import { type ApiAnswer, type ApiRequest, type Caller } from "../../connection/caller.ts";
import { digestHeaders } from "../../connection/http/large-headers.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import { withTransferSlot } from "../large/attempts.ts";
import { inMemory, isStreamed, smallBytesMax, sourceOf } from "../large/source.ts";
import type { StreamedValue } from "../large/source.ts";
import { checkSize, upload } from "../large/upload.ts";
import type { PutOptions } from "../shared/options.ts";
import { noteWritten } from "./group-keys.ts";

/** The parts of a write that its key, its value and its options do not determine. */
export type PutExtras = Pick<ApiRequest, "headers" | "name" | "priority"> & {
  readonly query?: wire.QueryParameters;
};

/** Stores a value: a small one with an ordinary request, and a large one with an upload. */
export async function putValue(
  caller: Caller,
  given: Key,
  value: Value | StreamedValue,
  options: PutOptions,
  { query, ...extras }: PutExtras = {},
): Promise<PutResult> {
  const { sizeBytes = null, sha256, allowEmpty } = options;
  const key = fixedKey(given);
  const encoded = isStreamed(value) ? null : encodeValue(value);
  const path = wire.keyPath(key, {
    ...wire.ttlQuery(options.ttl),
    ...wire.startQuery(options),
    previous: options.previous,
    ...query,
  });
  const source =
    encoded === null
      ? await sourceOf(value as StreamedValue, sizeBytes, (chunk) =>
          caller.waitForProgram(chunk, options),
        )
      : inMemory(encoded.bytes, encoded.contentType);
  const { bytes } = source;
  const mayBeUsed = source.isEmptyStream === true && sizeBytes === null && sha256 === undefined;
  if (mayBeUsed && allowEmpty !== true) {
    throw new TypeError(
      "the stream has no bytes, and may have been read before; set allowEmpty to store it",
    );
  }
  const headers = {
    [wire.headerNames.contentType]: options.contentType ?? source.contentType,
    ...extras.headers,
    ...wire.fenceHeaders(options.fence),
    ...digestHeaders(sha256),
  };
  const request = { ...extras, path, key: keyBytes(key), headers };
  checkSize(source.sizeBytes ?? 0, sizeBytes);
  let answer: ApiAnswer;
  if (bytes === undefined) {
    answer = await upload(caller, request, source, options).finally(() => source.close());
  } else if (bytes.length > smallBytesMax) {
    answer = await withTransferSlot(caller, options, async () => {
      const hash = caller.transport.sha256();
      for await (const piece of source.read()) {
        hash.update(piece);
      }
      const checked = { ...digestHeaders(hash.digest("hex")), ...headers };
      return upload(caller, { ...request, headers: checked }, source, options);
    });
  } else {
    const combine = sha256 === undefined ? "if-busy" : undefined;
    const whole = { method: "PUT", kind: "write", combine, body: bytes, ...request } as const;
    answer = await caller.call(whole, options);
    options.onProgress?.({ doneBytes: bytes.length, totalBytes: bytes.length });
  }
  const result = wire.putResultOf(key, answerWith(answer, "revision"));
  // Only a new job has a name. It is meant to disappear, so no announcement may bring it back.
  if (extras.name === undefined) {
    noteWritten(caller, key, options.ttl);
  }
  return result;
}

/** Stores a value if its key has this revision, or does not exist. A delayed job stays delayed. */
export function replaceValue(
  caller: Caller,
  key: Key,
  revision: string | null,
  value: Value | StreamedValue,
  options: PutOptions,
): Promise<PutResult> {
  return putValue(caller, key, value, options, { headers: wire.conditionHeaders(revision) });
}
