import type { IncomingMessage } from "node:http";
import { ServiceError } from "../../../base/api/errors.ts";
import { chargeCall, type Payment } from "../../../base/budget/call-meter.ts";
import { WaitQueue } from "../../../base/budget/wait-queue.ts";
import type { UserMeter } from "../../../base/budget/usage.ts";
import type { AdmissionKind } from "../../../data/keyspace/call-limits.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import { splitTarget } from "../forms/percent.ts";
import { parameterOf } from "../forms/query.ts";

/** Longest delay of a flooding user's request. Clients begin a last attempt with 500 ms left. */
const floodWaitMs = 250;

/** The routes of users that only describe the cluster, or the client's own rights. */
const uncounted = /^\/v1\/(cluster|access)/;
/** The routes that renew or end something that a user holds, by their methods. */
const free: Readonly<Record<string, RegExp>> = {
  PUT: /^\/v1\/(locks|ttl-groups)/,
  DELETE: /^\/v1\/(locks|ttl-groups|queues)/,
  PATCH: /^\/v1\/queues/,
  UNLOCK: /^/,
};

type Head = Pick<IncomingMessage, "method" | "url">;

/** Returns the kind of a request, which decides the limits that apply to it. */
export function admissionKindOf({ method = "", url = "" }: Head, route: string): AdmissionKind {
  if (free[method]?.test(route) === true || (method === "PATCH" && route === "/v1/watch")) {
    return "keeping";
  }
  if (/[?&]wait=/.test(url)) {
    return "waiting";
  }
  const isKeeping = /[?&]op=(acknowledge|touch)\b/.test(url) && !asksForRecord(url);
  return method === "POST" && isKeeping ? "keeping" : "short";
}

/** A touch that returns its key is a read, and no renewal. */
function asksForRecord(url: string): boolean {
  return ![null, "false", "0"].includes(new URLSearchParams(splitTarget(url).query).get("record"));
}

function paymentOf(meter: UserMeter, { method = "", url = "" }: Head, route: string): Payment {
  if (method !== "POST") {
    return free[method]?.test(route) === true ? "free" : "at_once";
  }
  const { query } = splitTarget(url);
  if (route.startsWith("/v1/queues")) {
    return parameterOf(query, "wait") ? "unless_idle" : "at_once";
  }
  const operation = route.startsWith("/v1/kv") && parameterOf(query, "op");
  const isRenewal = operation === "touch" && !asksForRecord(url);
  const isFree = operation === "acknowledge" || (isRenewal && meter.takeTouch());
  return isFree ? "free" : "at_once";
}

/**
 * Charges a request to a route with the rule `user`, before its body is read. Returns an error if
 * it exceeds the limit of its user.
 *
 * A client that ignores refusals would keep the node busy with them. So after many, a request first
 * waits a moment for its turn. That also spreads the user's work evenly over time.
 */
export function charge(
  call: Call,
  head: Head,
  route: string,
  announcedBytes: number,
): ServiceError | null | Promise<ServiceError | null> {
  const meter = call.userMeter;
  if (meter === null || uncounted.test(route)) {
    return null;
  }
  const after = (wait: Promise<void> | null, ifOver: () => ServiceError | null) => {
    call.stepAside();
    call.isLasting = true;
    const admit = () => (call.isOpen ? call.admit(announcedBytes) : disconnected());
    return Promise.resolve(wait).then(admit, () => ifOver() ?? admit());
  };
  if (route === "/v1/combined" || (route === "/v1/watch" && head.method !== "GET")) {
    // Its parts are charged one by one, and cannot wait. So the whole request does. With equal
    // delays, all requests of a flood would return in one burst.
    if (!meter.isFlooding) {
      return null;
    }
    const delayMs = floodWaitMs * (1 - Math.random() / 2);
    return after(
      call.waitIn(new WaitQueue(), () => false, delayMs),
      () => null,
    );
  }
  const mayWait = meter.isFlooding && meter.hasRoom;
  if (chargeCall(call, meter, paymentOf(meter, head, route))) {
    return null;
  }
  return mayWait
    ? after(call.waitIn(meter.line, meter.takeInLine, floodWaitMs), () => meter.refusal())
    : meter.refusal();
}

/** Like `charge`, for a part of a combined request. It never waits. */
export function chargePart(call: Call, head: Head, route: string): ServiceError | null {
  const meter = call.userMeter;
  return meter === null || chargeCall(call, meter, paymentOf(meter, head, route))
    ? null
    : meter.refusal();
}

/** Charges a request that has failed; see `CallMeter.chargeFailure`. */
export function chargeFailure(call: Call | null, error: unknown): Promise<void> | null {
  if (error instanceof ServiceError && error.code === "queue_empty") {
    call?.meter?.foundNothing();
  }
  const isNodesFault = error instanceof ServiceError && error.status >= 500;
  return isNodesFault ? null : (call?.meter?.chargeFailure() ?? null);
}

function disconnected(): ServiceError {
  return new ServiceError("bad_request", "the client has disconnected");
}
