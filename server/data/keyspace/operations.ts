import type {
  AppendCommand,
  BatchCommand,
  Command,
  Compare,
  Fence,
  TransactionCommand,
  TransactionOperation,
} from "../../../storage/commands/commands.ts";
import type { StepCommand } from "../../../storage/commands/transaction-commands.ts";
import type { LargeCommand } from "../../../storage/commands/large-commands.ts";

/** An append as a client asks for it. The keyspace adds the limit of the value. */
export type AppendRequest = Omit<AppendCommand, "valueBytesMax">;

/** One operation of a batch or of a transaction. */
export type Operation = Exclude<TransactionOperation, AppendCommand> | AppendRequest;

/** A transaction as a client asks for it. The fence applies to the branch that runs. */
export interface TransactionRequest {
  readonly type: "transaction";
  readonly compares: readonly Compare[];
  readonly success: readonly Operation[];
  readonly failure: readonly Operation[];
  readonly fence: Fence | null;
}

/** A command as a client asks for it. */
export type CommandRequest =
  | Exclude<Command, AppendCommand | TransactionCommand | BatchCommand | StepCommand | LargeCommand>
  | AppendRequest
  | TransactionRequest;

/** Returns the command that a shard applies for a request. */
export function commandOf(request: CommandRequest, valueBytesMax: number): Command {
  if (request.type !== "transaction") {
    return request.type === "append" ? { ...request, valueBytesMax } : request;
  }
  const branchOf = (operations: readonly Operation[]): readonly TransactionOperation[] =>
    fencedBranch(operations, request.fence).map((each) =>
      each.type === "append" ? { ...each, valueBytesMax } : each,
    );
  const { type, compares, success, failure } = request;
  return { type, compares, success: branchOf(success), failure: branchOf(failure) };
}

/**
 * Adds the fence to one branch of a transaction.
 *
 * Only the first write of the branch gets the fence. That is enough, because a transaction checks
 * all conditions before it changes anything. Further checks would only cost time. If the branch has
 * no write, a deletion of the empty key is added to carry the fence. No such key can exist, so the
 * deletion changes nothing.
 */
function fencedBranch(branch: readonly Operation[], fence: Fence | null): readonly Operation[] {
  if (fence === null) {
    return branch;
  }
  const first = branch.findIndex(({ type }) => type !== "get");
  return first < 0
    ? [...branch, { ...judgement, fence }]
    : branch.map((operation, at) => (at === first ? { ...operation, fence } : operation));
}

/** An operation that changes nothing, and so can carry a fence. */
export const judgement = {
  type: "delete",
  key: new Uint8Array(0),
  condition: null,
  wantPrevious: false,
} as const;
