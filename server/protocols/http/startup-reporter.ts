import type { LiveCertificate } from "../../../cluster/transport/certificate.ts";
import type { PeerCredentials } from "../../../cluster/transport/credentials.ts";
import type { CheckProgress } from "../../../storage/leveldb/store-check.ts";
import type { Config } from "../../base/config/config.ts";
import { sendCheckNotices } from "../../node/process/check-notices.ts";
import type { Log } from "../../base/runtime/log.ts";
import { systemTimers as timers, type Timer } from "../../base/runtime/timers.ts";
import { StartupServer } from "./startup-server.ts";

interface StartupReporterOptions {
  readonly config: Config;
  readonly certificate: LiveCertificate | null;
  readonly credentials: PeerCredentials;
  readonly log: Log;
}

/** A directory that opens within this time needs no reports. */
const silentMs = 300;
/**
 * The port stays closed during a short start, because clients and proxies that find it closed try
 * another node, and may not do so after a 503. A start is short if it has fewer bytes to check and
 * takes less time than this.
 */
const shortStart = { bytes: 64 * 1024 * 1024, ms: 10_000 };
const logEveryMs = 10_000;

/**
 * Reports the progress while a node opens its data directory, which takes minutes if it is large:
 * on the HTTP port, to the other nodes, and in the log.
 */
export class StartupReporter {
  readonly progress: CheckProgress = { checkedBytes: 0, totalBytes: 0 };
  readonly #options: StartupReporterOptions;
  readonly #ended = new AbortController();
  #timer: Timer;
  #portTimer: Timer | null = null;
  #server: Promise<StartupServer> | null = null;
  #stopped: Promise<void> | null = null;

  constructor(options: StartupReporterOptions) {
    this.#options = options;
    this.#timer = timers.after(silentMs, () => this.#begin());
  }

  /** Call this when the directory is open. Reports that have begun continue until `stop`. */
  opened(): void {
    this.#timer.cancel();
    this.#portTimer?.cancel();
  }

  /** Ends the reports. Resolves when the HTTP port is free. May be called again. */
  stop(): Promise<void> {
    this.opened();
    this.#ended.abort();
    this.#stopped ??= Promise.resolve(this.#server).then((server) => server?.stop());
    return this.#stopped;
  }

  #begin(): void {
    const { config, credentials } = this.#options;
    this.#listenUnlessShort(silentMs);
    void sendCheckNotices(config, credentials, this.progress, this.#ended.signal);
    this.#planLog();
  }

  #listenUnlessShort(waitedMs: number): void {
    if (this.progress.totalBytes < shortStart.bytes && waitedMs < shortStart.ms) {
      this.#portTimer = timers.after(silentMs, () => this.#listenUnlessShort(waitedMs + silentMs));
      return;
    }
    const { config, certificate, log } = this.#options;
    const server = new StartupServer(config, certificate, this.progress);
    this.#server = server
      .start()
      // If the port stays in use, the start fails later, when the node itself listens.
      .catch((error: unknown) => log.debug({ error }, "probes get no answer during the check"))
      .then(() => server);
  }

  #planLog(): void {
    this.#timer = timers.after(logEveryMs, () => {
      this.#options.log.info({ ...this.progress }, "checking the data directory");
      this.#planLog();
    });
  }
}
