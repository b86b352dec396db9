import type { FastifyReply, FastifyRequest } from "fastify";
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
import { refuseQuery } from "../forms/query.ts";
import { sendJson } from "../kit/responses.ts";
import type { RouteDocs, RouteKit, Routes } from "../kit/route-kit.ts";
import { accessDocs, limitBody, loginBody, roleBody, tokenBody, userBody } from "./docs.ts";

type Named = { readonly Params: { readonly name: string } };
type Numbered = { readonly Params: { readonly name: string; readonly id: string } };

const admin = (docs: RouteDocs) => ({ access: "admin", docs }) as const;

/**
 * Adds the routes of users, tokens and roles, and GET /v1/access, which shows a client its own
 * rights.
 */
export const accessRoutes: Routes = (app, kit) => {
  app.get("/v1/access", { config: { access: "user", docs: accessDocs.show } }, (request) => {
    refuseQuery(request);
    return jsonPrincipal(request.exchange.principal, kit.access.isOn);
  });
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
  app.get(users, { config: admin(accessDocs.listUsers) }, (request) => {
    refuseQuery(request);
    return { users: [...kit.access.state.users.values()].map(jsonUser) };
  });
  app.put<Named & { Body: Static<typeof userBody> }>(
    `${users}/:name`,
    { schema: { body: userBody }, config: admin(accessDocs.putUser) },
    async (request, reply) => {
      const { name } = request.params;
      const { roles } = request.body;
      kit.gate.noteChange(request, { roles });
      const { created } = await change(kit, request, { type: "put_user", name, roles });
      sendJson(reply, request.exchange, created ? 201 : 200, jsonUser(userOf(kit, name)));
    },
  );
  app.get<Named>(`${users}/:name`, { config: admin(accessDocs.showUser) }, (request) => {
    refuseQuery(request);
    return jsonUser(userOf(kit, request.params.name));
  });
  app.delete<Named>(`${users}/:name`, { config: admin(accessDocs.deleteUser) }, (request, reply) =>
    remove(kit, request, reply, { type: "delete_user", name: request.params.name }),
  );
};

const tokenRoutes: Routes = (app, kit) => {
  const tokens = "/v1/users/:name/tokens";
  app.post<Named & { Body: Static<typeof tokenBody> }>(
    tokens,
    { schema: { body: tokenBody }, config: admin(accessDocs.createToken) },
    async (request, reply) => {
      const { ttl } = request.body;
      const expiresAtMs = ttl === undefined ? null : Date.now() + durationOf(ttl, "ttl");
      const { token, hash } = newToken();
      const user = request.params.name;
      kit.gate.noteChange(request, { expires_at: timeOf(expiresAtMs) });
      const { tokenId } = await change(kit, request, {
        type: "create_token",
        user,
        hash,
        expiresAtMs,
      });
      kit.gate.noteChange(request, { token_id: String(tokenId) });
      const made = { id: String(tokenId), token, expiresAt: timeOf(expiresAtMs) };
      sendJson(reply, request.exchange, 201, jsonOf(newTokenSchema, made));
    },
  );
  app.delete<Numbered>(
    `${tokens}/:id`,
    { config: admin(accessDocs.deleteToken) },
    (request, reply) => {
      const { name: user, id } = request.params;
      return remove(kit, request, reply, { type: "delete_token", user, id: idOf(id, "token") });
    },
  );
};

const loginRoutes: Routes = (app, kit) => {
  const logins = "/v1/users/:name/logins";
  app.post<Named & { Body: Static<typeof loginBody> }>(
    logins,
    { schema: { body: loginBody }, config: admin(accessDocs.addLogin) },
    async (request, reply) => {
      const { issuer, claims } = request.body;
      const known = issuerNames(kit.config);
      if (!known.includes(issuer)) {
        const others = known.length === 0 ? "" : `, only ${known.join(", ")}`;
        const detail = `this node knows no issuer ${JSON.stringify(issuer)}${others}: first give it to all nodes with --login-issuer or --login-kubernetes`;
        throw new ServiceError("bad_request", detail);
      }
      kit.gate.noteChange(request, { issuer, claims });
      const user = request.params.name;
      const made = await change(kit, request, { type: "add_login", user, issuer, claims });
      const rule = jsonLogin({ id: made.tokenId ?? 0, issuer, claims });
      kit.gate.noteChange(request, { login_id: rule.id });
      sendJson(reply, request.exchange, made.created ? 201 : 200, rule);
    },
  );
  app.delete<Numbered>(
    `${logins}/:id`,
    { config: admin(accessDocs.deleteLogin) },
    (request, reply) => {
      const { name: user, id } = request.params;
      return remove(kit, request, reply, {
        type: "delete_login",
        user,
        id: idOf(id, "login rule"),
      });
    },
  );
};

const limitRoutes: Routes = (app, kit) => {
  const url = "/v1/users/:name/limit";
  const set = async (
    request: FastifyRequest<Named>,
    reply: FastifyReply,
    asked: Partial<UserLimit>,
  ) => {
    const { operations = null, bytes = null } = asked;
    const user = request.params.name;
    kit.gate.noteChange(request, { operations, bytes });
    await change(kit, request, { type: "set_limit", user, operations, bytes });
    sendJson(reply, request.exchange, 200, jsonUser(userOf(kit, user)));
  };
  app.put<Named & { Body: Static<typeof limitBody> }>(
    url,
    { schema: { body: limitBody }, config: admin(accessDocs.putLimit) },
    (request, reply) => set(request, reply, request.body),
  );
  app.delete<Named>(url, { config: admin(accessDocs.deleteLimit) }, (request, reply) =>
    set(request, reply, {}),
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
  app.get(roles, { config: admin(accessDocs.listRoles) }, (request) => {
    refuseQuery(request);
    return { roles: [...kit.access.state.roles.values()].map(jsonRole) };
  });
  app.put<Named & { Body: Static<typeof roleBody> }>(
    `${roles}/:name`,
    { schema: { body: roleBody }, config: admin(accessDocs.putRole) },
    async (request, reply) => {
      const { name } = request.params;
      kit.gate.noteChange(request, { grants: request.body.grants });
      const grants = request.body.grants.map((grant) => ({
        prefix: Buffer.from(grant.prefix),
        permissions: grant.permissions,
      }));
      const { created } = await change(kit, request, { type: "put_role", name, grants });
      sendJson(reply, request.exchange, created ? 201 : 200, jsonRole(roleOf(kit, name)));
    },
  );
  app.get<Named>(`${roles}/:name`, { config: admin(accessDocs.showRole) }, (request) => {
    refuseQuery(request);
    return jsonRole(roleOf(kit, request.params.name));
  });
  app.delete<Named>(`${roles}/:name`, { config: admin(accessDocs.deleteRole) }, (request, reply) =>
    remove(kit, request, reply, { type: "delete_role", name: request.params.name }),
  );
};

/**
 * Deletes a user, a role, a token or a login rule. Like the deletion of a key, this succeeds even
 * if there was nothing to delete.
 */
async function remove(
  kit: RouteKit,
  request: FastifyRequest,
  reply: FastifyReply,
  command: AccessChange,
): Promise<void> {
  refuseQuery(request);
  const outcome = await kit.access.change(request.exchange.principal, command);
  const isMissing = outcome.type === "refused" && outcome.code.startsWith("no_such_");
  if (!isMissing) {
    accepted(outcome);
  }
  sendJson(reply, request.exchange, 200, { deleted: !isMissing });
}

/** Makes a change of users or roles. Throws the error for the client if it was refused. */
async function change(
  kit: RouteKit,
  request: FastifyRequest,
  command: AccessChange,
): Promise<Extract<AccessOutcome, { type: "changed" }>> {
  refuseQuery(request);
  return accepted(await kit.access.change(request.exchange.principal, command));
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

function userOf({ access }: RouteKit, name: string): User {
  const user = access.state.users.get(name);
  if (user === undefined) {
    throw new ServiceError("no_such_user", `there is no user ${JSON.stringify(name)}`);
  }
  return user;
}

function roleOf({ access }: RouteKit, name: string): AccessRole {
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
