import { once } from "node:events";
import { EtcdError, own } from "../errors.ts";
import { schema } from "../messages.ts";
import type { PublicMethod } from "../parts.ts";
import type { Rpc } from "../rpc.ts";

const requestType = schema.lookupType("HealthCheckRequest");
const responseType = schema.lookupType("HealthCheckResponse");
const statuses = { serving: 1, notServing: 2, serviceUnknown: 3 };
/** All streams share one check, which is repeated after this time. */
const reuseMs = 900;

/**
 * Returns the methods of `grpc.health.v1` for one port, by their paths. The streams need no token,
 * so `streamsMax` must leave most watchers to other clients.
 */
export function healthMethods(
  isReady: () => Promise<boolean>,
  streamsMax: number,
): ReadonlyMap<string, PublicMethod> {
  const health = new Health(isReady, streamsMax);
  const check: PublicMethod = {
    name: "HealthCheck",
    isStream: false,
    serve: (rpc) => health.check(rpc),
  };
  const watch: PublicMethod = {
    name: "HealthWatch",
    isStream: true,
    serve: (rpc) => health.watch(rpc),
  };
  return new Map([
    ["/grpc.health.v1.Health/Check", check],
    ["/grpc.health.v1.Health/Watch", watch],
  ]);
}

/** Resolves to whether the request names the only service. As in etcd, that has the empty name. */
async function namesServer(rpc: Rpc): Promise<boolean> {
  return ((await rpc.receiveOnly(requestType)) as { readonly service: string }).service === "";
}

class Health {
  readonly #isReady: () => Promise<boolean>;
  readonly #streamsMax: number;
  #streams = 0;
  #shared: Promise<number> | null = null;
  #sharedUntilMs = 0;

  constructor(isReady: () => Promise<boolean>, streamsMax: number) {
    this.#isReady = isReady;
    this.#streamsMax = streamsMax;
  }

  async check(rpc: Rpc): Promise<void> {
    if (!(await namesServer(rpc))) {
      throw new EtcdError("NotFound", "unknown service");
    }
    return rpc.answer(responseType, { status: await this.#status() });
  }

  async watch(rpc: Rpc): Promise<void> {
    const isKnown = await namesServer(rpc);
    if (this.#streams >= this.#streamsMax) {
      throw own("Unavailable", `a port serves ${this.#streamsMax} streams of health checks`);
    }
    const over = Promise.withResolvers<unknown>();
    let sent: number | null = null;
    const send = (status: number): void => {
      if (status !== sent && rpc.room === null) {
        sent = status;
        rpc.send(responseType, { status });
      }
    };
    this.#streams += 1;
    try {
      rpc.call.becomeWatcher();
      if (isKnown) {
        rpc.onTick = () => void this.#sharedStatus().then(send, over.reject);
        rpc.onTick();
      } else {
        send(statuses.serviceUnknown);
      }
      await Promise.race([over.promise, rpc.call.isOpen ? once(rpc.call.gone, "abort") : null]);
    } finally {
      this.#streams -= 1;
    }
  }

  async #status(): Promise<number> {
    return (await this.#isReady()) ? statuses.serving : statuses.notServing;
  }

  #sharedStatus(): Promise<number> {
    if (this.#shared === null || performance.now() >= this.#sharedUntilMs) {
      this.#sharedUntilMs = Infinity;
      this.#shared = this.#status().finally(() => {
        this.#sharedUntilMs = performance.now() + reuseMs;
      });
    }
    return this.#shared;
  }
}
