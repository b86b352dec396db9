import { largeOfAnswer } from "../http/large-headers.ts";
import { limit, now, soon } from "../../base/time.ts";
import { ConnectError, type Transport } from "../transport/transport.ts";
import { currentNamesOnly, headerNames } from "../http/wire.ts";
import { AttemptTimeout, Flight, Passenger, type CallBounds, type Verdict } from "./flight.ts";
import { frameOf, type PlainRequest, type WholeAnswer } from "./frames.ts";
import type { CombiningGate } from "./gate.ts";

/** Maximum number of calls in one request. A node takes 256. */
const partsMax = 128;
/** Maximum size of a combined request. A node takes 512 KiB. */
const requestBytesMax = 256 * 1024;
/** Time for which calls to an address go alone after a combined request has gone badly. */
const aloneMs: Readonly<Record<Verdict, number>> = { refused: 60_000, troubled: 5000 };

/** The headers that prove who the client is. */
type Identity = Readonly<Record<string, string>>;

/** One attempt of a call: its node, its token and its limits. */
export interface CallAttempt extends CallBounds {
  readonly url: string;
  readonly identity: Identity;
  /** The gate that has admitted the attempt. */
  readonly gate: CombiningGate;
  /** See `HttpRequest`. */
  readonly isPatient?: boolean;
  /** See `ApiRequest`. */
  readonly isInBurst?: boolean | undefined;
}

/** Attempts that leave together. They have the same node and the same token. */
interface Group {
  readonly identity: Identity;
  readonly gate: CombiningGate;
  readonly passengers: Passenger[];
  bytes: number;
}

/** The calls for single keys that go to one address. */
interface Lane {
  readonly url: string;
  /** Number of requests in progress. */
  requests: number;
  readonly aloneUntilMs: Record<Verdict, number>;
  /** The attempts that leave next, by token. */
  readonly groups: Map<string | undefined, Group>;
}

/**
 * Sends attempts to nodes, and combines concurrent ones into one request for each node.
 *
 * An attempt leaves at once if its node has no other. Otherwise it waits for the attempts that the
 * program starts in the same iteration of the event loop. It never waits here for an answer, and
 * a group never grows beyond one request.
 */
export class Combiner {
  readonly #transport: Transport;
  readonly #closing: AbortSignal;
  readonly #lanes = new Map<string, Lane>();
  readonly #flights = new Set<Flight>();

  /** `closing` ends all attempts of `send`. */
  constructor(transport: Transport, closing: AbortSignal) {
    this.#transport = transport;
    this.#closing = closing;
    closing.addEventListener("abort", () => {
      this.#flights.forEach((flight) => flight.abort(closing.reason));
    });
  }

  /**
   * Sends a request for one key, together with others if possible. Resolves to null if it was not
   * executed, because it must go alone and no connection is free. Rejects like `sendAlone`.
   */
  async send(request: PlainRequest, attempt: CallAttempt): Promise<WholeAnswer | null> {
    const { gate } = attempt;
    const lane = this.#laneTo(attempt.url);
    const isLone = !attempt.isInBurst && lane.requests === 0 && lane.groups.size === 0;
    const mayWait = !isLone && attempt.signal?.aborted !== true && mayCombine(lane, gate);
    const frame = mayWait ? frameOf(request) : null;
    const answer = frame && (await this.#join(lane, attempt, new Passenger(frame, attempt)));
    if (answer !== null || !gate.openRequest(false)) {
      return answer;
    }
    lane.requests += 1;
    try {
      return await this.sendAlone(request, attempt, this.#closing);
    } finally {
      lane.requests -= 1;
      gate.closeRequest();
    }
  }

  /**
   * Sends a request by itself. Rejects with an `AttemptTimeout` at the deadline, and otherwise like
   * `Transport.send`.
   */
  async sendAlone(
    { method, path, headers: own, body }: PlainRequest,
    { url, identity, deadlineMs, signal, isPatient }: CallAttempt,
    closing: AbortSignal,
  ): Promise<WholeAnswer> {
    const time = limit(deadlineMs - now(), signal === undefined ? [closing] : [signal, closing]);
    try {
      if (time.signal.aborted) {
        throw new ConnectError("the request was not sent", { cause: time.signal.reason });
      }
      const headers = { ...currentNamesOnly, ...own, ...identity };
      const request = { method, url: `${url}${path}`, headers, body, isPatient };
      const answer = await this.#transport.send(request, time.signal);
      const { status } = answer;
      const header = (name: string): string | null => answer.header(name);
      // A large value needs a download, which has other limits of time and memory.
      if (method === "GET" && status === 200 && largeOfAnswer(header) !== undefined) {
        answer.cancel();
        return { status, body: new Uint8Array(), header };
      }
      return { status, body: await answer.bytes(), header };
    } catch (error) {
      throw time.hasPassed() ? new AttemptTimeout(error) : error;
    } finally {
      time.end();
    }
  }

  #laneTo(url: string): Lane {
    let lane = this.#lanes.get(url);
    if (lane === undefined) {
      lane = { url, requests: 0, aloneUntilMs: { refused: 0, troubled: 0 }, groups: new Map() };
      this.#lanes.set(url, lane);
    }
    return lane;
  }

  #join(
    lane: Lane,
    { identity, gate }: CallAttempt,
    passenger: Passenger,
  ): Promise<WholeAnswer | null> {
    const token = identity[headerNames.authorization];
    const { bytes } = passenger.frame;
    if (lane.groups.size === 0) {
      soon(() => {
        lane.groups.forEach((each) => this.#depart(lane, each));
        lane.groups.clear();
      });
    }
    let group = lane.groups.get(token);
    if (group?.passengers.length === partsMax || (group && group.bytes + bytes > requestBytesMax)) {
      this.#depart(lane, group);
      group = undefined;
    }
    if (group === undefined) {
      group = { identity, gate, passengers: [], bytes: 0 };
      lane.groups.set(token, group);
    }
    group.passengers.push(passenger);
    group.bytes += bytes;
    return passenger.answer;
  }

  #depart(lane: Lane, group: Group): void {
    const passengers = group.passengers.filter(({ isSettled }) => !isSettled);
    const { gate } = group;
    const isWanted = passengers.length > 1 && !this.#closing.aborted && mayCombine(lane, gate);
    if (!isWanted || !gate.openRequest(true)) {
      passengers.forEach((each) => each.settle(null));
      return;
    }
    const flight = new Flight(passengers, (verdict) => {
      lane.aloneUntilMs[verdict] = now() + aloneMs[verdict];
    });
    lane.requests += 1;
    this.#flights.add(flight);
    void flight.run(this.#transport, lane.url, group.identity).then(() => {
      lane.requests -= 1;
      gate.closeRequest();
      this.#flights.delete(flight);
    });
  }
}

/**
 * Returns whether calls may share requests now. A crowd does so even after trouble, because single
 * requests would slow down a node that is already slow. Calls that fail then are repeated alone.
 */
function mayCombine({ aloneUntilMs }: Lane, gate: CombiningGate): boolean {
  return now() >= aloneUntilMs.refused && (now() >= aloneUntilMs.troubled || gate.isCrowded);
}
