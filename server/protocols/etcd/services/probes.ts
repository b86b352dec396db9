import { ownContext } from "../../../base/api/service.ts";
import type { StepCall } from "../../../data/keyspace/namespace-service.ts";
import type { NodeDiagnostics } from "../../../telemetry/diagnostics.ts";
import { etcdErrorOf, noRoomForAnswer } from "../errors.ts";
import type { Credentials, Identities } from "../identities.ts";
import { etcdVersion } from "../messages.ts";
import type { EtcdParts, PlainAnswer, Probes, PublicMethod } from "../parts.ts";
import type { Rpc } from "../rpc.ts";
import { healthMethods } from "./health.ts";

/** The source of the node's metrics. */
export type PortMetrics = Pick<NodeDiagnostics, "metrics">;

/** Time for which a probe waits for the namespace. */
const timeoutMs = 2000;
/** The node asks on its own behalf, so that several clients can share one answer. */
const ownCall: StepCall = {
  timeoutMs,
  isOpen: true,
  step: () => ownContext(performance.now() + timeoutMs),
};

/** Answers the probes of one port, and serves the node's metrics on it. */
export class PortProbes implements Probes {
  readonly paths: readonly string[] = ["/version", "/health", "/livez", "/readyz", "/metrics"];
  readonly methods: ReadonlyMap<string, PublicMethod>;
  readonly #parts: EtcdParts;
  readonly #name: string;
  readonly #identities: Identities;
  readonly #source: PortMetrics;

  constructor(parts: EtcdParts, name: string, identities: Identities, source: PortMetrics) {
    this.#parts = parts;
    this.#name = name;
    this.#identities = identities;
    this.#source = source;
    const isReady = async (): Promise<boolean> => (await this.#unreadiness()) === "";
    this.methods = healthMethods(isReady, Math.ceil(parts.config.watchersMax / 10));
  }

  async answer(
    path: string,
    query: string,
    credentials: Credentials,
    rpc: Rpc,
  ): Promise<PlainAnswer> {
    if (path === "/version") {
      return [200, { etcdserver: etcdVersion, etcdcluster: "3.5.0" }];
    }
    if (path === "/metrics") {
      return this.#metrics(credentials, rpc);
    }
    if (path === "/livez") {
      return [200, "ok"];
    }
    if (path === "/readyz") {
      const reason = await this.#unreadiness();
      return reason === "" ? [200, "ok"] : [503, reason];
    }
    const reason = await this.#unhealthyReason(new URLSearchParams(query));
    return [reason === "" ? 200 : 503, { health: String(reason === ""), reason }];
  }

  async #metrics(credentials: Credentials, { call }: Rpc): Promise<PlainAnswer> {
    await this.#identities.checkScraper(credentials, call);
    const text = await this.#source.metrics();
    if (call.countAnswer(text.length) !== null) {
      throw noRoomForAnswer;
    }
    return [200, text.trimEnd()];
  }

  /** A full namespace stays ready, because its clients can still delete or read keys. */
  #unreadiness(): Promise<string> {
    return this.#unhealthyReason(new URLSearchParams({ exclude: "NOSPACE" }));
  }

  /** Resolves to the reason why the namespace is not healthy, or to an empty text. */
  async #unhealthyReason(query: URLSearchParams): Promise<string> {
    if (this.#parts.view.isClosed()) {
      return "WRITES CLOSED";
    }
    try {
      // A probe needs no token, so it creates `default` only where any client could.
      const { namespaces } = this.#parts;
      const isOpen = this.#identities.known({ token: null, certified: null }) !== null;
      const namespace = await namespaces[isOpen ? "open" : "find"](this.#name, ownCall);
      if (namespace === null) {
        return "";
      }
      const status = await namespace.status(query.get("serializable") !== "true", ownCall);
      if (namespace.isFull(status.usedBytes) && !query.getAll("exclude").includes("NOSPACE")) {
        return "ALARM NOSPACE";
      }
      return status.isLoading ? "LOADING" : "";
    } catch (thrown) {
      const error = etcdErrorOf(thrown);
      if (error === null) {
        throw thrown;
      }
      return error.code === "Unavailable" ? "RAFT NO LEADER" : error.message;
    }
  }
}
