/**
 * Checks the arguments of calls. Programs in JavaScript have no type check, and a misspelled
 * condition that is ignored would overwrite a key. A mistake is a TypeError, and nothing is sent.
 */
import type { Comparison, Fence, Operation, Transaction } from "../../base/operations.ts";
import {
  bytesOf,
  decodeUtf8,
  encodeValue,
  fixedKey,
  severalKeysAdvice,
  type Key,
  type Value,
} from "../../base/values.ts";
import type { CallOptions, FlotillaOptions } from "../../connection/caller.ts";
import { headerText } from "../../connection/http/header-text.ts";
import type * as options from "./options.ts";

/** The required type of a member. The node checks the members that may be `any`. */
type MemberKind =
  | "any"
  | "boolean"
  | "string"
  | "function"
  | "integer"
  | "count"
  | "list"
  | "prefixes"
  | "size"
  | "digest";
type MemberKinds<Of = Record<string, unknown>> = { readonly [Name in keyof Of]-?: MemberKind };

const kinds: Readonly<
  Record<MemberKind, readonly [text: string, test: (value: unknown) => boolean]>
> = {
  any: ["", () => true],
  boolean: ["true or false", (value) => typeof value === "boolean"],
  string: ["a string", (value) => typeof value === "string"],
  function: ["a function", (value) => typeof value === "function"],
  integer: ["a safe integer, or a bigint", isInteger],
  count: ["a whole number of at least 1", (value) => isCount(value) && value !== 0],
  size: ["a number of bytes", (value) => value === Infinity || isCount(value)],
  digest: ["64 hexadecimal digits", (value) => /^[\da-f]{64}$/i.test(String(value))],
  list: ["an array", (value) => value === null || Array.isArray(value)],
  prefixes: ["a string or strings", (value) => [value].flat().every((p) => typeof p === "string")],
};

/** Members for which null means "not given", as in the `idempotencyKey` of an error. */
const nullable = ["idempotencyKey", "by", "onChange", "is"];

const call: MemberKinds<CallOptions> = { timeout: "any", signal: "any" };
const loaded: MemberKinds<options.LoadOptions> = { largeBytesMax: "size" };
/** Writes accept `consistency` too: they are always linearizable, which meets every level. */
const read: MemberKinds<options.ReadOptions> = {
  ...call,
  ...loaded,
  consistency: "string",
  maxStaleness: "any",
};
const range = {
  ...read,
  prefix: "string",
  start: "string",
  end: "string",
  delimiter: "string",
} as const;
const write: MemberKinds<options.KeyOptions> = { ...read, idempotencyKey: "string", fence: "any" };
const stored = { ttl: "any", delay: "any", at: "any", contentType: "any" } as const;
const put: MemberKinds<options.PutOptions> = {
  ...write,
  ...stored,
  previous: "boolean",
  onProgress: "function",
  sizeBytes: "size",
  allowEmpty: "boolean",
  sha256: "digest",
};
const { previous: _previous, ...enqueue } = put;
const waiting = { signal: "any", onConnection: "function" } as const;
const claim: MemberKinds<options.ClaimOptions> = { ...waiting, ttl: "any", wait: "any" };
const lock: MemberKinds<options.LockOptions> = { ...claim, owner: "string", value: "any" };
const take: MemberKinds = {
  ...claim,
  ...loaded,
  attempts: "count",
  backoff: "any",
  failed: "string",
};
const followed = { ...waiting, ...loaded, prefix: "prefixes", key: "any" } as const;
const client: MemberKinds<FlotillaOptions> = {
  endpoints: "any",
  token: "any",
  timeout: "any",
  combine: "boolean",
  zone: "string",
  ...loaded,
};

const optionsByMethod = {
  Flotilla: { ...client, tls: "any" },
  startNode: { flags: "list" },
  get: { ...read, wait: "any" },
  getJson: { ...read, wait: "any" },
  download: { ...read, range: "any", onProgress: "function" },
  put,
  putJson: put,
  cas: put,
  update: put,
  updateJson: { ...read, fence: "any", ttl: "any" },
  enqueue,
  delete: { ...write, ifRevision: "any", previous: "boolean" },
  increment: { ...write, by: "integer", ttl: "any", withExpiry: "boolean" },
  deletePrefix: { ...write, start: "string", end: "string", onDeleted: "function" },
  append: { ...write, ttl: "any" },
  touch: { ...write, ifRevision: "any", record: "boolean" },
  list: { ...range, keysOnly: "boolean", reverse: "boolean", limit: "count" },
  count: range,
  sizes: range,
  watch: {
    ...followed,
    initial: "boolean",
    previous: "boolean",
    after: "any",
  } satisfies MemberKinds<options.WatchOptions>,
  mirror: {
    ...followed,
    onChange: "function",
    onError: "function",
  } satisfies MemberKinds<options.MirrorOptions>,
  txn: write,
  transaction: { ...read, fence: "any" },
  batch: write,
  lock,
  elect: { ...lock, onError: "function" },
  take: { ...take, idempotencyKey: "string" },
  work: {
    ...take,
    concurrency: "count",
    jobTimeout: "any",
    untilEmpty: "boolean",
    onError: "function",
  },
  fail: { final: "boolean", delay: "any", at: "any" },
  queue: call,
  requeue: { ...call, key: "string", idempotencyKey: "string" },
  holder: call,
  backup: { signal: "any" },
  backupStatus: call,
  storedBackups: call,
  compact: {
    ...call,
    nodes: "list",
    onProgress: "function",
  } satisfies MemberKinds<options.CompactOptions>,
  addShards: { ...call, dryRun: "boolean", idempotencyKey: "string" },
  removeShard: { ...call, dryRun: "boolean" },
  setReplicationFactor: { ...call, dryRun: "boolean" },
  replicationFactor: call,
  setLeaderZones: call,
  leaderZones: call,
  health: call,
  usage: call,
  canStop: { ...call, nodes: "list", machine: "string" },
  jobs: call,
  waitForJob: { ...call, onProgress: "function" },
  cancelJob: call,
  "namespaces.create": { ...call, quotaBytes: "integer", history: "any" },
  "namespaces.list": { ...call, consistency: "string" },
  "namespaces.delete": call,
  "terraform.versions": call,
  "terraform.restore": { ...call, idempotencyKey: "string", lockId: "string" },
  planRecovery: call,
  applyRecovery: { ...call, empty: "any", halfLoaded: "any", minRevision: "string" },
} satisfies Record<string, MemberKinds>;

const keyed = { op: "string", key: "any" } as const;
const membersByOperation: Readonly<Record<Operation["op"], MemberKinds>> = {
  get: keyed,
  put: { ...keyed, value: "any", ...stored, ifRevision: "any", previous: "boolean" },
  delete: { ...keyed, ifRevision: "any", previous: "boolean" },
  increment: { ...keyed, by: "integer", ttl: "any" },
  append: { ...keyed, value: "any", ttl: "any" },
  touch: { ...keyed, ttl: "any", ifRevision: "any", record: "boolean" },
};

const targets: MemberKinds = {
  value: "any",
  number: "integer",
  revision: "any",
  createRevision: "any",
  version: "integer",
  exists: "boolean",
};

type Method = keyof typeof optionsByMethod;

/** Copies and checks the options that a program could change, or that go into a header. */
const copiers: Readonly<Record<string, (value: never) => unknown>> = {
  contentType: (text: string) => headerText("the content type", text),
  idempotencyKey: (text: string) => {
    if (text === "") {
      throw new TypeError("the idempotency key must not be empty; omit it, or name the change");
    }
    return headerText("the idempotency key", text);
  },
  after: (text: string) => headerText("the position in after", text),
  fence: fixedFence,
  start: (start: string) => checkName("the start", start),
  end: (end: string) => checkName("the end", end),
  delimiter: (delimiter: string) => checkName("the delimiter", delimiter),
  owner: (owner: string) => checkName("the owner", owner),
  failed: checkQueue,
  prefix: (prefix: string | readonly string[]) =>
    typeof prefix === "string"
      ? checkName("the prefix", prefix)
      : prefix.map((each) => checkName("the prefix", each)),
  key: (key: Key | readonly Key[]) =>
    Array.isArray(key) ? key.map(fixedKey) : fixedKey(key as Key),
  value: (value: Value) => {
    const { bytes } = encodeValue(value);
    return bytesOf(value) === null ? decodeUtf8(bytes) : bytes;
  },
};

/** Returns the name and the token of a fence as they are now. */
export function fixedFence(fence: Fence): Fence {
  if (typeof fence?.name !== "string" || fence.token === undefined) {
    throw new TypeError("a fence must be a lock, or have its name and token");
  }
  const name = checkName("the name of the fence", fence.name);
  const nameBytes = fence.nameBytes && Uint8Array.from(fence.nameBytes);
  const token = headerText("the token of the fence", fence.token);
  return { name, nameBytes, viewPrefix: fence.viewPrefix, token };
}

/**
 * Throws if the method lacks an option, or if one has the wrong type. Returns a copy of the
 * options, because the program may change them while the call runs.
 *
 * @param prefix the argument of the call, which an option may repeat
 */
export function checkOptions<Given extends object>(
  method: Method,
  given: Given,
  prefix?: string,
): Given {
  const members = optionsByMethod[method];
  refusePositional(method, given);
  checkMembers(
    `the options of ${method}`,
    given,
    members,
    (name, value) => name === "prefix" && value === prefix,
  );
  const copy: Record<string, unknown> = { ...(given as object) };
  if (prefix !== undefined) {
    // A view checks the copy again, with a longer prefix.
    delete copy["prefix"];
  }
  // An option can also be inherited.
  for (const name in members) {
    const value = (given as Readonly<Record<string, unknown>>)[name];
    if (value !== undefined) {
      copy[name] = value === null ? null : (copiers[name]?.(value as never) ?? value);
    }
  }
  return copy as Given;
}

/** Throws if the options are a prefix or an amount, which the client for Python takes there. */
function refusePositional(method: Method | Operation["op"], given: unknown): void {
  if (typeof given === "object") {
    return;
  }
  const wrong = `the options of ${method} must be a plain object`;
  if (typeof given === "string" && ["list", "count", "sizes", "watch", "mirror"].includes(method)) {
    throw new TypeError(`${wrong}; write ${method}({ prefix: ${JSON.stringify(given)} })`);
  }
  if (typeof given === "string" && /^(get(Json)?|delete)$/.test(method)) {
    throw new TypeError(`${wrong}; ${severalKeysAdvice}`);
  }
  const advice = typeof given === "string" && adviceFor(given, optionsByMethod.put);
  if (/^put(Json)?$/.test(method) && advice) {
    throw new TypeError(`${wrong}; use ${advice}`);
  }
  if (/^put(Json)?$/.test(method) && /^(number|string)$/.test(typeof given)) {
    throw new TypeError(`${wrong}; for a time to live, write { ttl: "60s" }`);
  }
  if (method === "increment" && (typeof given === "number" || typeof given === "bigint")) {
    const amount = typeof given === "bigint" ? `${given}n` : given;
    throw new TypeError(`${wrong}; write increment(key, { by: ${amount} })`);
  }
}

/** Checks the options of a watch or a mirror, like `checkOptions`. */
export function checkWatchOptions<Given extends Pick<options.WatchOptions, "prefix" | "key">>(
  method: "watch" | "mirror",
  given: Given,
): Given {
  const checked = checkOptions(method, given);
  const lists = [checked.prefix, checked.key].filter((each) => each !== undefined);
  if (lists.length > 0 && lists.every((each) => Array.isArray(each) && each.length === 0)) {
    throw new TypeError(`the list in "key" or "prefix" is empty; omit it to ${method} all keys`);
  }
  return checked;
}

/** Checks the options of `deletePrefix`, like `checkOptions`. */
export function checkDeletionOptions(
  given: options.DeletePrefixOptions,
  prefix: string,
): options.DeletePrefixOptions {
  const checked = checkOptions("deletePrefix", given, prefix);
  // A bound that has no value by mistake must not delete all keys.
  const unset = (["start", "end"] as const).find((name) => name in given && !checked[name]);
  if (unset !== undefined) {
    throw new TypeError(
      `the options of deletePrefix: "${unset}" has no value; give a key, or omit it`,
    );
  }
  return checked;
}

/** The names that other clients have for the condition of a write. */
const conditionName =
  /^([nx]x|cas|etag|(only_?)?if.+|prev(Exist|Value|Index)|(mod)?revision|version)$/i;

/** Advice for the options that other clients have, if a method has the member in the middle. */
const adviceByName: readonly (readonly [name: RegExp, member: string, advice: string])[] = [
  [/^([ep]x|expir.*|.+ttl)$/i, "ttl", 'ttl, as in { ttl: "60s" }'],
  [
    conditionName,
    "ifRevision",
    "ifRevision with the key's revision; in a put, null means a new key",
  ],
  [conditionName, "previous", "cas(key, revision, value); the revision null means a new key"],
  [/^(get|prev_?kv)$/i, "previous", "{ previous: true }"],
  [/^timeout$/, "wait", "wait or signal"],
  [/prefix|namespace/i, "endpoints", 'client.within("prefix/") for the keys with a prefix'],
  [/^(ur[il]|host|hostname|port|node|server|address)(e?s)?$/i, "endpoints", '"endpoints"'],
  [/^(auth|password|apiKey)/i, "endpoints", '"token"'],
  [/^(ssl|ca|cert|key)$/i, "endpoints", '"tls"'],
];

function adviceFor(name: string, members: MemberKinds): string | undefined {
  return adviceByName.find(([pattern, own]) => pattern.test(name) && own in members)?.[2];
}

/** Checks the options of a client, like `checkOptions`. */
export function checkClientOptions(given: FlotillaOptions): FlotillaOptions {
  const checked = checkOptions("Flotilla", given);
  const { endpoints } = checked;
  if ([endpoints].flat().some((url: unknown) => url === undefined || url === null)) {
    throw new TypeError(
      `a client needs the address of a node, but "endpoints" is or has undefined`,
    );
  }
  if ((checked.token as unknown) === null) {
    throw new TypeError('"token" is null: give a text or a function, or omit it');
  }
  return checked;
}

/** Returns a name or a prefix. Throws if it is not text. */
export function checkName(what: string, name: string): string {
  if (typeof name !== "string") {
    throw new TypeError(`${what} must be a string, not ${typeof name}`);
  }
  if (/\p{Surrogate}/u.test(name)) {
    throw new TypeError(`${what} has a lone surrogate, which UTF-8 cannot represent`);
  }
  return name;
}

/** Returns whether a prefix also covers longer names, as `tenant1` covers `tenant10`. */
export function lacksSeparator(prefix: string): boolean {
  return /[\p{L}\p{N}\p{M}]$/u.test(prefix);
}

/** Throws unless the prefix of a queue ends with a separator. Returns the prefix. */
export function checkQueue(prefix: string): string {
  if (checkName("the prefix of a queue", prefix) === "" || lacksSeparator(prefix)) {
    throw new TypeError(
      `the queue "${prefix}" would include keys such as "${prefix}box/1": end it with a separator, as in "${prefix}/", and move its old jobs there with requeue`,
    );
  }
  return prefix;
}

/** Throws unless a worker has a function. Otherwise, each of its jobs would fail. */
export function checkRun(run: unknown): void {
  if (typeof run !== "function") {
    throw new TypeError("the third argument of work must be a function");
  }
}

/** Throws unless all operations are known, and have only their own members. */
export function checkOperations(name: string, operations: readonly Operation[]): void {
  if (!Array.isArray(operations)) {
    throw new TypeError(`${name} must be an array of operations`);
  }
  for (const [at, operation] of (operations as readonly Operation[]).entries()) {
    const op = (operation as Operation | undefined)?.op;
    if (op === undefined || !Object.hasOwn(membersByOperation, op)) {
      const known = Object.keys(membersByOperation).join(", ");
      throw new TypeError(`${name}[${at}]: unknown op ${JSON.stringify(op)}; use ${known}`);
    }
    checkMembers(`${name}[${at}]`, operation, membersByOperation[op]);
  }
}

/** Throws unless a write of an open transaction has only options that take effect. */
export function checkWriteOptions(op: Operation["op"], given: object): void {
  refusePositional(op, given);
  const members = Object.entries(membersByOperation[op]).filter(
    ([name]) => !["op", "key", "value", "previous", "record"].includes(name),
  );
  checkMembers(`the options of ${op} in a transaction`, given, Object.fromEntries(members));
}

/** Throws if a transaction has a part that would be ignored. */
export function checkTransaction(
  transaction: Transaction<readonly Operation[], readonly Operation[]>,
): void {
  const lists = { compare: "list", success: "list", failure: "list" } as const;
  checkMembers("the transaction", transaction, lists);
  transaction.compare?.forEach((each, at) => checkComparison(`compare[${at}]`, each));
  checkOperations("success", transaction.success);
  checkOperations("failure", transaction.failure ?? []);
}

function checkComparison(where: string, comparison: Comparison): void {
  checkMembers(where, comparison, { key: "any", is: "string", ...targets });
  const names = Object.keys(targets);
  const given = names.filter((name) => Reflect.get(comparison, name) !== undefined);
  if (given.length !== 1) {
    throw new TypeError(`${where} must have exactly one of ${names.join(", ")}`);
  }
}

function checkMembers(
  where: string,
  given: unknown,
  members: MemberKinds,
  isIgnored: (name: string, value: unknown) => boolean = () => false,
): void {
  // An AbortSignal, a Map or a Promise has no members that could be refused below.
  if (Object.prototype.toString.call(given) !== "[object Object]") {
    throw new TypeError(`${where} must be a plain object`);
  }
  for (const [name, value] of Object.entries(given as object)) {
    const kind = Object.hasOwn(members, name) ? members[name] : undefined;
    const isUnset = value === undefined || (value === null && nullable.includes(name));
    if (isUnset || (kind === undefined && isIgnored(name, value))) {
      continue;
    }
    if (kind === undefined) {
      const advice = adviceFor(name, members) ?? Object.keys(members).join(", ");
      throw new TypeError(`${where}: unknown "${name}"; use ${advice}`);
    }
    const [text, test] = kinds[kind];
    if (!test(value)) {
      throw new TypeError(`${where}: "${name}" must be ${text}`);
    }
  }
}

function isCount(value: unknown): boolean {
  return Number.isSafeInteger(value) && Number(value) >= 0;
}

/** A larger `number` has already lost digits. Decimal text is exact. */
function isInteger(value: unknown): boolean {
  return typeof value === "number" ? Number.isSafeInteger(value) : /^-?\d+$/.test(String(value));
}
