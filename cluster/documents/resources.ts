/** The documents of namespaces, users, roles and Terraform states. */
import { Type } from "./schema.ts";

const quota = "Size of all versions from which puts and new leases are refused.";
const history = "Age from which old versions are compacted. With 0, only clients compact.";
const tenYearsSeconds = 3650 * 86_400;

/** Schema of the body of requests that create or change a namespace. */
export const namespaceBody = Type.Object(
  {
    quota_bytes: Type.Optional(
      Type.Integer({ minimum: 1, maximum: 2 ** 50, description: `${quota} 2 GiB at first.` }),
    ),
    history_seconds: Type.Optional(
      Type.Integer({
        minimum: 0,
        maximum: tenYearsSeconds,
        description: `${history} 3600 at first.`,
      }),
    ),
  },
  { additionalProperties: false },
);

const unknown = "Null while the namespace does not answer.";
const count = (description: string) => Type.Nullable(Type.Integer(), `${description} ${unknown}`);

/** A namespace with its settings and counters. */
export const namespaceSchema = Type.Object(
  {
    name: Type.String(),
    shard: Type.Integer(),
    state: Type.String(
      "opening, open, loading (a restore or an import has not ended) or unavailable.",
    ),
    quota_bytes: Type.Integer(quota),
    history_seconds: Type.Integer(history),
    revision: Type.Nullable(Type.Counter("The revision that etcd clients see.")),
    key_count: count("Keys that exist now."),
    lease_count: count("Leases that have not ended."),
    used_bytes: count("Size of all versions, which the quota limits."),
  },
  { title: "Namespace" },
);

const permissions = ["read", "write", "lock", "watch", "metrics", "admin"] as const;
const nullableText = Type.Nullable(Type.String());

/** The roles of a user. */
export const roleNames = Type.Array(Type.String(), "Names of roles. `admin` allows everything.");

/** The permissions of a role, by prefix. */
export const grants = Type.Array(
  Type.Object(
    {
      prefix: Type.String("The grant is for all keys that begin with this."),
      permissions: Type.Array(Type.Union(permissions.map((each) => Type.Literal(each)))),
    },
    { additionalProperties: false },
  ),
);

/** The properties of a login rule that its author chooses. */
export const loginProperties = {
  issuer: Type.String({ description: "Name of the issuer in the settings of the nodes." }),
  claims: Type.Array(
    Type.Object({ name: Type.String(), value: Type.String() }, { additionalProperties: false }),
    { description: "A JWT must have all these values. A claim that is a list must contain them." },
  ),
};

/** A login rule. */
export const loginSchema = Type.Object(
  { id: Type.Counter("Identifies the rule, for example to delete it."), ...loginProperties },
  { title: "LoginRule" },
);

const rate = (what: string) =>
  Type.Nullable(
    Type.Integer({ minimum: 1, maximum: 2 ** 50 }),
    `${what} per second on each node. Null for any number.`,
  );

/** The rates of a user's limit. */
export const limitProperties = { operations: rate("Operations"), bytes: rate("Bytes") };

/** A user with its tokens. */
export const userSchema = Type.Object(
  {
    name: Type.String(),
    roles: roleNames,
    tokens: Type.Array(
      Type.Object({
        id: Type.Counter("Identifies the token. It is not a secret."),
        created_at: Type.String(),
        expires_at: nullableText,
      }),
    ),
    logins: Type.Array(loginSchema),
    limit: Type.Nullable(Type.Object(limitProperties), "Null without a limit."),
  },
  { title: "User" },
);

/** A role. */
export const roleSchema = Type.Object({ name: Type.String(), grants }, { title: "Role" });

/** The answer to GET /v1/access. */
export const accessSchema = Type.Object({
  is_on: Type.Boolean("Whether every client needs a token."),
  user: nullableText,
  roles: roleNames,
  grants,
  login: Type.Optional(
    Type.Object(
      { issuer: Type.String(), subject: nullableText, expires_at: Type.String() },
      { description: "The JWT of this client, if it has sent one." },
    ),
  ),
});

/** A token that was just created. */
export const newTokenSchema = Type.Object({
  id: Type.Counter("Identifies the token, for example to delete it."),
  token: Type.String("Send it as `Authorization: Bearer`."),
  expires_at: nullableText,
});

/** Schema of the number of a version. */
export const terraformVersion = Type.String({ pattern: "^[0-9]+$" });

/** One version of a Terraform state. */
export const terraformVersionSchema = Type.Object({
  version: terraformVersion,
  is_current: Type.Boolean(),
  created_at: Type.Nullable(Type.Time()),
  serial: Type.Nullable(Type.Integer()),
  size_bytes: Type.Integer(),
  sha256: Type.String(),
  key: Type.String("The key that has the bytes of this version."),
});
