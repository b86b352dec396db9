import type { Caller } from "../caller.ts";
import { segmentOf } from "../calls/path-names.ts";
import {
  jsonBody,
  listOf,
  parseDocument,
  paths,
  rolePath,
  text,
  userPath,
  type Document,
} from "../wire.ts";
import { UsageError, type Input } from "./input.ts";
import { formatOf, note, print, printJson, printTable, report, write } from "./output.ts";
import type { Connection } from "./settings.ts";

/** Shows the user and the permissions of this client. */
export async function whoami(input: Input, { caller }: Connection): Promise<void> {
  const access = await send(caller, "GET", paths.access);
  if (formatOf(input) === "json") {
    printJson(access);
    return;
  }
  if (access["is_on"] !== true) {
    print("This cluster asks for no tokens: every client may do everything.");
    return;
  }
  print(`${text(access["user"])}, with the roles: ${textsOf(access["roles"]).join(" ") || "none"}`);
  listOf(access["grants"]).forEach((grant) => print(grantText(grant)));
}

/** Lists all users with their roles and tokens. */
export async function listUsers(input: Input, { caller }: Connection): Promise<void> {
  const users = listOf((await send(caller, "GET", paths.users))["users"]);
  if (formatOf(input) === "json") {
    printJson(users);
    return;
  }
  await printTable(
    ["user", "roles", "tokens"],
    users.map((user) => [
      text(user["name"]),
      textsOf(user["roles"]).join(" "),
      String(listOf(user["tokens"]).length),
    ]),
  );
}

/** Shows a user with its tokens. The tokens themselves are not stored anywhere. */
export async function showUser(input: Input, { caller }: Connection): Promise<void> {
  const user = await send(caller, "GET", userPath(input.argument(0)));
  if (formatOf(input) === "json") {
    printJson(user);
    return;
  }
  print(`${text(user["name"])}, with the roles: ${textsOf(user["roles"]).join(" ") || "none"}`);
  await printTable(
    ["token", "created", "expires"],
    listOf(user["tokens"]).map((token) => [
      text(token["id"]),
      text(token["created_at"]),
      text(token["expires_at"]) || "never",
    ]),
  );
}

/** Creates a user, or replaces its roles. */
export async function putUser(input: Input, { caller }: Connection): Promise<void> {
  const user = await send(caller, "PUT", userPath(input.argument(0)), { roles: input.rest });
  const roles = textsOf(user["roles"]).join(" ") || "none";
  report(input, user, `${text(user["name"])} has the roles: ${roles}`);
}

/** Deletes a user with its tokens. */
export async function deleteUser(input: Input, { caller }: Connection): Promise<void> {
  await remove(input, caller, userPath(input.argument(0)));
}

/**
 * Creates a token. The standard output contains only the token, so that it can be saved to a file.
 */
export async function createToken(input: Input, { caller }: Connection): Promise<void> {
  const ttl = input.text("ttl");
  const user = input.argument(0);
  const request = { method: "POST", path: userPath(user, "/tokens"), kind: "repeatable" } as const;
  const answer = await caller.call({ ...request, ...jsonBody(ttl === undefined ? {} : { ttl }) });
  const token = parseDocument(answer.body);
  const id = text(token["id"]);
  if (answer.followsLostAnswer === true) {
    note(`An answer was lost, so there may be a second new token: see flotilla user show ${user}`);
  }
  const isJson = formatOf(input) === "json";
  try {
    await write(`${isJson ? JSON.stringify(token) : text(token["token"])}\n`);
  } catch (error) {
    // Nobody has this token, and it would take one of the user's two places.
    const outcome = await send(caller, "DELETE", userPath(user, `/tokens/${id}`)).then(
      () => "it is revoked",
      () => `it is still valid: flotilla token revoke ${user} ${id}`,
    );
    note(`Token ${id} was not delivered; ${outcome}`);
    throw error;
  }
  if (!isJson) {
    const end = text(token["expires_at"]);
    const validity = end === "" ? "does not expire" : `is valid until ${end}`;
    note(`This is token ${id}, which ${validity}. It is not shown again.`);
  }
}

/** Revokes a token. */
export async function revokeToken(input: Input, { caller }: Connection): Promise<void> {
  const [user = "", id = ""] = input.args;
  await remove(input, caller, userPath(user, `/tokens/${segmentOf(id)}`));
}

/** Lists all roles with their permissions. */
export async function listRoles(input: Input, { caller }: Connection): Promise<void> {
  const roles = listOf((await send(caller, "GET", paths.roles))["roles"]);
  if (formatOf(input) === "json") {
    printJson(roles);
    return;
  }
  await printTable(
    ["role", "allows"],
    roles.map((role) => [text(role["name"]), listOf(role["grants"]).map(grantText).join(" ")]),
  );
}

/** Creates a role, or replaces its permissions. */
export async function putRole(input: Input, { caller }: Connection): Promise<void> {
  const grants = input.rest.map(grantOf);
  const role = await send(caller, "PUT", rolePath(input.argument(0)), { grants });
  const allowed = listOf(role["grants"]).map(grantText).join(" ") || "nothing";
  report(input, role, `${text(role["name"])} allows: ${allowed}`);
}

/** Deletes a role that no user has. */
export async function deleteRole(input: Input, { caller }: Connection): Promise<void> {
  await remove(input, caller, rolePath(input.argument(0)));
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
function grantText(grant: Document): string {
  const prefix = text(grant["prefix"]);
  return `${prefix === "" ? "" : `${prefix}=`}${textsOf(grant["permissions"]).join(",")}`;
}

async function remove(input: Input, caller: Caller, path: string): Promise<void> {
  const { body, followsLostAnswer } = await caller.call({
    method: "DELETE",
    path,
    kind: "repeatable",
  });
  const answer = parseDocument(body);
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

async function send(
  caller: Caller,
  method: "GET" | "PUT" | "POST" | "DELETE",
  path: string,
  document?: object,
): Promise<Document> {
  const body = document === undefined ? {} : jsonBody(document);
  return parseDocument((await caller.call({ method, path, kind: "repeatable", ...body })).body);
}

function textsOf(value: unknown): readonly string[] {
  return Array.isArray(value) ? value.map(text) : [];
}
