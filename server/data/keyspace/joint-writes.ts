import type { ShardId } from "../../../cluster/types.ts";
import { isBatched } from "../../../storage/commands/batch-command.ts";
import type { CommandOutcome } from "../../../storage/commands/commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { Served } from "../../base/api/service.ts";
import type { Call } from "./call.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import type { IndependentWrite } from "./joint-command.ts";
import type { ShardMap } from "./shard-rules.ts";

type Answer = Served<CommandOutcome>;

/** The answer of a shard to one write, or the error that prevented it. */
export type WriteAnswer = PromiseSettledResult<Answer>;

/** Maximum size of the key and the value of a write that shares its command with others. */
const writeBytesMax = 7 * 1024;
/** Limits of the writes of one command. */
const commandBytesMax = 128 * 1024;
const commandWritesMax = 128;
/** Cost of a write that shares its command, relative to the cost of a command. */
const sharedCost = 1 / 4;
const retryAfterMs = 1000;

/** Writes that become one command. */
interface Group<W> {
  readonly writes: W[];
  bytes: number;
}

/**
 * Runs independent writes at the same time, and calls `onAnswer` for each. The small writes of a
 * shard become one command. If one client sends many writes, they wait for each other; see
 * `Account.batchWrites`. The node must be ready.
 */
export async function executeAll<W extends IndependentWrite>(
  gatekeeper: Gatekeeper,
  all: readonly W[],
  call: Call,
  onAnswer: (write: W, answer: WriteAnswer) => void,
): Promise<void> {
  const run = async (writes: readonly W[]): Promise<void> => {
    const answers = call.isOverdue
      ? []
      : await Promise.allSettled(gatekeeper.executeTogether(writes, call.context()));
    writes.forEach((write, at) => onAnswer(write, answers[at] ?? overdue()));
  };
  await gatekeeper.bulk.begin(all.length, call.leftMs);
  const running = groupsOf(gatekeeper.map, all).map(({ writes }) =>
    call.batchWrites.run(() => run(writes), Math.max(1, sharedCost * writes.length)),
  );
  await Promise.all(running);
}

/** Returns the answer of the shard, or throws the reason why there is none. */
export function servedOf(answer: WriteAnswer): Answer {
  if (answer.status === "rejected") {
    throw answer.reason;
  }
  return answer.value;
}

function overdue(): WriteAnswer {
  const detail =
    "the deadline has passed while this write waited for other writes of this client's batches";
  return { status: "rejected", reason: new ServiceError("client_limit", detail, { retryAfterMs }) };
}

/** Divides writes into commands. The writes of a shard keep their order. */
export function groupsOf<W extends IndependentWrite>(
  map: ShardMap,
  all: readonly W[],
): readonly Group<W>[] {
  const groups: Group<W>[] = [];
  const open = new Map<ShardId, Group<W>>();
  for (const write of all) {
    const { command } = write;
    if (!isBatched(command)) {
      groups.push({ writes: [write], bytes: 0 });
      continue;
    }
    const shard = map.shardOf(command.key);
    const bytes = command.key.length + ("value" in command ? command.value.length : 0);
    // A large write fills a command by itself.
    const needed = bytes > writeBytesMax ? Infinity : bytes;
    let group = open.get(shard);
    if (
      group === undefined ||
      group.bytes + needed > commandBytesMax ||
      group.writes.length === commandWritesMax
    ) {
      group = { writes: [], bytes: 0 };
      groups.push(group);
      open.set(shard, group);
    }
    group.writes.push(write);
    group.bytes += needed;
  }
  return groups;
}
