import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { noLongerValid, notConfirmed } from "../../../server/base/access/authorize.ts";
import { errorDefinitions, ServiceError } from "../../../server/base/api/errors.ts";
import { anyone, type Principal } from "../../../server/base/api/principal.ts";
import { holdFreely, type RequestContext } from "../../../server/base/api/service.ts";
import type { Prng } from "../../support/prng.ts";
import type { Ending } from "../../workload/history.ts";
import type { Machine } from "./machine.ts";
import type { VirtualTime } from "./virtual-time.ts";
import { StageTimes } from "../../../server/base/api/stage-times.ts";

export interface AskingOptions {
  readonly time: VirtualTime;
  readonly random: Prng;
  readonly machines: readonly Machine[];
  /** Additional processes that use the id of an existing node. Clients may reach them, too. */
  readonly doubles?: readonly Machine[];
  readonly timeoutMs: number;
  readonly onUnexpected: (error: unknown) => void;
  /** Returns the token that clients send, or null if the cluster needs no token. */
  readonly token: () => string | null;
}

/** The way of a client to the nodes. */
export type Asker = Pick<Asking, "ask" | "pickMachine">;

/**
 * Error for all closed connections. They share it, because creating an error for each connection
 * takes too long.
 */
const closed = new Error("the client has closed the connection");

/** Maximum time that a client waits beyond its own deadline. */
const graceMsMax = 300;

/**
 * Carries a client's request to a node, and the answer back to the client. The request or the
 * answer is lost if the node's process ends.
 */
export class Asking {
  readonly #options: AskingOptions;
  readonly #connections = new Set<AbortController>();
  #requests = 0;

  constructor(options: AskingOptions) {
    this.#options = options;
  }

  /** Returns a random machine. Like a load balancer, it prefers machines with a running process. */
  pickMachine(): Machine {
    const { random, doubles = [] } = this.#options;
    const machines = [...this.#options.machines, ...doubles];
    const first = random.pick(machines);
    return first.isUp ? first : random.pick(machines);
  }

  /**
   * Sends a request to one node. Never rejects. `writes` says whether the request can change data:
   * if such a request gets no answer, its outcome is unknown.
   */
  ask<T>(
    machine: Machine,
    writes: boolean,
    run: (node: ClusterNode, context: RequestContext, gone: AbortSignal) => Promise<T>,
    token = this.#options.token(),
  ): Promise<Ending<T>> {
    const { time, timeoutMs } = this.#options;
    const process = machine.process;
    if (process === null) {
      return time.pause(1).then(() => ({ type: "failed", reason: "connection refused" }));
    }
    return new Promise((resolve) => {
      const lost: Ending<T> = { type: writes ? "unknown" : "failed", reason: "no answer" };
      const connection = new AbortController();
      this.#connections.add(connection);
      time.after(timeoutMs + Math.min(timeoutMs, graceMsMax), () => {
        resolve(lost);
        process.loop.enter("io", () => {
          this.#connections.delete(connection);
          connection.abort(closed);
        });
      });
      const answer = (ending: Ending<T>): void => {
        if (!process.loop.isDead) {
          time.after(this.#wireMs(), () => resolve(ending));
        }
      };
      time.after(this.#wireMs(), () =>
        process.loop.enter("io", () => {
          const context = this.#context(process.loop.clock() + timeoutMs);
          const { node } = process;
          const running =
            token === null
              ? run(node, context, connection.signal)
              : signIn(node, token).then((principal) =>
                  run(node, { ...context, principal }, connection.signal),
                );
          running.then(
            (value) => answer({ type: "done", value }),
            (error: unknown) => answer(this.#refusal(error)),
          );
        }),
      );
    });
  }

  /**
   * Closes the connections to processes that have ended. Call this after the run. Otherwise,
   * Node.js would keep everything in memory that waits for the end of a connection, which could be
   * the whole simulation.
   */
  release(): void {
    this.#connections.forEach((connection) => connection.abort(closed));
    this.#connections.clear();
  }

  #refusal(error: unknown): Ending<never> {
    if (!(error instanceof ServiceError)) {
      this.#options.onUnexpected(error);
      return { type: "unknown", reason: String(error) };
    }
    const applied = error.options.applied ?? errorDefinitions[error.code].applied;
    return { type: applied === "no" ? "failed" : "unknown", reason: error.code };
  }

  #context(deadlineMs: number): RequestContext {
    this.#requests += 1;
    return {
      requestId: `r${this.#requests}`,
      principal: anyone,
      deadlineMs,
      signal: null,
      trace: "",
      timings: new StageTimes(),
      hold: holdFreely,
    };
  }

  #wireMs(): number {
    return 0.1 + this.#options.random.next() * 2;
  }
}

/** Finds out which client has sent a token, as `Gate` does for HTTP requests. */
async function signIn({ access }: ClusterNode, token: string): Promise<Principal> {
  const known = access.principalOf(token);
  if (known !== null) {
    return known;
  }
  const isCurrent = await access.catchUp();
  const principal = access.principalOf(token);
  if (principal === null) {
    throw isCurrent ? noLongerValid() : notConfirmed();
  }
  return principal;
}
