import { messageOf } from "../../../cluster/errors.ts";
import { stoppable } from "../../base/cancellation.ts";
import { moreInformative, NotDoneError } from "../../base/errors.ts";
import { after, limit } from "../../base/time.ts";
import { signalsOf, type Caller } from "../../connection/caller.ts";
import { foreignAnswer } from "../../connection/failed-attempt.ts";
import { paths } from "../../connection/http/wire.ts";
import type { Endpoint } from "../../connection/nodes/endpoint.ts";
import { askCluster } from "./cluster-view.ts";

/** Time without bytes after which a node counts as dead. A working node gives up earlier. */
const silenceMs = 60_000;

/** Errors of one node, which another node may not have. */
const nodeCodes = new Set(["unreachable", "starting", "shutting_down", "overloaded"]);

/**
 * Yields the bytes of a backup as they arrive. Until the first bytes, it tries each node once.
 * Rejects with a `NotDoneError`, or with the reason of `signal`.
 */
export function takeBackup(caller: Caller, signal?: AbortSignal): AsyncGenerator<Uint8Array> {
  return stoppable(signalsOf(caller, { signal }), (ending) => fromAnyNode(caller, ending));
}

async function* fromAnyNode(caller: Caller, ending: AbortSignal): AsyncGenerator<Uint8Array> {
  // This call waits for a node that works, and makes it the first choice. If it fails, the request
  // for the backup tells why.
  await askCluster(caller, { signal: ending }).catch(() => {});
  ending.throwIfAborted();
  const tried = new Set<Endpoint>();
  let best: NotDoneError | null = null;
  for (let hasBegun = false; ;) {
    const endpoint = caller.endpoints.choose(null, tried);
    tried.add(endpoint);
    try {
      for await (const chunk of chunksOf(caller, endpoint, ending)) {
        hasBegun = true;
        yield chunk;
      }
      return;
    } catch (error) {
      ending.throwIfAborted();
      const failure = error instanceof NotDoneError ? error : lost(endpoint, hasBegun, error);
      if (hasBegun || !nodeCodes.has(failure.code)) {
        throw failure;
      }
      best = moreInformative<NotDoneError>(best, failure);
      if (tried.size >= caller.endpoints.urls.length) {
        throw best;
      }
    }
  }
}

async function* chunksOf(
  caller: Caller,
  endpoint: Endpoint,
  ending: AbortSignal,
): AsyncGenerator<Uint8Array> {
  const connection = new AbortController();
  const both = limit(Infinity, [ending, connection.signal]);
  const end = (): void => connection.abort(new Error(`no answer for ${silenceMs / 1000} s`));
  let silence = after(silenceMs, end);
  try {
    const answer = await caller.direct.open(endpoint.url, paths.backups, {}, both.signal, "POST");
    if (answer.header("content-type") !== "application/vnd.flotilla.backup") {
      answer.cancel();
      throw new NotDoneError(foreignAnswer(endpoint.url));
    }
    for await (const chunk of answer.chunks()) {
      silence.cancel();
      yield chunk;
      silence = after(silenceMs, end);
    }
  } catch (error) {
    throw connection.signal.aborted ? connection.signal.reason : error;
  } finally {
    silence.cancel();
    both.end();
  }
}

function lost({ url }: Endpoint, hasBegun: boolean, cause: unknown): NotDoneError {
  const what = hasBegun ? "has broken off the backup" : "cannot be reached";
  const reason = messageOf(cause);
  return new NotDoneError({ code: "unreachable", message: `${url} ${what}: ${reason}`, cause });
}
