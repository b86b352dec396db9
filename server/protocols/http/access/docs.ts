import {
  accessSchema,
  grants,
  newTokenSchema,
  roleNames,
  roleSchema,
  userSchema,
} from "../../../../cluster/documents/resources.ts";
import { Type } from "../../../../cluster/documents/schema.ts";
import { durationPattern } from "../forms/duration.ts";
import { commonProblems, json, problem, type RouteDocs } from "../kit/route-kit.ts";

const strict = { additionalProperties: false };

/** Schema of the body of requests that create or change a user. */
export const userBody = Type.Object({ roles: roleNames }, strict);

/** Schema of the body of requests that create a token. */
export const tokenBody = Type.Object(
  {
    ttl: Type.Optional(
      Type.String({
        pattern: durationPattern,
        description: "Time after which the token is no longer valid, such as 90d.",
      }),
    ),
  },
  strict,
);

/** Schema of the body of requests that create or change a role. */
export const roleBody = Type.Object({ grants }, strict);

const removed = json(
  "The user, token or role does not exist any more. `deleted` is false if it did not exist before.",
  Type.Object({ deleted: Type.Boolean() }),
);

const problems = {
  ...commonProblems,
  404: problem("`no_such_user` or `no_such_role`."),
  409: problem("`cluster_refuses`: `detail` says why."),
};

type Rest = Omit<RouteDocs, "id" | "summary" | "tags" | "responses">;

function route(
  id: string,
  summary: string,
  responses: RouteDocs["responses"],
  rest: Rest = {},
): RouteDocs {
  return { id, summary, tags: ["access"], ...rest, responses: { ...problems, ...responses } };
}

const user = { name: "ann" };
const role = { name: "app" };
const body = { grants: [{ prefix: "app/", permissions: ["read", "write", "watch"] }] };

/** Describes the routes of users, tokens and roles for OpenAPI. */
export const accessDocs = {
  show: route("getAccess", "Show what this client may do", {
    200: json("The user of the token, its roles, and what they allow.", accessSchema),
  }),
  putRole: route(
    "putRole",
    "Create a role, or replace its grants",
    { 200: json("The role.", roleSchema), 201: json("The new role.", roleSchema) },
    { example: role, body },
  ),
  listRoles: route("listRoles", "List all roles but the built-in `admin`", {
    200: json("The roles.", Type.Object({ roles: Type.Array(roleSchema) })),
  }),
  showRole: route(
    "getRole",
    "Show a role",
    { 200: json("The role.", roleSchema) },
    { example: role },
  ),
  putUser: route(
    "putUser",
    "Create a user, or replace its roles",
    { 200: json("The user.", userSchema), 201: json("The new user.", userSchema) },
    { example: user, body: { roles: ["app"] } },
  ),
  listUsers: route("listUsers", "List all users", {
    200: json("The users.", Type.Object({ users: Type.Array(userSchema) })),
  }),
  showUser: route(
    "getUser",
    "Show a user",
    { 200: json("The user.", userSchema) },
    { example: user },
  ),
  createToken: route(
    "createToken",
    "Create a token for a user",
    {
      201: json("The token. It is shown only once.", newTokenSchema),
    },
    {
      example: user,
      body: { ttl: "90d" },
      description:
        "A user can have two valid tokens. To replace a token without an interruption, create the new one, give it to all clients, and delete the old one.",
    },
  ),
  deleteToken: route(
    "deleteToken",
    "Revoke a token",
    { 200: removed },
    {
      example: { ...user, id: 1 },
      description: "Watches and waits of its clients end within a second.",
    },
  ),
  deleteUser: route(
    "deleteUser",
    "Delete a user and its tokens",
    { 200: removed },
    { example: { name: "bob" } },
  ),
  deleteRole: route(
    "deleteRole",
    "Delete a role that no user has",
    { 200: removed },
    { example: { name: "old" } },
  ),
};
