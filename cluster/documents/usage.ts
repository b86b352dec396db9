/** The document of the usage by user. */
import { Type } from "./schema.ts";

const counts = (description: string) =>
  Type.Object(
    {
      operations: Type.Number("Operations of the user."),
      in_bytes: Type.Number("Bodies of requests."),
      out_bytes: Type.Number("Bodies of answers."),
      limited: Type.Number("Requests that were refused or delayed by the user's limit."),
    },
    description,
  );

/** The answer of GET /v1/usage. */
export const usageSchema = Type.Object({
  users: Type.Array(
    Type.Object({
      name: Type.String(),
      per_second: counts("Average of the last 5 to 10 seconds."),
      total: counts("Since the start of each node."),
    }),
  ),
  unreported: Type.Array(
    Type.String(),
    "Nodes that are missing from the sums, because they have not answered.",
  ),
});
