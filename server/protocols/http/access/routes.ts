import type { FastifyRequest } from "fastify";
import {
  type accessSchema,
  type loginSchema,
  newTokenSchema,
  type roleSchema,
  type userSchema,
} from "../../../../cluster/documents/resources.ts";
import { jsonOf, type Static } from "../../../../cluster/documents/schema.ts";
import { issuerNames } from "../../../base/config/login.ts";
import { newToken } from "../../../base/access/access-control.ts";
import type { KeyedChange } from "../../../base/api/meta-changes.ts";
import type { Principal } from "../../../base/api/principal.ts";
import { type ErrorCode, ServiceError } from "../../../base/api/errors.ts";
import {
  type AccessChange,
  type AccessOutcome,
  type AccessRefusal,
  type LoginRule,
  permissions,
  type AccessRole,
  type User,
  type UserLimit,
} from "../../../../storage/access/access.ts";
import { durationOf } from "../forms/json-input.ts";
import { queryForm, refuseQuery } from "../forms/query.ts";
import { type JsonAnswer, keyedChangeOf, keyedRoute, withIdempotency } from "../kit/keyed-route.ts";
import { sendJson } from "../kit/responses.ts";
import type { RouteDocs, RouteKit, Routes } from "../kit/route-kit.ts";
import { accessDocs, limitBody, loginBody, roleBody, tokenBody, userBody } from "./docs.ts";
import { ageOfList, listParameters } from "../kit/list-age.ts";

type Named = { readonly Params: { readonly name: string } };
type Numbered = { readonly Params: { readonly name: string; readonly id: string } };

const listQuery = queryForm(listParameters);
const admin = (docs: RouteDocs) => ({ access: "admin", docs }) as const;

/** Adds the routes of users, tokens and roles, and GET /v1/access for a client's own rights. */
export const accessRoutes: Routes = (app, kit) => {
  app.get(
    "/v1/access",
    { config: { access: "user", docs: accessDocs.show, isForOutages: true } },
    (request) => {
      refuseQuery(request);
      return jsonPrincipal(request.exchange.principal, kit.access.isOn);
    },
  );
  // Add the routes of roles first. The API reference lists routes in this order, and its examples
  // for users need the role that an example for roles creates.
  roleRoutes(app, kit);
  userRoutes(app, kit);
  tokenRoutes(app, kit);
  loginRoutes(app, kit);
  limitRoutes(app, kit);
};

const userRoutes: Routes = (app, kit) => {
  const users = "/v1/users";
  app.get(
    users,
    { config: admin({ ...accessDocs.listUsers, query: listQuery }) },
    async (request) => {
      const age = await ageOfList(kit, listQuery.parseUrl(request));
      return { users: kit.access.state.users.values().map(jsonUser), ...age };
    },
  );
  type Put = Named & { Body: Static<typeof userBody> };
  const put = keyedRoute<Put>(kit, accessDocs.putUser, async (request, once) => {
    const { name } = request.params;
    const { roles } = request.body;
    kit.gate.noteChange(request, { roles });
    const { created } = await change(kit, request, { type: "put_user", name, roles }, once);
    return { status: created ? 201 : 200, body: jsonUser(changedIn(kit.access.state.users, name)) };
  });
  app.put<Put>(`${users}/:name`, { schema: { body: userBody }, ...put });
  app.get<Named>(`${users}/:name`, { config: admin(accessDocs.showUser) }, async (request) => {
    refuseQuery(request);
    return jsonUser(await userOf(kit, request.params.name));
  });
  app.delete<Named>(
    `${users}/:name`,
    keyedRoute<Named>(kit, accessDocs.deleteUser, (request, once) =>
      remove(kit, request, { type: "delete_user", name: request.params.name }, once),
    ),
  );
};

const tokenRoutes: Routes = (app, kit) => {
  const tokens = "/v1/users/:name/tokens";
  app.post<Named & { Body: Static<typeof tokenBody> }>(
    tokens,
    { schema: { body: tokenBody }, config: admin(withIdempotency(accessDocs.createToken)) },
    async (request, reply) => {
      const { ttl } = request.body;
      const expiresAtMs = ttl === undefined ? null : Date.now() + durationOf(ttl, "ttl");
      const { token, hash } = newToken();
      const user = request.params.name;
      kit.gate.noteChange(request, { expires_at: timeOf(expiresAtMs) });
      // The answer has the secret, so it must not be kept.
      const once = keyedChangeOf(kit, request);
      const command = { type: "create_token", user, hash, expiresAtMs } as const;
      const { tokenId } = await change(kit, request, command, once);
      kit.gate.noteChange(request, { token_id: String(tokenId) });
      const stored = kit.access.state.users.get(user)?.tokens.find(({ id }) => id === tokenId);
      if (once !== undefined && (stored === undefined || Buffer.compare(stored.hash, hash) !== 0)) {
        const detail = `this request has created the token ${tokenId}, which is shown only once; if you lack it, revoke it and create another`;
        throw new ServiceError("answer_not_kept", detail, { extra: { id: String(tokenId) } });
      }
      const made = { id: String(tokenId), token, expiresAt: timeOf(expiresAtMs) };
      sendJson(reply, request.exchange, 201, jsonOf(newTokenSchema, made));
    },
  );
  app.delete<Numbered>(
    `${tokens}/:id`,
    keyedRoute<Numbered>(kit, accessDocs.deleteToken, (request, once) => {
      const { name: user, id } = request.params;
      return remove(kit, request, { type: "delete_token", user, id: idOf(id, "token") }, once);
    }),
  );
};

const loginRoutes: Routes = (app, kit) => {
  const logins = "/v1/users/:name/logins";
  type Add = Named & { Body: Static<typeof loginBody> };
  const add = keyedRoute<Add>(kit, accessDocs.addLogin, async (request, once) => {
    const { issuer, claims } = request.body;
    const known = issuerNames(kit.config);
    if (!known.includes(issuer)) {
      const others = known.length === 0 ? "" : `, only ${known.join(", ")}`;
      const detail = `this node knows no issuer ${JSON.stringify(issuer)}${others}: first give it to all nodes with --login-issuer or --login-kubernetes`;
      throw new ServiceError("bad_request", detail);
    }
    kit.gate.noteChange(request, { issuer, claims });
    const user = request.params.name;
    const made = await change(kit, request, { type: "add_login", user, issuer, claims }, once);
    const rule = jsonLogin({ id: made.tokenId ?? 0, issuer, claims });
    kit.gate.noteChange(request, { login_id: rule.id });
    return { status: made.created ? 201 : 200, body: rule };
  });
  app.post<Add>(logins, { schema: { body: loginBody }, ...add });
  app.delete<Numbered>(
    `${logins}/:id`,
    keyedRoute<Numbered>(kit, accessDocs.deleteLogin, (request, once) => {
      const { name: user, id } = request.params;
      return remove(kit, request, { type: "delete_login", user, id: idOf(id, "login rule") }, once);
    }),
  );
};

const limitRoutes: Routes = (app, kit) => {
  const url = "/v1/users/:name/limit";
  const set = async (
    request: FastifyRequest<Named>,
    to: Partial<UserLimit>,
    once?: KeyedChange,
  ) => {
    const { operations = null, bytes = null } = to;
    const user = request.params.name;
    kit.gate.noteChange(request, { operations, bytes });
    await change(kit, request, { type: "set_limit", user, operations, bytes }, once);
    return { body: jsonUser(changedIn(kit.access.state.users, user)) };
  };
  type Put = Named & { Body: Static<typeof limitBody> };
  app.put<Put>(url, {
    schema: { body: limitBody },
    ...keyedRoute<Put>(kit, accessDocs.putLimit, (request, once) =>
      set(request, request.body, once),
    ),
  });
  app.delete<Named>(
    url,
    keyedRoute<Named>(kit, accessDocs.deleteLimit, (request, once) => set(request, {}, once)),
  );
};

function idOf(text: string, what: string): number {
  if (!/^\d{1,15}$/.test(text)) {
    throw new ServiceError("bad_request", `the id of a ${what} is a number`);
  }
  return Number(text);
}

const roleRoutes: Routes = (app, kit) => {
  const roles = "/v1/roles";
  app.get(
    roles,
    { config: admin({ ...accessDocs.listRoles, query: listQuery }) },
    async (request) => {
      const age = await ageOfList(kit, listQuery.parseUrl(request));
      return { roles: kit.access.state.roles.values().map(jsonRole), ...age };
    },
  );
  type Put = Named & { Body: Static<typeof roleBody> };
  const put = keyedRoute<Put>(kit, accessDocs.putRole, async (request, once) => {
    const { name } = request.params;
    kit.gate.noteChange(request, { grants: request.body.grants });
    const grants = request.body.grants.map((grant) => ({
      prefix: Buffer.from(grant.prefix),
      permissions: grant.permissions,
    }));
    const { created } = await change(kit, request, { type: "put_role", name, grants }, once);
    return { status: created ? 201 : 200, body: jsonRole(changedIn(kit.access.state.roles, name)) };
  });
  app.put<Put>(`${roles}/:name`, { schema: { body: roleBody }, ...put });
  app.get<Named>(`${roles}/:name`, { config: admin(accessDocs.showRole) }, async (request) => {
    refuseQuery(request);
    return jsonRole(await roleOf(kit, request.params.name));
  });
  app.delete<Named>(
    `${roles}/:name`,
    keyedRoute<Named>(kit, accessDocs.deleteRole, (request, once) =>
      remove(kit, request, { type: "delete_role", name: request.params.name }, once),
    ),
  );
};

/** Deletes a user, role, token or login rule. Succeeds even if there was nothing to delete. */
async function remove(
  kit: RouteKit,
  request: FastifyRequest,
  command: AccessChange,
  once?: KeyedChange,
): Promise<JsonAnswer> {
  refuseQuery(request);
  const outcome = await kit.access.change(request.exchange.principal, command, once);
  const isMissing = outcome.type === "refused" && outcome.code.startsWith("no_such_");
  if (!isMissing) {
    accepted(outcome);
  }
  return { body: { deleted: !isMissing } };
}

/** Makes a change of users or roles. Throws the error for the client if it was refused. */
async function change(
  kit: RouteKit,
  request: FastifyRequest,
  command: AccessChange,
  once?: KeyedChange,
): Promise<Extract<AccessOutcome, { type: "changed" }>> {
  refuseQuery(request);
  return accepted(await kit.access.change(request.exchange.principal, command, once));
}

function accepted(outcome: AccessOutcome): Extract<AccessOutcome, { type: "changed" }> {
  if (outcome.type === "refused") {
    throw new ServiceError(refusalCodes[outcome.code], outcome.reason);
  }
  return outcome;
}

const refusalCodes: Readonly<Record<AccessRefusal, ErrorCode>> = {
  no_such_user: "no_such_user",
  no_such_role: "no_such_role",
  no_such_token: "cluster_refuses",
  no_such_login: "cluster_refuses",
  login_in_use: "cluster_refuses",
  role_in_use: "cluster_refuses",
  last_administrator: "cluster_refuses",
  limit: "cluster_refuses",
  invalid: "bad_request",
  upgrade_pending: "upgrade_pending",
  forbidden: "forbidden",
  writes_closed: "writes_closed",
};

/** Returns the user or role that a request has changed. */
function changedIn<T>(all: Pick<ReadonlyMap<string, T>, "get">, name: string): T {
  const changed = all.get(name);
  if (changed === undefined) {
    const detail = `the change was made, and ${JSON.stringify(name)} has been deleted since`;
    throw new ServiceError("answer_not_kept", detail);
  }
  return changed;
}

/** This node's copy may be old, so only the meta shard can tell that a name does not exist. */
async function userOf({ access }: RouteKit, name: string): Promise<User> {
  if (!access.state.users.has(name)) {
    await access.confirm();
  }
  const user = access.state.users.get(name);
  if (user === undefined) {
    throw new ServiceError("no_such_user", `there is no user ${JSON.stringify(name)}`);
  }
  return user;
}

async function roleOf({ access }: RouteKit, name: string): Promise<AccessRole> {
  if (!access.state.roles.has(name)) {
    await access.confirm();
  }
  const role = access.state.roles.get(name);
  if (role === undefined) {
    throw new ServiceError("no_such_role", `there is no role ${JSON.stringify(name)}`);
  }
  return role;
}

function jsonPrincipal(
  { user, roles, rights, login }: Principal,
  isOn: boolean,
): Static<typeof accessSchema> {
  const prefixes = new Map(
    permissions.flatMap((each) => rights[each].map((prefix) => [String(prefix), prefix] as const)),
  );
  return {
    is_on: isOn,
    user,
    roles,
    ...(login && {
      login: {
        issuer: login.issuer,
        subject: login.subject,
        expires_at: new Date(login.expiresAtMs).toISOString(),
      },
    }),
    grants: [...prefixes.values()].map((prefix) => ({
      prefix: Buffer.from(prefix).toString(),
      permissions: permissions.filter((each) =>
        rights[each].some((granted) => Buffer.compare(granted, prefix) === 0),
      ),
    })),
  };
}

function jsonUser({ name, roles, tokens, logins = [], limit }: User): Static<typeof userSchema> {
  return {
    name,
    roles,
    tokens: tokens.map(({ id, createdAtMs, expiresAtMs }) => ({
      id: String(id),
      created_at: new Date(createdAtMs).toISOString(),
      expires_at: timeOf(expiresAtMs),
    })),
    logins: logins.map(jsonLogin),
    limit: limit ?? null,
  };
}

function jsonLogin({ id, issuer, claims }: LoginRule): Static<typeof loginSchema> {
  return { id: String(id), issuer, claims };
}

function jsonRole({ name, grants }: AccessRole): Static<typeof roleSchema> {
  return {
    name,
    grants: grants.map((grant) => ({
      prefix: Buffer.from(grant.prefix).toString(),
      permissions: grant.permissions,
    })),
  };
}

function timeOf(ms: number | null): string | null {
  return ms === null ? null : new Date(ms).toISOString();
}
