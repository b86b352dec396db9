import { type SharedLimit, sharedLimits } from "../../cluster/health/limit-findings.ts";
import type { Budget } from "../base/budget/budget.ts";
import { requestSeconds } from "./buckets.ts";
import type { MetricDeclarations } from "./declarations.ts";

/** The parts of a node that the metrics of requests read. */
interface HttpParts {
  readonly budget: Budget;
}

const limitNames = Object.keys(sharedLimits) as SharedLimit[];

/** Declares the metrics of requests over HTTP, and of calls to the etcd ports. */
export function declareHttp(declare: MetricDeclarations<{ readonly parts: HttpParts }>) {
  return {
    httpRequests: declare.counter(
      "http_requests_total",
      "Requests answered, or left by the client (499). Each part of a combined request counts, too.",
      ["method", "route", "code"],
    ),
    httpRequestSeconds: declare.histogram(
      "http_request_duration_seconds",
      "Time from the headers of a request to the end of its answer.",
      requestSeconds,
      ["method", "route"],
    ),
    httpLatencySeconds: declare.histogram(
      "http_latency_seconds",
      "Duration of the requests, except streams, transfers of large values, requests that wait on purpose, refusals with 503, probes and scrapes.",
      requestSeconds,
      ["method"],
    ),
    etcdRequests: declare.counter(
      "etcd_requests_total",
      "Calls to the etcd ports that have ended, by the status code of gRPC.",
      ["name", "method", "code"],
    ),
    etcdRequestSeconds: declare.histogram(
      "etcd_request_duration_seconds",
      "Duration of the calls to the etcd ports, except streams and those that end as unavailable.",
      requestSeconds,
      ["method"],
    ),
    httpRequestsInFlight: declare.plainGauge(
      "http_requests_in_flight",
      "Requests in progress, except etcd calls.",
    ),
    httpRejected: declare.counter(
      "http_rejected_total",
      "Requests refused before processing, by error code: the node has reached a limit, the client lacks the right or the node cannot confirm it, or the request is not valid HTTP.",
      ["code"],
    ),
    limitRefusals: declare.computed(
      "limit_refusals_total",
      "Operations and connections of this node's clients that were refused at a limit that all clients share.",
      ["limit"],
      ({ parts: { budget } }) => limitNames.map((name) => [name, budget.refusals.totalOf(name)]),
    ),
    httpConnectionsCut: declare.counter(
      "http_connections_cut_total",
      "Connections or etcd calls closed because the client did not read its answers (stalled) or sent too many requests ahead (pipelining).",
      ["reason"],
    ),
    heldBytes: declare.computed(
      "held_bytes",
      "Bytes that the node holds for clients and other nodes: all, and for the one that uses most.",
      ["of"],
      ({ parts: { budget } }) => [
        ["all", budget.heldBytes],
        ["largest", budget.largestAccountBytes],
      ],
    ),
    forwardedRequests: declare.counter(
      "forwarded_requests_total",
      "Operations forwarded to another node, by result.",
      ["peer", "result"],
    ),
    wrongShard: declare.plainCounter(
      "wrong_shard_total",
      "Operations that reached the wrong shard, because the sender had an outdated cluster map.",
    ),
  };
}
