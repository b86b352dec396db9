import { Type } from "../../../../cluster/documents/schema.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { wordParameter } from "../forms/query.ts";
import type { RouteKit } from "./route-kit.ts";

/** The member that a list of users, roles or namespaces has if it may be old. */
export const ageOfListSchema = {
  is_stale: Type.Optional(
    Type.Boolean(
      "True if a stale read has found no majority of shard 0. The list is then this node's copy, which may be old.",
    ),
  ),
};

/** The query parameters of these lists. */
export const listParameters = {
  consistency: wordParameter(
    "With stale, a node that cannot reach a majority of shard 0 answers from its own copy.",
    ["linearizable", "stale"],
    "linearizable",
  ),
};

/** Brings this node's copy of shard 0 up to date. If that fails, only a stale read goes on. */
export async function ageOfList(
  { access }: RouteKit,
  { consistency }: { readonly consistency: "linearizable" | "stale" },
): Promise<{ readonly is_stale?: true }> {
  if (consistency === "stale") {
    return (await access.catchUp()) ? {} : { is_stale: true };
  }
  await access.confirm().catch((error: unknown) => {
    const advice = "for this node's copy, which may be old, add consistency=stale or --stale";
    throw error instanceof ServiceError
      ? new ServiceError(error.code, `${error.message}; ${advice}`, error.options)
      : error;
  });
  return {};
}
