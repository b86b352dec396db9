import {
  accessSchema,
  loginSchema,
  newTokenSchema,
  roleSchema,
  userSchema,
} from "../../../cluster/documents/resources.ts";
import { resultOf, type CamelCased } from "../../../cluster/documents/schema.ts";
import { hasCode } from "../../base/errors.ts";
import { itemsOf } from "../../calls/admin/namespaces.ts";
import { callJson, type Caller } from "../../connection/caller.ts";
import { segmentOf } from "../../connection/http/path-names.ts";
import * as wire from "../../connection/http/wire.ts";
import { UsageError, type Input } from "../base/input.ts";
import {
  formatOf,
  note,
  print,
  printJson,
  printList,
  printTable,
  report,
  sizeText,
  write,
} from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";

type User = CamelCased<typeof userSchema>;

/** Shows the user and the permissions of this client. */
export async function whoami(input: Input, { caller }: Connection): Promise<void> {
  const access = await callJson(caller, "GET", wire.paths.access);
  if (formatOf(input) === "json") {
    printJson(access);
    return;
  }
  const { isOn, user, roles, grants, login } = resultOf(accessSchema, access);
  if (!isOn) {
    print("This cluster asks for no tokens: every client may do everything.");
    return;
  }
  print(`${user ?? ""}, with the roles: ${roles.join(" ") || "none"}`);
  if (login !== undefined) {
    print(`JWT of ${login.issuer} for ${login.subject ?? "no subject"}, until ${login.expiresAt}`);
  }
  grants.forEach((grant) => print(grantText(grant)));
}

async function listOfCluster(caller: Caller, what: "users" | "roles", input: Input) {
  const mayBeStale = input.has("stale");
  const path = wire.pathWith(wire.paths[what], { consistency: mayBeStale ? "stale" : undefined });
  return itemsOf(await caller.call({ method: "GET", path, kind: "repeatable" }), what, mayBeStale);
}

/** Lists all users with their roles, tokens and limits. */
export async function listUsers(input: Input, { caller }: Connection): Promise<void> {
  const users = await listOfCluster(caller, "users", input);
  await printList(
    input,
    users,
    ["user", "roles", "tokens", "logins", "limit"],
    users.map((user) => {
      const { name, roles, tokens, logins = [], limit } = resultOf(userSchema, user);
      return [
        name,
        roles.join(" "),
        String(tokens.length),
        String(logins.length),
        limitText(limit),
      ];
    }),
  );
}

/** Shows a user with its tokens. The tokens themselves are not stored anywhere. */
export async function showUser(input: Input, { caller }: Connection): Promise<void> {
  const user = await callJson(caller, "GET", wire.userPath(input.argument(0)));
  if (formatOf(input) === "json") {
    printJson(user);
    return;
  }
  const shown = resultOf(userSchema, user);
  const { name, roles, tokens, logins = [], limit } = shown;
  print(`${name}, with the roles: ${roles.join(" ") || "none"}`);
  if (limit) {
    print(`limit on each node: ${limitText(limit)}`);
  }
  await printTable(
    ["token", "created", "expires"],
    tokens.map(({ id, createdAt, expiresAt }) => [id, createdAt, expiresAt ?? "never"]),
  );
  if (logins.length > 0) {
    await printLogins([shown]);
  }
}

/** Creates a user, or replaces its roles. */
export async function putUser(input: Input, { caller }: Connection): Promise<void> {
  const user = await callJson(
    caller,
    "PUT",
    wire.userPath(input.argument(0)),
    {},
    { roles: input.rest },
  );
  const { name, roles } = resultOf(userSchema, user);
  report(input, user, `${name} has the roles: ${roles.join(" ") || "none"}`);
}

/** Replaces or removes the limit of a user. */
export async function limitUser(input: Input, { caller }: Connection): Promise<void> {
  const operations =
    input.text("operations") === undefined ? null : input.count("operations", 0, 1);
  const bytes = input.size("bytes") ?? null;
  if (input.has("remove")) {
    input.refuse(["operations", "bytes"], "cannot be combined with --remove");
  } else if (operations === null && bytes === null) {
    throw new UsageError("give --operations, --bytes or both, or --remove");
  }
  const path = wire.userPath(input.argument(0), "/limit");
  const user = await callJson(caller, "PUT", path, {}, { operations, bytes });
  const { name, limit } = resultOf(userSchema, user);
  const shown = limit ? `this limit on each node: ${limitText(limit)}` : "no limit";
  report(input, user, `${name} has ${shown}`);
}

function limitText(limit: User["limit"]): string {
  if (!limit) {
    return "none";
  }
  const { operations, bytes } = limit;
  const size = bytes === null ? "unlimited bytes" : `${sizeText(bytes)}/s`;
  return `${operations === null ? "unlimited operations" : `${operations} operations/s`}, ${size}`;
}

/** Adds a login rule to a user. */
export async function addLogin(input: Input, { caller }: Connection): Promise<void> {
  const user = input.argument(0);
  const issuer = input.argument(1);
  const body = { issuer, claims: input.rest.map(claimOf) };
  const rule = await callJson(caller, "POST", wire.userPath(user, "/logins"), {}, body);
  const { id, claims } = resultOf(loginSchema, rule);
  report(input, rule, `rule ${id}: a JWT of ${issuer} with ${claimsText(claims)} acts for ${user}`);
  if (claims.some(({ value }) => value.includes("*"))) {
    note(
      "Values must match exactly: * is no wildcard. For many subjects, name a claim that they share.",
    );
  }
}

/** Lists the login rules of one user, or of all. */
export async function listLogins(input: Input, { caller }: Connection): Promise<void> {
  const [name] = input.args;
  const documents =
    name === undefined
      ? await listOfCluster(caller, "users", input)
      : [await callJson(caller, "GET", wire.userPath(name))];
  if (formatOf(input) === "json") {
    printJson(
      documents.flatMap((it) =>
        wire.listOf(it["logins"]).map((rule) => ({ user: it["name"], ...rule })),
      ),
    );
    return;
  }
  await printLogins(documents.map((user) => resultOf(userSchema, user)));
}

/** Deletes a login rule. */
export async function deleteLogin(input: Input, { caller }: Connection): Promise<void> {
  const path = wire.userPath(input.argument(0), `/logins/${segmentOf(input.argument(1))}`);
  await remove(input, caller, path);
}

function printLogins(users: readonly User[]): Promise<void> {
  return printTable(
    ["user", "rule", "issuer", "claims"],
    users.flatMap(({ name, logins }) =>
      logins.map(({ id, issuer, claims }) => [name, id, issuer, claimsText(claims)]),
    ),
  );
}

/** Reads a claim such as `groups=platform`. The value may contain `=`. */
function claimOf(written: string): object {
  const at = written.indexOf("=");
  if (at < 1 || at === written.length - 1) {
    throw new UsageError(`${written} is no claim: write NAME=VALUE, such as groups=platform`);
  }
  return { name: written.slice(0, at), value: written.slice(at + 1) };
}

function claimsText(claims: CamelCased<typeof loginSchema>["claims"]): string {
  return claims.map(({ name, value }) => `${name}=${value}`).join(" ");
}

/** Deletes a user with its tokens, login rules and limit. */
export async function deleteUser(input: Input, { caller }: Connection): Promise<void> {
  await remove(input, caller, wire.userPath(input.argument(0)));
}

/**
 * Creates a token. The standard output contains only the token, so that it can be saved to a file.
 */
export async function createToken(input: Input, { caller }: Connection): Promise<void> {
  const ttl = input.text("ttl");
  const user = input.argument(0);
  const request = { method: "POST", path: wire.userPath(user, "/tokens"), kind: "write" } as const;
  const create = () =>
    caller.call({ ...request, ...wire.jsonBody(ttl === undefined ? {} : { ttl }) });
  const answer = await create().catch(async (error: unknown) => {
    if (!hasCode(error, "answer_not_kept")) {
      throw error;
    }
    // The only answer with the token was lost.
    await callJson(
      caller,
      "DELETE",
      wire.userPath(user, `/tokens/${wire.text(error.problem["id"])}`),
    );
    return create();
  });
  const document = wire.parseDocument(answer.body);
  const { id, token, expiresAt } = resultOf(newTokenSchema, document);
  if (answer.followsLostAnswer === true) {
    note(`An answer was lost, so there may be a second new token: see flotilla user show ${user}`);
  }
  const isJson = formatOf(input) === "json";
  try {
    await write(`${isJson ? JSON.stringify(document) : token}\n`);
  } catch (error) {
    // Nobody has this token, and it would take one of the user's two places.
    const outcome = await callJson(caller, "DELETE", wire.userPath(user, `/tokens/${id}`)).then(
      () => "it is revoked",
      () => `it is still valid: flotilla token revoke ${user} ${id}`,
    );
    note(`Token ${id} was not delivered; ${outcome}`);
    throw error;
  }
  if (!isJson) {
    const validity = expiresAt === null ? "does not expire" : `is valid until ${expiresAt}`;
    note(`This is token ${id}, which ${validity}. It is not shown again.`);
  }
}

/** Revokes a token. */
export async function revokeToken(input: Input, { caller }: Connection): Promise<void> {
  const [user = "", id = ""] = input.args;
  await remove(input, caller, wire.userPath(user, `/tokens/${segmentOf(id)}`));
}

/** Lists all roles with their permissions. */
export async function listRoles(input: Input, { caller }: Connection): Promise<void> {
  const roles = await listOfCluster(caller, "roles", input);
  await printList(
    input,
    roles,
    ["role", "allows"],
    roles
      .map((role) => resultOf(roleSchema, role))
      .map(({ name, grants }) => [name, grants.map(grantText).join(" ")]),
  );
}

/** Creates a role, or replaces its permissions. */
export async function putRole(input: Input, { caller }: Connection): Promise<void> {
  const grants = input.rest.map(grantOf);
  const role = await callJson(caller, "PUT", wire.rolePath(input.argument(0)), {}, { grants });
  const stored = resultOf(roleSchema, role);
  const allowed = stored.grants.map(grantText).join(" ") || "nothing";
  report(input, role, `${stored.name} allows: ${allowed}`);
}

/** Deletes a role that no user has. */
export async function deleteRole(input: Input, { caller }: Connection): Promise<void> {
  await remove(input, caller, wire.rolePath(input.argument(0)));
}

/** Reads a grant such as `app/=read,write`. Without a prefix, it is for all keys. */
function grantOf(written: string): object {
  const at = written.lastIndexOf("=");
  const permissions = written.slice(at + 1).split(",");
  if (permissions.includes("")) {
    throw new UsageError(`${written} has no permissions: write PREFIX=read,write`);
  }
  return { prefix: written.slice(0, Math.max(0, at)), permissions };
}

/** Converts a grant to the text that `grantOf` reads. */
function grantText({
  prefix,
  permissions,
}: CamelCased<typeof roleSchema>["grants"][number]): string {
  return `${prefix === "" ? "" : `${prefix}=`}${permissions.join(",")}`;
}

async function remove(input: Input, caller: Caller, path: string): Promise<void> {
  const { body, followsLostAnswer } = await caller.call({
    method: "DELETE",
    path,
    kind: "write",
  });
  const answer = wire.parseDocument(body);
  if (answer["deleted"] !== true && followsLostAnswer === true) {
    report(
      input,
      { deleted: null },
      "it is gone; the answer that says whether it existed was lost",
    );
  } else {
    report(input, answer, answer["deleted"] === true ? "deleted" : "it did not exist");
  }
}
