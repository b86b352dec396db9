import { messageOf } from "../../../cluster/errors.ts";
import type {
  Hello,
  HelloRequest,
  HelloResponse,
} from "../../../cluster/multiraft/interfaces/transport.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { Log } from "../../base/runtime/log.ts";
import { readerObjection } from "./level-check.ts";
import { MembershipRefusal } from "./refusal.ts";

/** The dependencies of a node that has no node id yet. */
export interface NamingOptions {
  /** Identity of this node. Its node id is only a placeholder. */
  readonly own: Hello;
  /** Peer addresses in `--join`. */
  readonly joins: readonly string[];
  readonly ask: (address: string, request: HelloRequest) => Promise<HelloResponse>;
  readonly log: Log;
  readonly clock: () => number;
  /** Waits until it is time to ask again. */
  readonly pause: () => Promise<void>;
}

/** Time after which an objection that remains ends the process. */
const giveUpMs = 5_000;

/**
 * Asks the cluster to add this node under a free node id, and resolves to that id. The cluster
 * records the id together with this node's instance. So a repeated question has the same answer.
 * Rejects with a Refusal if the cluster does not add this node.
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
    const { recordedAs, record, hello, members } = response;
    const objection = response.objection ?? (record && readerObjection(own, record.featureLevel));
    if (recordedAs !== null || objection !== null) {
      return { nodeId: recordedAs, problem: objection, isRefused: recordedAs === null };
    }
    if (hello.clusterId === null) {
      return { ...notYet, problem: `${hello.nodeId} at ${address} belongs to no cluster yet` };
    }
    return members.size === 0
      ? { ...notYet, problem: `${hello.nodeId} has no cluster map, or runs an older release` }
      : { ...notYet, problem: null };
  } catch (error) {
    return { ...notYet, problem: messageOf(error) };
  }
}
