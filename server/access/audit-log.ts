import { isUtf8 } from "node:buffer";
import { clientOf } from "../api/client-name.ts";
import type { ErrorCode } from "../api/errors.ts";
import type { Principal } from "../api/principal.ts";
import type { Timer, Timers } from "../runtime/timers.ts";
import type { AuditOutput } from "./audit-file.ts";
import type { Target } from "./operation-keys.ts";

/** One operation of a client. */
export interface AuditEntry {
  readonly principal: Principal | null;
  /** A command such as `put`, or a route such as `DELETE /v1/nodes/:id`. */
  readonly operation: string;
  readonly targets: readonly Target[];
  readonly outcome: "ok" | ErrorCode;
  /** Number of keys that a deletion by prefix has certainly deleted. */
  readonly deletedKeys?: number;
  /** IP address from which the request came. */
  readonly client: string;
  readonly requestId: string;
}

/** The parts of a node that the audit log uses. */
export interface AuditLogOptions {
  /** Null: nothing is written, and denials are only counted. */
  readonly output: AuditOutput | null;
  /** Whether reads and writes of keys are recorded, too. */
  readonly withData: boolean;
  /** Called for each request or operation that was denied. */
  readonly onDenied: (code: ErrorCode) => void;
  readonly timers: Timers;
}

/**
 * Maximum number of denials that are written for each client in a second. Further denials are only
 * counted.
 */
const denialsMax = 10;
/**
 * Maximum number of targets that are written for one operation. A transaction can have thousands.
 */
const targetsMax = 20;

/**
 * Records who did what, as one JSON object per line.
 *
 * A client that sends many requests without rights must not fill the disk. So only its first
 * denials in a second are written, followed by the number of the others.
 */
export class AuditLog {
  readonly hasData: boolean;
  readonly #options: AuditLogOptions;
  /** The number of denials since `#timer` was set, by the name of the client; see `clientOf`. */
  readonly #denials = new Map<string, number>();
  #timer: Timer | null = null;

  constructor(options: AuditLogOptions) {
    this.#options = options;
    this.hasData = options.output !== null && options.withData;
  }

  /** Records an operation that the client was allowed to try. */
  record(entry: AuditEntry): void {
    this.#write(lineOf(entry));
  }

  /** Counts and records an operation that was denied. */
  denied(entry: AuditEntry & { readonly outcome: ErrorCode }): void {
    this.#options.onDenied(entry.outcome);
    if (this.#options.output === null) {
      return;
    }
    const client = clientOf({ remoteAddress: entry.client });
    const count = (this.#denials.get(client) ?? 0) + 1;
    this.#denials.set(client, count);
    this.#timer ??= this.#options.timers.after(1000, () => this.#summarise());
    if (count <= denialsMax) {
      this.#write(lineOf(entry));
    }
  }

  /** Resolves when everything has been written. */
  async close(): Promise<void> {
    this.#timer?.cancel();
    this.#summarise();
    await this.#options.output?.flush();
  }

  #summarise(): void {
    this.#timer = null;
    for (const [client, count] of this.#denials) {
      if (count > denialsMax) {
        this.#write({ client, omitted_denials: count - denialsMax });
      }
    }
    this.#denials.clear();
  }

  #write(line: object): void {
    const time = new Date().toISOString();
    this.#options.output?.write(`${JSON.stringify({ time, ...line })}\n`);
  }
}

function lineOf(entry: AuditEntry) {
  const { principal, operation, targets, outcome, deletedKeys, client, requestId } = entry;
  const omitted = targets.length - targetsMax;
  return {
    user: principal?.user ?? null,
    ...(principal?.kind === "bootstrap" ? { bootstrap: true } : {}),
    ...(principal?.token ? { token_id: String(principal.token.id) } : {}),
    operation,
    on: targets.slice(0, targetsMax).map(jsonTarget),
    ...(omitted > 0 ? { omitted_targets: omitted } : {}),
    outcome,
    ...(deletedKeys === undefined ? {} : { deleted_keys: deletedKeys }),
    client,
    request_id: requestId,
  };
}

/** Converts a target to JSON: to text if it is UTF-8, otherwise to base64url. */
function jsonTarget({ type, name }: Target): object {
  const bytes = Buffer.from(name.buffer, name.byteOffset, name.byteLength);
  return isUtf8(bytes)
    ? { [type]: bytes.toString() }
    : { [`${type}64`]: bytes.toString("base64url") };
}
