import type { FastifyReply, FastifyRequest } from "fastify";
import { ServiceError } from "../../api/errors.ts";
import { takesLargeValues } from "../../keyspace/limits.ts";
import { type Operation, whileUnchanged } from "../../keyspace/operations.ts";
import { requireUnchanged } from "../../keyspace/results.ts";
import { BodyStream } from "../forms/body-stream.ts";
import { splitTarget } from "../forms/percent.ts";
import { queryForm, textParameter } from "../forms/query.ts";
import { inertHeaders } from "../kit/browsers.ts";
import { commonHeaders, sendJson } from "../kit/responses.ts";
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
import { checkedBody, checkedParts, readStateBodies } from "./bodies.ts";
import { terraformDocs } from "./docs.ts";
import { bareRoute, type StateKeys, stateKeysOf } from "./state-keys.ts";
import { deleteKey, LockedByOther, putJson, StateLock } from "./state-lock.ts";

/** The methods of Terraform's `http` backend that Fastify does not know. */
export const terraformMethods: readonly string[] = ["LOCK", "UNLOCK"];

/** A request that changes a state or its lock. */
interface Change {
  readonly request: FastifyRequest;
  readonly keys: StateKeys;
  readonly lock: StateLock;
  /** The ID of the lock that the client claims to hold. */
  readonly id: string | null;
}

interface ChangeForm {
  parse(query: string): { readonly timeout: number | null; readonly ID?: string | null };
}

/** Adds the routes of the `http` backend of Terraform and OpenTofu; see docs/terraform.md. */
export const terraformRoutes: Routes = (app, kit) => {
  readStateBodies(app, kit);
  const plain = queryForm(commonParameters(kit.config));
  const locked = queryForm({
    ...commonParameters(kit.config),
    ID: textParameter({
      description: "The ID of the lock. Required while the state is locked.",
      allowed: "text that is not empty",
      otherwise: null,
      read: (text) => (text === "" ? undefined : text),
    }),
  });
  const standardRead = getForm(kit).parse("");
  const onGet = (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    const form = { ...standardRead, ...plain.parse(query) };
    return get(kit, { request, reply: new SingleReply(reply), key: stateKeysOf(path).state, form });
  };
  const onPost = changing(kit, locked, (change) => store(kit, change));
  const onDelete = changing(kit, locked, (change) => {
    refuseBody(change.request.body, "DELETE");
    return write(kit, change, deleteKey(change.keys.state));
  });
  const onLock = changing(kit, plain, ({ lock, request }) => lock.acquire(checkedBody(request)));
  const onUnlock = changing(kit, plain, ({ lock, request }) => lock.release(checkedBody(request)));

  const url = `${bareRoute}*`;
  const described = terraformDocs(plain, locked);
  const { limits } = kit.keyspace;
  const streamed = takesLargeValues(limits) ? { heldBodyBytesMax: limits.valueBytesMax } : {};
  const configOf = (docs: RouteDocs) => ({ access: "user", takesPassword: true, docs }) as const;
  app.post(url, { config: { ...configOf(described.post), ...streamed } }, onPost);
  app.get(url, { config: configOf(described.get) }, onGet);
  app.delete(url, { config: configOf(described.delete) }, onDelete);
  app.route({ method: "LOCK", url, config: configOf(described.lock), handler: onLock });
  app.route({ method: "UNLOCK", url, config: configOf(described.unlock), handler: onUnlock });
};

/** Returns the handler of a change. It answers 200, because Terraform accepts no other success. */
function changing(kit: RouteKit, form: ChangeForm, run: (change: Change) => Promise<void>) {
  return async (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const { path, query } = splitTarget(request.raw.url ?? "");
    const { timeout, ID: id = null } = form.parse(query);
    const keys = stateKeysOf(path);
    const lock = new StateLock(kit.keyspace, keys.lock, callOf(request, timeout));
    try {
      await run({ request, keys, lock, id });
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
    sendJson(reply, request.exchange, 200, { ok: true });
  };
}

/** Stores the body of a POST as the state. */
async function store(kit: RouteKit, change: Change): Promise<void> {
  const { request, keys, lock, id } = change;
  const { body, exchange } = request;
  if (!(body instanceof BodyStream)) {
    return storeSmall(kit, change, checkedBody(request));
  }
  const { parts, sha256 } = body.open();
  const checked = checkedParts(request, parts);
  const pieces = body.sizeBytes === null ? await smallOrLarge(kit, request, checked) : checked;
  if (pieces instanceof Uint8Array) {
    return storeSmall(kit, change, pieces);
  }
  await lock.guard(id, (unchanged) => {
    beginTransfer(exchange);
    const put = putJson(keys.state, new Uint8Array(0));
    const upload = { put, unchanged, body: pieces, announcedBytes: body.sizeBytes };
    return kit.keyspace.large.upload({ ...upload, expectedSha256: () => sha256 }, exchange);
  });
}

function storeSmall(kit: RouteKit, change: Change, state: Uint8Array): Promise<void> {
  if (state.length === 0) {
    // Terraform would read it as a missing state, and create all resources again.
    throw new ServiceError("bad_request", "the state is empty; to remove a state, use DELETE");
  }
  return write(kit, change, putJson(change.keys.state, state));
}

/** Changes the state in one transaction with the check of its lock. */
function write(kit: RouteKit, { request, lock, id }: Change, operation: Operation): Promise<void> {
  return lock.guard(id, async (unchanged) => {
    const transaction = whileUnchanged(unchanged, operation);
    requireUnchanged(await kit.keyspace.execute(transaction, request.exchange));
  });
}
