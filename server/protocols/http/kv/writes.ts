import { hash } from "node:crypto";
import type { Revision } from "../../../base/api/service.ts";
import {
  type IdempotencyKey,
  numberDigitsMax,
  type PutCommand,
  type TtlChange,
} from "../../../../storage/commands/commands.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { conditionOf, fenceOf, idempotencyKeyOf, idempotencyOf } from "../forms/conditions.ts";
import { parseTtl, ttlForm, ttlPattern, ttlExcess } from "../forms/duration.ts";
import { hasDigest, wantsDigest } from "../forms/digests.ts";
import {
  jsonKey,
  jsonLarge,
  jsonTouch,
  jsonValue,
  type LargeSummary,
} from "../forms/json-values.ts";
import { previousMember, sendChange } from "./answers.ts";
import type { CommandRequest } from "../../../data/keyspace/operations.ts";
import type { CommandAnswer } from "../../../data/keyspace/results.ts";
import { queryForm, switchParameter, textParameter, type Parameter } from "../forms/query.ts";
import { conditionFor, touchTtlOf } from "../forms/kept-ttl.ts";
import type { KeyReply, HttpKeyRequest } from "./key-request.ts";
import {
  callOf,
  commonParameters,
  key64Parameter,
  refuseBody,
  type RouteKit,
} from "../kit/route-kit.ts";
import {
  atDescription,
  atForm,
  delayDescription,
  delayForm,
  delayPattern,
  jobOfPut,
  jobStateDescription,
  parseDelay,
  delayExcess,
} from "../forms/delay.ts";
import { parseTime } from "../../../../storage/backup/records/job-json.ts";

/** Content type of a value if the client sent none. */
export const defaultContentType = "application/octet-stream";

const nothing = new Uint8Array(0);
const contentTypeCharactersMax = 255;

/** Returns the query parameters of the routes that change one key, by operation. */
export function writeForms(kit: RouteKit) {
  const common = {
    ...commonParameters(kit.config),
    key64: key64Parameter(),
    redirect: redirectParameter(),
  };
  const operation = textParameter({
    description: "What to do with the key.",
    allowed: "increment, append, touch or acknowledge",
    otherwise: null,
    read: (text) => text,
  });
  const ttl = ttlParameter(
    "Time to live. `new:30s` is only for a new key, `keep` leaves the deadline alone, `none` lifts it, `group:NAME` lets the key expire with a TTL group.",
  );
  const previous = switchParameter("Also return the previous record.");
  return {
    put: queryForm({
      ...common,
      ttl,
      previous,
      delay: textParameter({
        description: delayDescription,
        allowed: delayForm,
        pattern: delayPattern,
        otherwise: null,
        read: parseDelay,
        excess: delayExcess,
      }),
      at: textParameter({
        description: atDescription,
        allowed: atForm,
        otherwise: null,
        read: parseTime,
      }),
      job_state: textParameter({
        description: jobStateDescription,
        allowed: "a JSON object",
        otherwise: null,
        read: parseJson,
      }),
    }),
    delete: queryForm({ ...common, previous }),
    increment: queryForm({ ...common, op: operation, ttl, by: byParameter() }),
    append: queryForm({ ...common, op: operation, ttl }),
    touch: queryForm({
      ...common,
      op: operation,
      ttl,
      record: switchParameter("With touch: also return the record."),
    }),
    acknowledge: queryForm({ ...common, op: operation }),
  };
}

/** The result of `writeForms`. */
export type WriteForms = ReturnType<typeof writeForms>;

/** Returns the parameter `redirect`, which sends the client to the leader instead of forwarding. */
export function redirectParameter(): Parameter<boolean> {
  return switchParameter("Answer 307 to the shard's leader instead of forwarding.");
}

function ttlParameter(description: string): Parameter<TtlChange | undefined> {
  const { schema, allowed, read } = textParameter<TtlChange, null>({
    description,
    allowed: ttlForm,
    pattern: ttlPattern,
    otherwise: null,
    read: parseTtl,
  });
  return { schema, allowed, read, excess: ttlExcess, otherwise: undefined };
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text) ?? undefined;
  } catch {
    return undefined;
  }
}

function byParameter(): Parameter<bigint> {
  const { schema, allowed, read } = textParameter<bigint, null>({
    description: "Number to add. Default: 1.",
    allowed: `a decimal integer of up to ${numberDigitsMax} digits`,
    otherwise: null,
    read: (text) =>
      /^-?\d+$/.test(text) && text.length <= numberDigitsMax ? BigInt(text) : undefined,
  });
  return { schema, allowed, otherwise: 1n, read: (bytes) => withoutNull(read(bytes)) };
}

function withoutNull(result: { value: bigint | null } | null): { value: bigint } | null {
  return result === null || result.value === null ? null : { value: result.value };
}

/** A request that changes one key. */
export interface WriteRequest<Form> {
  readonly request: HttpKeyRequest;
  readonly reply: KeyReply;
  readonly key: Uint8Array;
  readonly form: Form;
  /** Whether the node has chosen the key, so that the answer must name it. */
  readonly isKeyNew?: boolean;
}

/** A request for the operation `Name`. */
export type WriteOf<Name extends keyof WriteForms> = WriteRequest<
  ReturnType<WriteForms[Name]["parse"]>
>;

/** Answers PUT: stores the body as the value of the key. */
export async function put(kit: RouteKit, write: WriteOf<"put">): Promise<void> {
  sendPut(write, await execute(kit, write, putOf(write)), null);
}

/** Returns the command of a PUT. Its value is empty if the body is a stream. */
export function putOf({ request, key, form }: WriteOf<"put">): PutCommand {
  const ttl = form.ttl ?? null;
  const condition = conditionFor(form.ttl, conditionOf(request.headers));
  const isWriteBack = condition?.type === "revision_in";
  return {
    type: "put",
    key,
    value: bodyOf(request),
    contentType: contentTypeOf(request),
    ttlMs: ttl,
    condition,
    fence: fenceOf(request.headers),
    wantPrevious: form.previous,
    ...jobOfPut(form, { ttl, isWriteBack }),
  };
}

/** Sends the answer to a PUT. `large` is null if it has stored an ordinary value. */
export function sendPut(
  { request, reply, key, form, isKeyNew }: WriteOf<"put">,
  served: CommandAnswer<"put">,
  large: LargeSummary | null,
): void {
  const { result } = served.value;
  const { headers } = request;
  const isHashed = large === null && (hasDigest(headers) || wantsDigest(headers));
  const summary = large === null ? "" : `,"large":${JSON.stringify(jsonLarge(large))}`;
  const previous = previousMember(form.previous, result.previous, served.value);
  const name = isKeyNew ? `${JSON.stringify(jsonKey(key)).slice(1, -1)},` : "";
  sendChange(request, reply, served, {
    status: result.created ? 201 : 200,
    etag: result.revision,
    sha256: isHashed ? hash("sha256", bodyOf(request), "buffer") : large?.sha256,
    body: `{${name}${changeMembers(result)}${summary}${previous}}\n`,
  });
}

/** Answers DELETE. The status is 200 even if the key did not exist. */
export async function remove(kit: RouteKit, write: WriteOf<"delete">): Promise<void> {
  const { request, reply, key, form } = write;
  refuseBody(request.body, "DELETE");
  const served = await execute(kit, write, {
    type: "delete",
    key,
    condition: conditionOf(request.headers),
    fence: fenceOf(request.headers),
    wantPrevious: form.previous,
  });
  const { deleted, rewritten, revision, previous } = served.value.result;
  sendChange(request, reply, served, {
    status: 200,
    etag: null,
    body: `{"deleted":${deleted},${rewritten ? '"rewritten":true,' : ""}"revision":"${revision}"${previousMember(form.previous, previous, served.value)}}\n`,
  });
}

/**
 * Answers POST ?op=increment: adds `by` to a decimal number. The result is exact even for numbers
 * that JavaScript's `number` type would round.
 */
export async function increment(kit: RouteKit, write: WriteOf<"increment">): Promise<void> {
  const { request, reply, key, form } = write;
  refuseBody(request.body, "increment");
  const served = await execute(kit, write, {
    type: "increment",
    key,
    by: form.by,
    ttlMs: form.ttl === undefined ? "keep" : form.ttl,
    condition: conditionFor(form.ttl, conditionOf(request.headers)),
    fence: fenceOf(request.headers),
  });
  const { result } = served.value;
  const expiry = result.expiresInMs === undefined ? "" : `,"expires_in_ms":${result.expiresInMs}`;
  sendChange(request, reply, served, {
    status: result.created ? 201 : 200,
    etag: result.revision,
    body: `{${changeMembers(result)},"value":"${jsonValue(result.value).value}"${expiry}}\n`,
  });
}

/** Answers POST ?op=append: adds the body at the end of the value. */
export async function append(kit: RouteKit, write: WriteOf<"append">): Promise<void> {
  const { request, reply, key, form } = write;
  const served = await execute(kit, write, {
    type: "append",
    key,
    value: bodyOf(request),
    contentType: contentTypeOf(request),
    ttlMs: form.ttl === undefined ? "keep" : form.ttl,
    condition: conditionFor(form.ttl, conditionOf(request.headers)),
    fence: fenceOf(request.headers),
  });
  const { result } = served.value;
  const { value: bytes } = jsonValue(result.value);
  // The length is empty for a client that may not read the key.
  const length = bytes === "" ? "" : `,"value_bytes":${bytes}`;
  sendChange(request, reply, served, {
    status: result.created ? 201 : 200,
    etag: result.revision,
    body: `{${changeMembers(result)}${length}}\n`,
  });
}

/** Answers POST ?op=touch: sets the time to live of a key, but not its value or revision. */
export async function touch(kit: RouteKit, write: WriteOf<"touch">): Promise<void> {
  const { request, reply, key, form } = write;
  refuseBody(request.body, "touch");
  const served = await execute(kit, write, {
    type: "touch",
    key,
    ttlMs: touchTtlOf(form.ttl, "?ttl="),
    condition: conditionOf(request.headers),
    fence: fenceOf(request.headers),
    ...(form.record && { wantRecord: true }),
  });
  const { result, isAbridged } = served.value;
  sendChange(request, reply, served, {
    status: 200,
    etag: result.revision,
    body: `${JSON.stringify(jsonTouch(result, isAbridged))}\n`,
  });
}

/**
 * Answers POST ?op=acknowledge. The client confirms that it has received the answer to a request
 * with an Idempotency-Key and will not repeat the request. The cluster can then forget the answer.
 */
export async function acknowledge(kit: RouteKit, write: WriteOf<"acknowledge">): Promise<void> {
  const { request, reply, key, form } = write;
  refuseBody(request.body, "acknowledge");
  const idempotencyKey = idempotencyKeyOf(request.headers);
  if (idempotencyKey === null) {
    throw new ServiceError(
      "bad_request",
      "acknowledge needs the Idempotency-Key of the request whose answer has arrived",
    );
  }
  await kit.keyspace.acknowledge(key, idempotencyKey, callOf(request, form.timeout));
  const body = '{"acknowledged":true}';
  const headers = reply.commonHeaders();
  headers.push("Content-Type", "application/json", "Content-Length", String(body.length));
  reply.send(200, headers, body);
}

/** Returns the first members of the JSON answer to a change of a value. */
function changeMembers({
  revision,
  created,
  version,
}: {
  readonly revision: Revision;
  readonly created: boolean;
  readonly version: number;
}): string {
  return `"revision":"${revision}","created":${created},"version":"${version}"`;
}

function execute<Request extends CommandRequest>(
  kit: RouteKit,
  write: WriteRequest<{ readonly timeout: number | null }>,
  command: Request,
): Promise<CommandAnswer<Request["type"]>> {
  const { request, form } = write;
  const idempotency = idempotencyFor(request);
  // Writes that share a command also share its deadline.
  const executor = (form.timeout === null ? request.coalescer : null) ?? kit.keyspace;
  return tagged(write, executor.execute(command, callOf(request, form.timeout), idempotency));
}

/** Returns the `Idempotency-Key` of a request. Its fingerprint leaves out a streamed body. */
export function idempotencyFor(request: HttpKeyRequest): IdempotencyKey | null {
  return idempotencyOf(request, bodyOf(request));
}

/** Returns `served`. If its condition fails, the reply gets the key's current ETag. */
export function tagged<T>(
  { request, reply }: WriteRequest<unknown>,
  served: Promise<T>,
): Promise<T> {
  if (request.headers["if-match"] === undefined && request.headers["if-none-match"] === undefined) {
    return served;
  }
  return served.catch((error: unknown) => {
    if (error instanceof ServiceError && error.options.current) {
      reply.tagError(`"${error.options.current.modRevision}"`);
    }
    throw withCreationAdvice(error, request);
  });
}

/** Other stores create a key with the revision 0. Here, no key ever matches it. */
function withCreationAdvice(error: unknown, { headers, method }: HttpKeyRequest): unknown {
  const isZero = method !== "DELETE" && /^("0"|0)$/.test(headers["if-match"] ?? "");
  if (!isZero || !(error instanceof ServiceError) || error.code !== "precondition_failed") {
    return error;
  }
  const advice = "no key has the revision 0; to write only a new key, send If-None-Match: *";
  return new ServiceError(error.code, `${error.message}, and ${advice}`, error.options);
}

function bodyOf(request: HttpKeyRequest): Uint8Array {
  return request.body instanceof Uint8Array ? request.body : nothing;
}

function contentTypeOf(request: HttpKeyRequest): string {
  const type = request.raw.headers["content-type"];
  // curl sends the type of web forms with every `--data`, so it says nothing about the value.
  if (type === undefined || type === "application/x-www-form-urlencoded") {
    return defaultContentType;
  }
  if (type.length > contentTypeCharactersMax) {
    throw new ServiceError(
      "bad_request",
      `Content-Type is longer than ${contentTypeCharactersMax} characters`,
    );
  }
  return type;
}
