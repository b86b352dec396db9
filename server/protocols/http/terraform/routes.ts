import { Buffer } from "node:buffer";
import { hash } from "node:crypto";
import type { FastifyInstance, FastifyReply, FastifyRequest } from "fastify";
import { terraformVersionSchema } from "../../../../cluster/documents/resources.ts";
import { jsonOf } from "../../../../cluster/documents/schema.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { type LimitName, sizeRefusal } from "../../../base/api/limits.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import type { KeyedRequest } from "../../../data/keyspace/keyed-request.ts";
import { takesLargeValues } from "../../../data/keyspace/limits.ts";
import { mayUse, readKey } from "../../../data/terraform/key-access.ts";
import { wasStored } from "../../../data/terraform/repeats.ts";
import { lockIdOf, StateCheck } from "../../../data/terraform/state-check.ts";
import { lockAddressOf, type StateKeys, stateKeysOf } from "../../../data/terraform/state-keys.ts";
import { LockedByOther, StateLock } from "../../../data/terraform/state-lock.ts";
import { type StateParts, TerraformWriter } from "../../../data/terraform/state-writer.ts";
import { listVersions, readHistory } from "../../../data/terraform/versions.ts";
import { type BodyLimit, readBody } from "../forms/body-reader.ts";
import { BodyStream, mayExceed } from "../forms/body-stream.ts";
import { idempotencyKeyOf, idempotencyOf } from "../forms/conditions.ts";
import { keyOfPath } from "../forms/keys.ts";
import { splitTarget } from "../forms/percent.ts";
import { queryForm, textParameter } from "../forms/query.ts";
import { inertHeaders } from "../../shared/browsers.ts";
import { refuseUnreadConditions } from "../forms/unread-input.ts";
import { commonHeaders, replayHeader, sendJson } from "../kit/responses.ts";
import {
  callOf,
  commonParameters,
  refuseBody,
  type RouteDocs,
  type RouteKit,
  type Routes,
} from "../kit/route-kit.ts";
import { SingleReply } from "../kv/key-request.ts";
import { get, getForm } from "../kv/reads.ts";
import { beginTransfer, smallOrLarge } from "../kv/upload.ts";
import { lockIdParameter, terraformDocs, versionDocs } from "./docs.ts";

/** The path of states without a name. */
const bareRoute = "/v1/terraform/";

/** The path of the versions of states. A path below `bareRoute` could be the name of a state. */
const versionsRoute = "/v1/terraform-versions/";

/** The methods of Terraform's `http` backend that Fastify does not know. */
export const terraformMethods: readonly string[] = ["LOCK", "UNLOCK"];

/** Maximum size of the JSON of a lock. Terraform sends about 250 bytes. */
const lockBytesMax = 16 * 1024;

/** The methods that can send a state. */
const sendingMethods = ["POST", "PUT", "PATCH"] as const;

/** A request that changes a state or its lock. */
interface Change {
  readonly kit: RouteKit;
  readonly request: FastifyRequest;
  readonly call: Call;
  readonly keys: StateKeys;
  /** The ID of the lock that the client claims to hold. */
  readonly id: string | null;
  /** Its fingerprint lacks the body, which may not have arrived yet. */
  readonly keyed: KeyedRequest | null;
}

interface ChangeForm {
  parse(query: string): { readonly timeout: number | null; readonly ID?: string | null };
}

/** Adds the routes of the `http` backend of Terraform and OpenTofu; see docs/terraform.md. */
export const terraformRoutes: Routes = (app, kit) => {
  readStateBodies(app, kit);
  const plain = queryForm(commonParameters(kit.config));
  const locked = queryForm({ ...commonParameters(kit.config), ID: lockIdParameter() });
  const standardRead = getForm(kit).parse("");
  const onGet = (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    if (Number(request.headers["content-length"]) > 0) {
      // With `lock_method = "GET"`, the backend would take the state for a granted lock.
      throw new ServiceError("bad_request", "GET takes no body, and cannot lock a state");
    }
    const form = { ...standardRead, ...plain.parse(query) };
    return get(kit, { request, reply: new SingleReply(reply), key: keysOfPath(path).state, form });
  };
  const onDelete = changing(kit, locked, remove);
  const onLock = changing(kit, plain, async (change) =>
    changeLock(change, await lockedBy(change), "acquire", bodyOf(change.request)),
  );
  const onUnlock = changing(kit, plain, async (change) =>
    changeLock(change, await lockedBy(change), "release", bodyOf(change.request)),
  );

  const url = `${bareRoute}*`;
  const described = terraformDocs(plain, locked);
  const { limits } = kit.keyspace;
  const streamed = takesLargeValues(limits) ? { heldBodyBytesMax: limits.valueBytesMax } : {};
  const configOf = (docs: RouteDocs) => ({ access: "user", takesPassword: true, docs }) as const;
  for (const method of sendingMethods) {
    const config = { ...configOf(described[method]), ...streamed };
    app.route({ method, url, config, handler: changing(kit, locked, send) });
  }
  app.get(url, { config: configOf(described.get) }, onGet);
  app.delete(url, { config: configOf(described.delete) }, onDelete);
  app.route({ method: "LOCK", url, config: configOf(described.lock), handler: onLock });
  app.route({ method: "UNLOCK", url, config: configOf(described.unlock), handler: onUnlock });
  addVersionRoutes(app, kit);
};

/** Adds the routes that list the versions of a state, and bring one back. */
function addVersionRoutes(app: FastifyInstance, kit: RouteKit): void {
  const { keyspace } = kit;
  const listing = queryForm(commonParameters(kit.config));
  const restoring = queryForm({
    ...commonParameters(kit.config),
    ID: lockIdParameter(),
    version: textParameter({
      description: "The version that becomes the state.",
      allowed: "a number from the list of versions",
      pattern: "^[0-9]+$",
      otherwise: null,
      read: (text) => (/^\d{1,10}$/.test(text) ? Number(text) : undefined),
    }),
  });
  const docs = versionDocs(listing, restoring);
  const url = `${versionsRoute}*`;

  app.get(url, { config: { access: "user", docs: docs.list } }, async (request, reply) => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    const call = callOf(request, listing.parse(query).timeout);
    const listed = await listVersions(keyspace, keysOfPath(path, versionsRoute), call);
    const versions = listed.map((each) =>
      jsonOf(terraformVersionSchema, {
        ...each,
        version: String(each.version),
        createdAt: each.createdAtMs === null ? null : new Date(each.createdAtMs),
        key: Buffer.from(each.key).toString(),
      }),
    );
    sendJson(reply, request.exchange, 200, { versions });
  });

  app.post(url, { config: { access: "user", docs: docs.restore } }, async (request, reply) => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    const { timeout, ID: id, version } = restoring.parse(query);
    refuseBody(request.body, "this request");
    refuseUnreadConditions(request);
    if (version === null) {
      throw new ServiceError("bad_request", "name the version to bring back with ?version=");
    }
    const call = callOf(request, timeout);
    const keys = keysOfPath(path, versionsRoute);
    const keyed = keyedOf(kit, request, call);
    const restore = () => restoreVersion({ kit, request, call, keys, id, keyed }, version);
    const kept = await keyed?.answerOnce(keys.lock, restore);
    const body = { version: String(kept?.answer ?? (await restore())) };
    sendJson(reply, request.exchange, 200, body, replayHeader(request, kept?.replayed === true));
  });
}

/** Brings a version back, and resolves to the version that the state has got. */
async function restoreVersion(change: Change, version: number): Promise<number> {
  const { kit, request, call, keys, id, keyed } = change;
  const { keyspace, log } = kit;
  const name = idempotencyKeyOf(request.headers);
  const identity = JSON.stringify([call.principal.user, name, version]);
  const label = name && hash("sha256", identity).slice(0, 32);
  if (await keyed?.hasSucceeded(keys.lock)) {
    const { versions } = await readHistory(keyspace, keys, call);
    const made = versions.find((each) => each.request === label);
    if (made === undefined) {
      throw new ServiceError("answer_not_kept", "the version was brought back; list the versions");
    }
    return made.version;
  }
  const permit = await new StateLock(keyspace, keys, call).permitRestore(id);
  const parts = { keyspace, log, beginTransfer, keyedFor: () => keyed };
  return new TerraformWriter(parts, keys, call, permit).restore(version, label);
}

function keyedOf({ keyspace }: RouteKit, request: FastifyRequest, call: Call) {
  const keyed = keyspace.keyed(idempotencyOf(request, new Uint8Array(0)), call);
  return keyed?.part(request.method) ?? null;
}

function keysOfPath(path: string, route = bareRoute): StateKeys {
  const name = keyOfPath(path, route, "Give the state another name.");
  return stateKeysOf(Buffer.from(name).toString());
}

/**
 * Returns the error for a read of an unknown path that looks like the address of a state, or null.
 * The backend takes 404 for an empty state, and would create resources that it cannot save.
 */
export function misplacedState(method: string, target: string): ServiceError | null {
  return method === "GET" && /terraform|tfstate|\/states?(\/|$)/i.test(splitTarget(target).path)
    ? new ServiceError("bad_request", `the address of a Terraform state is ${bareRoute}NAME`)
    : null;
}

/**
 * Returns the handler of a change. It answers 200, because Terraform accepts no other success.
 *
 * @param run resolves to whether an earlier request with the same Idempotency-Key has made it
 */
function changing(kit: RouteKit, form: ChangeForm, run: (change: Change) => Promise<boolean>) {
  return async (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    const { timeout, ID: id = null } = form.parse(query);
    refuseUnreadConditions(request);
    const call = callOf(request, timeout);
    const keys = keysOfPath(path);
    let isReplayed: boolean;
    try {
      const keyed = keyedOf(kit, request, call);
      isReplayed = await run({ kit, request, call, keys, id, keyed });
    } catch (error) {
      if (!(error instanceof LockedByOther)) {
        throw error;
      }
      const { holder } = error;
      const headers = [...commonHeaders(request.exchange), ...inertHeaders];
      headers.push("Content-Type", "application/json", "Content-Length", String(holder.length));
      new SingleReply(reply).send(error.status, headers, holder);
      return;
    }
    sendJson(reply, request.exchange, 200, { ok: true }, replayHeader(request, isReplayed));
  };
}

/** Answers POST, PUT and PATCH. The body tells whether the client means a state or a lock. */
async function send(change: Change): Promise<boolean> {
  const body = await openBody(change);
  const address = lockAddressOf(change.keys);
  if (body instanceof Uint8Array && (isLock(body) || (body.length === 0 && address?.isUnlock))) {
    if (address === null) {
      // If the same request also unlocked, it could not be told from a repeated attempt to lock.
      throw new ServiceError(
        "bad_request",
        `this is a lock, not a state; to lock with ${change.request.method}, add /lock to lock_address`,
      );
    }
    return changeLock(change, address.keys, address.isUnlock ? "release" : "acquire", body);
  }
  if (change.keyed !== null && (await wasStored(change.keyed, change.keys, body))) {
    return true;
  }
  await (await writerOf(change)).store(body);
  return false;
}

async function openBody({ kit, request }: Change): Promise<Uint8Array | StateParts> {
  const { body } = request;
  if (!(body instanceof BodyStream)) {
    return bodyOf(request);
  }
  const { parts, sha256 } = body.open();
  const read = body.sizeBytes === null ? await smallOrLarge(kit, request, parts) : parts;
  return read instanceof Uint8Array
    ? read
    : { body: read, announcedBytes: body.sizeBytes, expectedSha256: () => sha256 };
}

function isLock(body: Uint8Array): boolean {
  return (
    body.length <= lockBytesMax && lockIdOf(body) !== null && !new StateCheck().add(body).isState
  );
}

/** Answers DELETE, which deletes a state, or is the `unlock_method` of a backend. */
async function remove(change: Change): Promise<boolean> {
  const { request, keys, id, keyed } = change;
  const body = bodyOf(request);
  // The backend sends Content-MD5 with the empty body of `force-unlock`, but not to delete a state.
  if (body.length > 0 || (id === null && request.headers["content-md5"] !== undefined)) {
    return changeLock(change, usableAddress(change) ?? keys, "release", body);
  }
  const locked = id === null && keys.name.endsWith("/lock") ? await lockedBy(change) : keys;
  if (locked !== keys) {
    return changeLock(change, locked, "release", body);
  }
  if (await keyed?.withContent("").hasSucceeded(keys.lock)) {
    return true;
  }
  await (await writerOf(change)).delete();
  return false;
}

/** Returns the state whose lock a path means. `NAME/lock` means `NAME`, unless it is a state. */
async function lockedBy(change: Change): Promise<StateKeys> {
  const { kit, call, keys } = change;
  const other = usableAddress(change);
  if (other === null || !mayUse(call, "read", keys.state)) {
    return other ?? keys;
  }
  return (await readKey(kit.keyspace, keys.state, call)) === null ? other : keys;
}

function usableAddress({ call, keys }: Change): StateKeys | null {
  const other = lockAddressOf(keys)?.keys;
  return other !== undefined && mayUse(call, "write", other.lock) ? other : null;
}

function changeLock(
  { kit, call, keyed }: Change,
  keys: StateKeys,
  action: "acquire" | "release",
  info: Uint8Array,
): Promise<boolean> {
  const own = keyed?.part(action).withContent(hash("sha256", info));
  return new StateLock(kit.keyspace, keys, call, own)[action](info);
}

async function writerOf({ kit, call, keys, id, keyed }: Change): Promise<TerraformWriter> {
  const { keyspace, log } = kit;
  const permit = await new StateLock(keyspace, keys, call).permit(id);
  const keyedFor = (sha256: string) => keyed?.withContent(sha256) ?? null;
  return new TerraformWriter({ keyspace, log, beginTransfer, keyedFor }, keys, call, permit);
}

/** Makes the routes read bodies as bytes. A state that may be large arrives as a `BodyStream`. */
function readStateBodies(app: FastifyInstance, { config, keyspace }: RouteKit): void {
  const { limits } = keyspace;
  const streams = takesLargeValues(limits);
  const state = streams
    ? limitOf("state", "largeValue", limits.largeValueBytesMax)
    : limitOf(
        "state",
        "value",
        limits.valueBytesMax,
        "large values are off (--large-value-bytes-max)",
      );
  const lock = limitOf("lock", "lockBody", lockBytesMax);
  app.removeAllContentTypeParsers();
  app.addContentTypeParser(/^/, (request, _payload, done) => {
    if (!sendingMethods.some((method) => method === request.method)) {
      readBody(request, lock, done);
    } else if (streams && mayExceed(request, limits.valueBytesMax)) {
      done(null, new BodyStream(request, { ...state, silenceMs: config.bodyTimeoutMs }));
    } else {
      readBody(request, state, done);
    }
  });
}

function limitOf(what: string, name: LimitName, bytesMax: number, advice?: string): BodyLimit {
  const problem = `the ${what} is too large`;
  return {
    bytesMax,
    refusal: () => sizeRefusal("value_too_large", problem, name, bytesMax, advice),
  };
}

/** Returns a body that has arrived in one piece. */
function bodyOf(request: FastifyRequest): Uint8Array {
  return request.body instanceof Uint8Array ? request.body : new Uint8Array(0);
}
