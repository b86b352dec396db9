import dns from "node:dns";
import { isIP } from "node:net";
import type { TlsPolicy } from "./peer-tls.ts";
import { combined, formatAddress, parseAddress, probe, type ProbeResult } from "./probe.ts";

interface PeerSearchResult {
  readonly result: ProbeResult;
  /** The IP address and port that answered. Without an answer, the address that was given. */
  readonly address: string;
}

/** The cached addresses of one `host:port` whose host is a name. */
interface HostEntry {
  /** IP addresses with the port, from the last lookup. Empty if there was none, or if it failed. */
  known: readonly string[];
  /** The one of them that answered last. */
  answering: string | null;
  lookup: Lookup | null;
}

/** A lookup in progress. Its promises never reject. */
interface Lookup {
  /** Resolves when the lookup has ended. */
  readonly ended: Promise<void>;
  /** Resolves when `known` may be used: after the lookup, or earlier if the lookup is slow. */
  readonly usable: Promise<void>;
}

/** Time after which the previous result stands in for a lookup that has not ended. */
const lookupWaitMs = 50;
const entriesMax = 1_000;

/**
 * Finds the IP address at which a peer answers. See "Host names" in README.md.
 *
 * A lookup cannot be cancelled, and occupies a thread that the disk needs, too. So each address has
 * at most one lookup at a time. Its result is kept even if the search that began it has timed out.
 */
export class PeerFinder {
  readonly #tlsPolicy: TlsPolicy | null;
  readonly #entries = new Map<string, HostEntry>();

  constructor(tlsPolicy: TlsPolicy | null) {
    this.#tlsPolicy = tlsPolicy;
  }

  /** Probes all IP addresses of a `host:port`. The time includes the lookup. Never rejects. */
  async find(address: string, timeoutMs: number, signal: AbortSignal): Promise<PeerSearchResult> {
    const target = parseAddress(address);
    if (target === null || isIP(target.host) !== 0 || signal.aborted) {
      return { result: await probe(address, timeoutMs, signal, this.#tlsPolicy), address };
    }
    const entry = this.#entryOf(address);
    const { ended, usable } = (entry.lookup ??= lookUp(target, entry));
    const { promise, resolve } = Promise.withResolvers<PeerSearchResult>();
    const done = new AbortController();
    let isResolved = false;
    const giveUp = () => resolve({ result: isResolved ? "silent" : "unresolved", address });
    const timer = setTimeout(giveUp, timeoutMs);
    signal.addEventListener("abort", giveUp, { signal: done.signal });
    void ended.then(() => {
      if (entry.known.length === 0) {
        resolve({ result: "unreachable", address });
      }
    });
    void usable.then(async () => {
      isResolved = true;
      if (!done.signal.aborted) {
        resolve(await this.#probeAll(address, entry, timeoutMs, done.signal));
      }
    });
    const finding = await promise;
    clearTimeout(timer);
    done.abort();
    return finding;
  }

  /**
   * Learns where a peer answers that has dialled this node. If its connection breaks later, the
   * first probe then waits neither for a lookup nor for an IP address that never answers.
   */
  async learn(address: string, timeoutMs: number, signal: AbortSignal): Promise<void> {
    const target = parseAddress(address);
    if (target !== null && isIP(target.host) === 0) {
      const entry = this.#entryOf(address);
      await (entry.lookup ??= lookUp(target, entry)).ended;
      if (entry.known.length > 1) {
        await this.find(address, timeoutMs, signal);
      }
    }
  }

  #probeAll(address: string, entry: HostEntry, timeoutMs: number, signal: AbortSignal) {
    const { promise, resolve } = Promise.withResolvers<PeerSearchResult>();
    const probes = entry.known.map(async (each) => {
      // Each probe has its own signal, because Node.js warns of more than ten listeners on one.
      const result = await probe(each, timeoutMs, AbortSignal.any([signal]), this.#tlsPolicy);
      if (signal.aborted) {
        return result;
      }
      if (result === "answered" || result === "locked") {
        entry.answering = each;
        resolve({ result, address: each });
      } else if (result === "refused" && each === entry.answering) {
        // The process has ended. The next search waits for all addresses again, because the next
        // process may listen on another one.
        entry.answering = null;
        resolve({ result, address });
      }
      return result;
    });
    void Promise.all(probes).then((results) => resolve({ result: combined(results), address }));
    return promise;
  }

  #entryOf(address: string): HostEntry {
    const entry = this.#entries.get(address) ?? { known: [], answering: null, lookup: null };
    this.#entries.delete(address);
    this.#entries.set(address, entry);
    const [oldest = ""] = this.#entries.keys();
    if (this.#entries.size > entriesMax) {
      this.#entries.delete(oldest);
    }
    return entry;
  }
}

/** Starts a lookup, which stores its result in `entry`. */
function lookUp({ host, port }: { host: string; port: number }, entry: HostEntry): Lookup {
  const ended = new Promise<readonly dns.LookupAddress[]>((resolve) => {
    dns.lookup(host, { all: true }, (error, found) => resolve(error === null ? found : []));
  })
    .catch(() => [])
    .then((found) => {
      entry.known = [...new Set(found.map(({ address }) => formatAddress(address, port)))];
      entry.lookup = null;
    });
  if (entry.known.length === 0) {
    return { ended, usable: ended };
  }
  const late = new Promise<void>((resolve) => {
    setTimeout(resolve, lookupWaitMs).unref();
  });
  return { ended, usable: Promise.race([ended, late]) };
}
