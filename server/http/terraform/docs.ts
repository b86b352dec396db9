import Type from "typebox";
import type { AnyQueryForm } from "../forms/query.ts";
import { commonProblems, json, problem, type RouteDocs } from "../kit/route-kit.ts";

const common = { tags: ["terraform"], pathParameter: "name", example: { name: "network" } };
const anyObject = Type.Object({}, { additionalProperties: true });
const failures = { ...commonProblems, 414: problem("`key_too_long`") };
const changes = {
  ...failures,
  200: json("Done.", Type.Object({ ok: Type.Boolean() })),
  423: json("Another client holds the lock. The body is the JSON of its LOCK.", anyObject),
};
const writes = { ...changes, 412: problem("`lock_lost`: the lock with this ID was released.") };

/** Describes the routes of Terraform states. `locked` is the query of a change with a lock. */
export function terraformDocs(plain: AnyQueryForm, locked: AnyQueryForm) {
  const ofLock = { ...common, query: plain, responses: changes };
  return {
    post: {
      ...common,
      id: "putTerraformState",
      summary: "Store a Terraform state",
      description:
        "This path also takes the methods LOCK and UNLOCK, which OpenAPI 3.0 cannot describe. Their body is a JSON object with `ID`, and they answer 200, or 423 with the holder's JSON. UNLOCK without a body frees any lock. The token may be the password of basic authentication.",
      query: locked,
      headers: { "Content-MD5": "MD5 of the body in base64. Another body is refused." },
      body: '{"version": 4, "serial": 1}',
      responses: { ...writes, 413: problem("`value_too_large`") },
    },
    get: {
      ...common,
      id: "getTerraformState",
      summary: "Read a Terraform state",
      query: plain,
      responses: {
        ...failures,
        200: json("The state.", anyObject),
        404: problem("`not_found`: there is no such state."),
      },
    },
    delete: {
      ...common,
      id: "deleteTerraformState",
      summary: "Delete a Terraform state",
      query: locked,
      responses: writes,
    },
    lock: { ...ofLock, id: "lockTerraformState", summary: "Lock a Terraform state" },
    unlock: { ...ofLock, id: "unlockTerraformState", summary: "Unlock a Terraform state" },
  } satisfies Record<string, RouteDocs>;
}
