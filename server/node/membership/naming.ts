import { messageOf } from "../../../cluster/errors.ts";
import type { Hello } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { JoinerOptions } from "./joiner.ts";
import { MembershipRefusal } from "./refusal.ts";

interface NamingOptions extends Pick<JoinerOptions, "joins" | "ask" | "log" | "clock" | "pause"> {
  /** Identity of this node. Its node id is only a placeholder. */
  readonly own: Hello;
}

/** Time after which an objection that remains ends the process. */
const giveUpMs = 5_000;

/**
 * Asks the cluster to add this node under a free node id, and resolves to that id. The cluster
 * records the id together with this node's instance. So a repeated question has the same answer.
 * Rejects with a `MembershipRefusal` if the cluster does not add this node.
 */
export async function askForNodeId(options: NamingOptions): Promise<NodeId> {
  const { joins, log, clock, pause } = options;
  let reported = "";
  let refusedMs: number | null = null;
  for (;;) {
    const answers = await Promise.all(joins.map((address) => askOne(options, address)));
    const nodeId = answers.find((answer) => answer.nodeId !== null)?.nodeId;
    if (nodeId) {
      return nodeId;
    }
    const refusal = answers.find((answer) => answer.isRefused);
    refusedMs = refusal === undefined ? null : (refusedMs ?? clock());
    if (refusal !== undefined && clock() - (refusedMs ?? 0) > giveUpMs) {
      throw new MembershipRefusal(`the cluster does not add this node: ${refusal.problem}`);
    }
    const problems = answers.flatMap(({ problem }) => problem ?? []);
    if (problems.length > 0 && problems.join() !== reported) {
      reported = problems.join();
      log.info({ problems }, "waiting for a node at --join that can add this node");
    }
    await pause();
  }
}

/** The answer of one node: the new node id, or the reason why there is none yet. */
interface Answer {
  readonly nodeId: NodeId | null;
  readonly problem: string | null;
  readonly isRefused: boolean;
}

async function askOne({ own, ask }: NamingOptions, address: string): Promise<Answer> {
  const notYet = { nodeId: null, isRefused: false };
  try {
    const request = { hello: own, proposal: null, replaces: null, joins: "unnamed" } as const;
    const response = await ask(address, request);
    const { recordedAs, objection, hello, members } = response;
    if (recordedAs !== null || objection !== null) {
      return { nodeId: recordedAs, problem: objection, isRefused: recordedAs === null };
    }
    if (hello.clusterId === null) {
      return { ...notYet, problem: `${hello.nodeId} at ${address} belongs to no cluster yet` };
    }
    return members.size === 0
      ? { ...notYet, problem: `${hello.nodeId} has no cluster map` }
      : { ...notYet, problem: null };
  } catch (error) {
    return { ...notYet, problem: messageOf(error) };
  }
}
