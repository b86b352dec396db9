import { jsonOf } from "../../../cluster/documents/schema.ts";
import { usageSchema } from "../../../cluster/documents/usage.ts";
import type { Input } from "../base/input.ts";
import { formatOf, printJson, printTable, sizeText } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";

/** Shows the rates of each user, added up over all nodes. */
export async function usage(input: Input, { client }: Connection): Promise<void> {
  const answer = await client.cluster.usage();
  if (formatOf(input) === "json") {
    printJson(jsonOf(usageSchema, answer));
    return;
  }
  const isTable = formatOf(input) === "table";
  const count = (rate: number): string =>
    isTable ? `${(rate < 10 ? rate : Math.round(rate)).toLocaleString("en")}/s` : String(rate);
  const size = (rate: number): string =>
    isTable ? `${sizeText(Math.round(rate))}/s` : String(rate);
  await printTable(
    ["user", "operations", "in", "out", "limited"],
    answer.users.map(({ name, perSecond: { operations, inBytes, outBytes, limited } }) => [
      name,
      count(operations),
      size(inBytes),
      size(outBytes),
      count(limited),
    ]),
  );
  if (answer.unreported.length > 0) {
    process.stderr.write(`These nodes are not included: ${answer.unreported.join(", ")}.\n`);
  }
}
