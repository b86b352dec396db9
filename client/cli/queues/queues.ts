import { counted } from "../../../cluster/plural.ts";
import { messageOf } from "../../../cluster/errors.ts";
import { checkQueue } from "../../calls/shared/checks.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import { UsageError, type Input } from "../base/input.ts";
import {
  formatOf,
  keyJson,
  keyText,
  note,
  print,
  printList,
  printTable,
  report,
  timeText,
  write,
} from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { storeArgument } from "../formats/large-values.ts";

/** The default limit of a table, which must hold all its rows in memory. */
const rowsMax = 1000;

/** Returns the argument that names a queue. Throws if it has no final separator. */
export function queueOf(input: Input, at: number): string {
  try {
    return checkQueue(input.argument(at));
  } catch (error) {
    throw new UsageError(messageOf(error));
  }
}

/** Adds a job to a queue and prints its key. */
export async function enqueue(input: Input, { client }: Connection): Promise<void> {
  const prefix = queueOf(input, 0);
  const delay = input.duration("delay");
  const at = await startOf(input);
  const once = input.text("idempotencyKey");
  const key = await storeArgument(input, 1, (value, options) =>
    client.enqueue(prefix, value, {
      ...options,
      delay,
      at,
      ...(once !== undefined && { idempotencyKey: once }),
    }),
  );
  print(formatOf(input) === "json" ? JSON.stringify({ key }) : key);
}

async function startOf(input: Input): Promise<Date | undefined> {
  const text = input.text("at");
  if (text === undefined) {
    return undefined;
  }
  input.refuse(["delay"], "does not go with --at");
  const { parseMoment } = await import("../backup/moment.ts");
  const at = new Date(parseMoment(text, "--at", Date.now(), "next"));
  if (at.getTime() < Date.now()) {
    note(`${at.toISOString()} has passed, so the job can start at once`);
  }
  return at;
}

/** Prints the numbers of the jobs in a queue, or with `--jobs` the jobs. */
export async function queue(input: Input, connection: Connection): Promise<void> {
  if (input.has("jobs")) {
    return listJobs(input, connection);
  }
  input.refuse(["limit"], "needs --jobs");
  const counts = await connection.client.queue(queueOf(input, 0));
  await printList(input, counts, Object.keys(counts), [Object.values(counts).map(String)]);
}

async function listJobs(input: Input, { client }: Connection): Promise<void> {
  const isJson = formatOf(input) === "json";
  const limit = input.count("limit", isJson ? Number.MAX_SAFE_INTEGER : rowsMax, 1);
  const rows: string[][] = [];
  let count = 0;
  for await (const job of client.jobs(input.argument(0))) {
    const { keyBytes, state, attempts, lastError, delayMs, at } = job;
    if (++count > limit) {
      break;
    }
    if (isJson) {
      const rest = { state, attempts, last_error: lastError, delay_ms: delayMs, at };
      await write(`${JSON.stringify({ ...keyJson(keyBytes), ...rest })}\n`);
    } else {
      const when = delayMs === undefined ? state : `${state} ${timeText(delayMs)}`;
      // An error is the output of some program, and must not control the terminal.
      const error = (lastError ?? "").replace(/[\s\p{Cc}]+/gu, " ");
      rows.push([keyText(keyBytes), when, String(attempts), error]);
    }
  }
  if (!isJson) {
    await printTable(["job", "state", "attempts", "last error"], rows);
  }
  if (count > limit && !input.isTyped("limit")) {
    note("there are more jobs: use --limit, or -o json");
  }
}

/** Moves dead letters or other jobs to a queue. */
export async function requeue(input: Input, { client }: Connection): Promise<void> {
  const key = input.text("job");
  const only = key === undefined ? {} : { key };
  const moved = await client.requeue(input.argument(0), queueOf(input, 1), only);
  if (key !== undefined && moved === 0) {
    throw new Exit(exitCodes.notFound, `there is no job ${key}, or a worker has it`);
  }
  report(input, { moved }, `moved ${counted(moved, "job")} to ${input.argument(1)}`);
}
