import { join } from "node:path";
import { codeOf, messageOf } from "../../../cluster/errors.ts";
import {
  type Certificate,
  type CertificateFiles,
  parseCertificate,
} from "../../../cluster/transport/certificate.ts";
import type { Log } from "./log.ts";
import { readText } from "./text-file.ts";
import type { Timer, Timers } from "./timers.ts";

const lookMs = 1000;

interface CertificateFolderOptions {
  /** Folder with `tls.crt`, `tls.key` and, if other certificates must be checked, `ca.crt`. */
  readonly path: string;
  /** Throws if this node cannot use a certificate. */
  readonly check: (certificate: Certificate) => void;
  readonly log: Log;
}

/**
 * The certificate in a folder. After `watch`, it looks for changed files every second and reads
 * them again. If the new files cannot be used, it logs the reason and keeps the old certificate.
 */
export class CertificateFolder {
  readonly #options: CertificateFolderOptions;
  readonly #listeners: ((certificate: Certificate) => void)[] = [];
  /** Content of the files at the last check. */
  #seen: string;
  /** Content that was last put into use or reported as an error. */
  #handled: string;
  #current: Certificate;
  #timer: Timer | null = null;
  #isWatching = false;
  /** Reloads run one at a time, because in a dead mount they would block all threads. */
  #reloading = Promise.resolve();

  private constructor(options: CertificateFolderOptions, content: string, current: Certificate) {
    this.#options = options;
    this.#seen = content;
    this.#handled = content;
    this.#current = current;
  }

  /** Reads the folder. If it is unusable, rejects with a message that has its path. */
  static async open(options: CertificateFolderOptions): Promise<CertificateFolder> {
    try {
      const files = await readFiles(options.path);
      return new CertificateFolder(options, JSON.stringify(files), checked(files, options));
    } catch (cause) {
      const why = messageOf(cause);
      throw new Error(`the certificate in ${options.path} cannot be used: ${why}`, { cause });
    }
  }

  get current(): Certificate {
    return this.#current;
  }

  /** Calls `listener` with each new certificate. */
  onChange(listener: (certificate: Certificate) => void): void {
    this.#listeners.push(listener);
  }

  /** Starts to look for changed files. The caller must call `stop` before the process can end. */
  watch(timers: Timers): void {
    this.#isWatching = true;
    this.#timer = timers.after(lookMs, () => {
      void this.#look().finally(() => {
        if (this.#isWatching) {
          this.watch(timers);
        }
      });
    });
  }

  /** Stops looking for changed files. */
  stop(): void {
    this.#isWatching = false;
    this.#timer?.cancel();
  }

  /** Reads the files at once, and logs again if they cannot be used. Never rejects. */
  reload(): Promise<void> {
    return (this.#reloading = this.#reloading.then(() => this.#look(true)));
  }

  async #look(isForced = false): Promise<void> {
    const { path, log } = this.#options;
    const files = await readFiles(path).catch((error: unknown) => String(error));
    const content = JSON.stringify(files);
    // The files may be written one after another. So wait until two checks find the same content.
    const isSettled = content === this.#seen;
    this.#seen = content;
    if (!isForced && (!isSettled || content === this.#handled)) {
      return;
    }
    this.#handled = content;
    try {
      if (typeof files === "string") {
        throw new Error(files);
      }
      this.#current = checked(files, this.#options);
      this.#listeners.forEach((listener) => listener(this.#current));
      const expires = new Date(this.#current.expiresMs).toISOString();
      log.info(
        { path, expires },
        isForced ? "reloaded the certificate" : "using the new certificate",
      );
    } catch (error) {
      log.error({ path, error }, "the new certificate cannot be used; the old one stays in use");
    }
  }
}

function checked(files: CertificateFiles, { check }: CertificateFolderOptions): Certificate {
  const certificate = parseCertificate(files);
  check(certificate);
  return certificate;
}

async function readFiles(path: string): Promise<CertificateFiles> {
  const [certificate, key, authorities] = await Promise.all([
    readText(join(path, "tls.crt")),
    readText(join(path, "tls.key")),
    readText(join(path, "ca.crt")).catch((error: unknown) => {
      if (codeOf(error) === "ENOENT") {
        return null;
      }
      throw error;
    }),
  ]);
  return { certificate, key, authorities };
}
