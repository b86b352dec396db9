import type { ErrorCode } from "../base/api/errors.ts";

/** Receives an event for each HTTP request, with the route's template instead of its URL. */
export interface RequestObserver {
  onRequest(): void;
  /** Called when a request was refused before it started: at a limit, or as invalid HTTP. */
  onRefused(code: ErrorCode): void;
  onAnswer(answer: FinishedRequest): void;
  /** Called when the node has closed a connection because its client exceeded a limit. */
  onCut(reason: CutReason): void;
}

/**
 * The reason why the node closed a connection:
 *
 * - `stalled`: the client did not read its answers.
 * - `pipelining`: the client sent too many requests without waiting for answers.
 */
export type CutReason = "stalled" | "pipelining";

/** The result of a finished request. */
export interface FinishedRequest {
  readonly method: string;
  readonly route: string;
  /** The HTTP status. 499 means that the client disconnected before it was answered. */
  readonly code: number;
  readonly durationMs: number;
  readonly requestId: string;
  readonly trace: string;
  readonly timings: ReadonlyMap<string, number>;
  /** See `Call.isLasting`. */
  readonly isLasting: boolean;
}
