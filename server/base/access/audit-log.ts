import { isUtf8 } from "node:buffer";
import { clientOf } from "../api/client-name.ts";
import type { ErrorCode } from "../api/errors.ts";
import { nodeTokenHolder, type Principal } from "../api/principal.ts";
import type { Timer, Timers } from "../runtime/timers.ts";
import type { AuditOutput } from "./audit-file.ts";
import { NameTally } from "./name-tally.ts";
import type { AccessTarget } from "./operation-keys.ts";

/** One operation of a client. */
export interface AuditEntry {
  readonly principal: Principal | null;
  /** A command such as `put`, or a route such as `DELETE /v1/nodes/:id`. */
  readonly operation: string;
  readonly targets: readonly AccessTarget[];
  readonly outcome: "ok" | ErrorCode;
  /** Number of keys that a deletion by prefix has certainly deleted. */
  readonly deletedKeys?: number;
  /** The content of a change of users or roles, as JSON. It must not contain secrets. */
  readonly change?: object | undefined;
  /** IP address from which the request came. */
  readonly client: string;
  readonly requestId: string;
}

interface AuditLogOptions {
  /** Null: nothing is written, and denials are only counted. */
  readonly output: AuditOutput | null;
  /** The node that each line names, if several write to this output. */
  readonly nodeId?: string;
  /** Whether reads and writes of keys are recorded, too. */
  readonly withData: boolean;
  /** Called for each request or operation that was denied. */
  readonly onDenied: (code: ErrorCode) => void;
  readonly timers: Timers;
}

/** Maximum number of denials in a second that get a line each, for one user at one address. */
const denialsMax = 10;
/**
 * Maximum number of pairs of user and address in a second. Beyond it, each user has one summary for
 * all further addresses. A cluster has a limited number of users.
 */
const sourcesMax = 100;
/** Maximum number of targets logged for one operation. A transaction can have thousands. */
const targetsMax = 20;

/** The denials of one user at one address in the current second. */
interface Source {
  readonly user: string | null;
  /** The name of the client (see `clientOf`), or null for several clients. */
  readonly client: string | null;
  written: number;
  /** The other members describe the denials that got no line. */
  omitted: number;
  readonly operations: Record<string, number>;
  readonly outcomes: Record<string, number>;
  readonly names: NameTally;
}

/**
 * Records who did what, as one JSON object per line.
 *
 * A client that sends many requests without rights must not fill the disk. So only its first
 * denials in a second get a line each, followed by a summary of the others.
 */
export class AuditLog {
  readonly hasData: boolean;
  readonly #options: AuditLogOptions;
  /** The denials since `#timer` was set. */
  readonly #sources = new Map<string, Source>();
  #timer: Timer | null = null;

  constructor(options: AuditLogOptions) {
    this.#options = options;
    this.hasData = options.output !== null && options.withData;
  }

  /** Records an operation that the client was allowed to try. */
  record(entry: AuditEntry): void {
    this.#write(lineOf(entry));
  }

  /** Counts and records an operation that was denied because of its first target. */
  denied(entry: AuditEntry & { readonly outcome: ErrorCode }): void {
    this.#options.onDenied(entry.outcome);
    if (this.#options.output === null) {
      return;
    }
    this.#timer ??= this.#options.timers.after(1000, () => this.#summarise());
    const { principal, operation, outcome, targets } = entry;
    const source = this.#sourceOf(
      principal?.user ?? null,
      clientOf({ remoteAddress: entry.client }),
    );
    if (source.client !== null && source.written < denialsMax) {
      source.written += 1;
      this.#write(lineOf(entry));
      return;
    }
    source.omitted += 1;
    source.operations[operation] = (source.operations[operation] ?? 0) + 1;
    source.outcomes[outcome] = (source.outcomes[outcome] ?? 0) + 1;
    if (targets[0] !== undefined) {
      source.names.add(targets[0]);
    }
  }

  /** Resolves when everything has been written. */
  async close(): Promise<void> {
    this.#timer?.cancel();
    this.#summarise();
    await this.#options.output?.flush();
  }

  #sourceOf(user: string | null, client: string | null): Source {
    const name = JSON.stringify([user, client]);
    const known = this.#sources.get(name);
    if (known !== undefined) {
      return known;
    }
    if (client !== null && this.#sources.size >= sourcesMax) {
      return this.#sourceOf(user, null);
    }
    const names = new NameTally();
    const source = { user, client, written: 0, omitted: 0, operations: {}, outcomes: {}, names };
    this.#sources.set(name, source);
    return source;
  }

  #summarise(): void {
    this.#timer = null;
    for (const { user, client, omitted, operations, outcomes, names } of this.#sources.values()) {
      if (omitted > 0) {
        const on = names.counts().map((each) => ({ ...jsonTarget(each), denials: each.count }));
        this.#write({ user, client, omitted_denials: omitted, operations, outcomes, on });
      }
    }
    this.#sources.clear();
  }

  #write(line: object): void {
    const time = new Date().toISOString();
    const { output, nodeId } = this.#options;
    output?.write(`${JSON.stringify({ time, node_id: nodeId, ...line })}\n`);
  }
}

function lineOf(entry: AuditEntry) {
  const { principal, operation, targets, outcome, deletedKeys, change, client, requestId } = entry;
  const omitted = targets.length - targetsMax;
  return {
    user: principal?.user ?? null,
    ...(principal?.kind === "bootstrap" ? { bootstrap: true } : {}),
    ...(principal === nodeTokenHolder ? { node_token: true } : {}),
    ...(principal?.token ? { token_id: String(principal.token.id) } : {}),
    ...(principal?.login && { issuer: principal.login.issuer, subject: principal.login.subject }),
    operation,
    on: targets.slice(0, targetsMax).map(jsonTarget),
    ...(omitted > 0 ? { omitted_targets: omitted } : {}),
    ...(change === undefined ? {} : { change }),
    outcome,
    ...(deletedKeys === undefined ? {} : { deleted_keys: deletedKeys }),
    client,
    request_id: requestId,
  };
}

/** Converts a target to JSON: to text if it is UTF-8, otherwise to base64url. */
function jsonTarget({ type, name }: { readonly type: string; readonly name: Uint8Array }): object {
  const bytes = Buffer.from(name.buffer, name.byteOffset, name.byteLength);
  return isUtf8(bytes)
    ? { [type]: bytes.toString() }
    : { [`${type}64`]: bytes.toString("base64url") };
}
