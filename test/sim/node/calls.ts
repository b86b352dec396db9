import type { RequestContext } from "../../../server/base/api/service.ts";
import { chargeCall } from "../../../server/base/budget/call-meter.ts";
import { Call } from "../../../server/data/keyspace/call.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";

/** Longest time for which a call waits for the limit of its user. */
const turnMs = 1000;

/**
 * Runs a request of a client as a protocol does: it admits a call, lets `run` use the keyspace, and
 * ends the call. `gone` is aborted when the client disconnects.
 */
export async function withCall<T>(
  { keyspace, budget }: ClusterNode,
  context: Pick<RequestContext, "requestId" | "principal" | "deadlineMs">,
  gone: AbortSignal,
  run: (call: Call) => Promise<T>,
): Promise<T> {
  const listener = keyspace.listener(0, new AbortController().signal);
  const account = budget.open("client");
  const call = new Call({ id: context.requestId, client: "client", account, trace: "" }, listener);
  call.principal = context.principal;
  call.timeoutMs = context.deadlineMs - listener.clock();
  const close = (): void => call.close();
  gone.addEventListener("abort", close);
  try {
    if (gone.aborted) {
      close();
    }
    const refusal = call.admit(0);
    if (refusal !== null) {
      throw refusal;
    }
    const meter = call.userMeter;
    if (meter !== null && !chargeCall(call, meter, "at_once")) {
      await call.waitIn(meter.line, meter.takeInLine, turnMs);
    }
    return await run(call);
  } finally {
    gone.removeEventListener("abort", close);
    call.end();
    account.close();
  }
}
