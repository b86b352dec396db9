import type { LiveCertificate } from "../../cluster/transport/certificate.ts";
import type { PeerCredentials } from "../../cluster/transport/credentials.ts";
import type { CheckProgress } from "../../storage/directory/store-check.ts";
import type { Config } from "../config/config.ts";
import { sendCheckNotices } from "../member/process/check-notices.ts";
import type { Log } from "../runtime/log.ts";
import { systemTimers as timers, type Timer } from "../runtime/timers.ts";
import { OpeningServer } from "./opening-server.ts";

/** The dependencies of `Opening`. */
export interface OpeningOptions {
  readonly config: Config;
  readonly certificate: LiveCertificate | null;
  readonly credentials: PeerCredentials;
  readonly log: Log;
}

/** A directory that opens within this time needs no reports. */
const silentMs = 300;
const logEveryMs = 10_000;

/**
 * Reports the progress while a node opens its data directory, which takes minutes if it is large:
 * on the HTTP port, to the other nodes, and in the log.
 */
export class Opening {
  readonly progress: CheckProgress = { checkedBytes: 0, totalBytes: 0 };
  readonly #options: OpeningOptions;
  readonly #ended = new AbortController();
  #timer: Timer;
  #server: Promise<OpeningServer> | null = null;
  #stopped: Promise<void> | null = null;

  constructor(options: OpeningOptions) {
    this.#options = options;
    this.#timer = timers.after(silentMs, () => this.#begin());
  }

  /** Call this when the directory is open. Reports that have begun continue until `stop`. */
  opened(): void {
    this.#timer.cancel();
  }

  /** Ends the reports. Resolves when the HTTP port is free. May be called again. */
  stop(): Promise<void> {
    this.#timer.cancel();
    this.#ended.abort();
    this.#stopped ??= Promise.resolve(this.#server).then((server) => server?.stop());
    return this.#stopped;
  }

  #begin(): void {
    const { config, certificate, credentials, log } = this.#options;
    const server = new OpeningServer(config, certificate, this.progress);
    this.#server = server
      .start()
      // If the port stays in use, the start fails later, when the node itself listens.
      .catch((error: unknown) => log.debug({ error }, "probes get no answer during the check"))
      .then(() => server);
    void sendCheckNotices(config, credentials, this.progress, this.#ended.signal);
    this.#planLog();
  }

  #planLog(): void {
    this.#timer = timers.after(logEveryMs, () => {
      this.#options.log.info({ ...this.progress }, "checking the data directory");
      this.#planLog();
    });
  }
}
