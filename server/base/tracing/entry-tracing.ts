import type { MultiRaft } from "../../../cluster/multiraft/multi-raft.ts";
import type { ForwardRequest } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { Span, SpanKind, Tracer } from "./tracing.ts";

/** Maximum number of entries that are traced at the same time. Further entries are not traced. */
const openEntriesMax = 256;

/** A log entry that is traced on this node, with its open spans. */
interface TracedEntry {
  readonly index: number;
  /** Span that ends when the entry is durable on this node. */
  append: Span | null;
  /** Span that ends when the entry is committed. Null on followers. */
  commit: Span | null;
  /** Span that ends when the entry is applied on this node. */
  readonly apply: Span | null;
}

/**
 * Traces log entries on every replica: when they are durable, committed and applied. For each
 * traced entry, the leader sends a request of kind `trace` to the other members, because the log
 * does not contain trace ids. Groups without traced entries cause no work.
 */
export class EntryTracing {
  readonly #tracer: Tracer;
  readonly #multiRaft: () => MultiRaft;
  readonly #open = new Map<ShardId, TracedEntry[]>();
  #count = 0;

  constructor(tracer: Tracer, multiRaft: () => MultiRaft) {
    this.#tracer = tracer;
    this.#multiRaft = multiRaft;
  }

  /** Starts a child span of `parent`. Returns null if the trace of `parent` is not sampled. */
  begin(name: string, kind: SpanKind, parent: string): Span | null {
    return this.#tracer.begin(name, kind, parent);
  }

  /** Starts to trace an entry that this leader has appended, here and on the other members. */
  logged(shard: ShardId, index: number, traceparent: string): void {
    const replica = this.#multiRaft().replica(shard);
    const commit = this.#tracer.begin("raft.commit", "internal", traceparent);
    if (replica === null || commit === null) {
      return;
    }
    this.#follow(shard, index, traceparent, commit);
    for (const member of replica.otherMembers()) {
      this.#multiRaft().forwarding.request(member, note(shard, index, commit.traceparent));
    }
  }

  /** Starts to trace an entry because its leader has asked for it. */
  noted(request: ForwardRequest): void {
    const index = Number(new TextDecoder().decode(request.payload));
    if (Number.isSafeInteger(index) && this.#multiRaft().replica(request.shard) !== null) {
      this.#follow(request.shard, index, request.trace, null);
      this.progressed(request.shard);
    }
  }

  get isActive(): boolean {
    return this.#open.size > 0;
  }

  /** Ends the complete spans of a shard. Call it after the shard has made progress. */
  progressed(shard: ShardId): void {
    const entries = this.#open.get(shard);
    if (entries === undefined) {
      return;
    }
    const replica = this.#multiRaft().replica(shard);
    const open = entries.filter((entry) => {
      if (replica === null) {
        abandon(entry);
        return false;
      }
      if (replica.raft.persistedIndex >= entry.index) {
        entry.append = ended(entry.append);
      }
      if (replica.raft.commitIndex >= entry.index) {
        entry.commit = ended(entry.commit);
      }
      const isApplied = replica.machine.appliedIndex >= entry.index;
      if (isApplied) {
        entry.apply?.end();
      }
      return !isApplied || entry.append !== null;
    });
    this.#count -= entries.length - open.length;
    if (open.length === 0) {
      this.#open.delete(shard);
    } else {
      this.#open.set(shard, open);
    }
  }

  /** Ends the spans that are complete after a batch was written to the disk. */
  written(): void {
    if (this.#open.size > 0) {
      // The groups learn of the write only after this call, so check their progress afterwards.
      queueMicrotask(() => {
        for (const shard of [...this.#open.keys()]) {
          this.progressed(shard);
        }
      });
    }
  }

  #follow(shard: ShardId, index: number, parent: string, commit: Span | null): void {
    if (this.#count >= openEntriesMax) {
      commit?.end("too many entries are traced at once");
      return;
    }
    const facts = { shard, index };
    const append = this.#tracer.begin("raft.append", "internal", parent);
    const apply = this.#tracer.begin("raft.apply", "internal", parent);
    for (const span of [append, commit, apply]) {
      span?.set(facts);
    }
    const entries = this.#open.get(shard) ?? [];
    entries.push({ index, append, commit, apply });
    this.#open.set(shard, entries);
    this.#count += 1;
  }
}

function ended(span: Span | null): null {
  span?.end();
  return null;
}

function abandon({ append, commit, apply }: TracedEntry): void {
  for (const span of [append, commit, apply]) {
    span?.end("the replica left this node");
  }
}

function note(shard: ShardId, index: number, trace: string): ForwardRequest {
  const payload = new TextEncoder().encode(String(index));
  // The other node does not answer this request, so it needs no id and no deadline.
  return { id: 0, shard, kind: "trace", epoch: 0, timeoutMs: 0, payload, trace, client: "" };
}
