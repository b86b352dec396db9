import { terraformVersionSchema } from "../../../cluster/documents/resources.ts";
import { jsonOf } from "../../../cluster/documents/schema.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { UsageError, type Input } from "../base/input.ts";
import { printList, report, sizeText } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";

/** Lists the versions of a state. */
export async function list(input: Input, { client }: Connection): Promise<void> {
  const name = input.argument(0);
  const versions = await client.terraform.versions(name);
  if (versions.length === 0) {
    const advice = "`flotilla ls terraform/` shows the names in braces";
    throw new Exit(exitCodes.notFound, `there is no state ${name}; ${advice}`);
  }
  await printList(
    input,
    versions.map((each) => jsonOf(terraformVersionSchema, each)),
    ["version", "current", "written", "serial", "size", "key"],
    versions.map((each) => [
      each.version,
      each.isCurrent ? "yes" : "no",
      each.createdAt?.toISOString().replace(/\.\d+/, "") ?? "-",
      String(each.serial ?? "-"),
      sizeText(each.sizeBytes),
      each.key,
    ]),
  );
}

/** Brings back a version of a state. */
export async function restore(input: Input, { client }: Connection): Promise<void> {
  const [name, old] = [input.argument(0), input.argument(1)];
  if (!/^\d{1,10}$/.test(old)) {
    throw new UsageError("the version must be a number from `flotilla terraform versions`");
  }
  const { version } = await client.terraform.restore(name, old, { lockId: input.text("lockId") });
  report(
    input,
    { version },
    `the state ${name} has the bytes of version ${old}, as version ${version}`,
  );
}
