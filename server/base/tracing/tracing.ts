import { formatTraceparent, parseTraceparent, randomId } from "./trace-context.ts";

/** Attributes of a span. They must not contain keys or values of clients. */
export type SpanAttributes = Readonly<Record<string, string | number | boolean>>;

/**
 * The kind of a span, as OpenTelemetry defines it. A `server` span handles a request, a `client`
 * span sends one, and an `internal` span is a step in between.
 */
export type SpanKind = "server" | "client" | "internal";

/** A finished span. */
export interface FinishedSpan {
  readonly name: string;
  readonly kind: SpanKind;
  readonly traceId: string;
  readonly spanId: string;
  /** Id of the span that caused this span, or null for the first span of a trace. */
  readonly parentSpanId: string | null;
  /** Milliseconds since 1970, with fractions. */
  readonly startMs: number;
  readonly endMs: number;
  readonly attributes: SpanAttributes;
  /** The reason why the work failed, or null if it succeeded. */
  readonly error: string | null;
}

/** Decides which traces are recorded. */
export interface Sampling {
  /** Fraction of the traces to record, among those for which no caller decides. */
  readonly sampleRatio: number;
  /** Whether the fraction also applies to requests with a traceparent header. */
  readonly ignoresParent: boolean;
}

interface TracerOptions extends Sampling {
  /** Receives finished spans. Must not block. */
  readonly export: (span: FinishedSpan) => void;
  /** Returns a random number from 0 (inclusive) to 1 (exclusive). */
  readonly random: () => number;
  /** Returns the milliseconds since 1970, with fractions. */
  readonly now: () => number;
}

/**
 * Creates spans for sampled requests. If a request is not sampled, its span is `null`, and so are
 * the spans of all its steps. If tracing is off, the tracer itself is `null`. So callers write
 * `tracer?.begin(...)` and `span?.end()`, which cost nothing without tracing.
 */
export class Tracer {
  readonly #options: TracerOptions;

  constructor(options: TracerOptions) {
    this.#options = options;
  }

  /**
   * Starts the first span for a request of a client. If the client sent a valid `traceparent`, the
   * span belongs to that trace. Otherwise the span starts a new trace.
   */
  beginRequest(name: string, traceparent: string): Span | null {
    const { random, sampleRatio, ignoresParent } = this.#options;
    const parent = parseTraceparent(traceparent);
    if (parent !== null && !ignoresParent) {
      return this.begin(name, "server", traceparent);
    }
    if (sampleRatio === 0) {
      return null;
    }
    const traceId = parent?.traceId ?? randomId(32, random);
    return this.#isInSample(traceId)
      ? this.#span(name, "server", traceId, parent?.spanId ?? null)
      : null;
  }

  /**
   * Starts a child span of `parent`, which is a traceparent header. Returns null if `parent` is
   * empty, invalid or not sampled.
   */
  begin(name: string, kind: SpanKind, parent: string): Span | null {
    const context = parent === "" ? null : parseTraceparent(parent);
    if (context === null || !context.isSampled) {
      return null;
    }
    // The header of a client is passed on even if its request is not traced.
    if (this.#options.ignoresParent && !this.#isInSample(context.traceId)) {
      return null;
    }
    return this.#span(name, kind, context.traceId, context.spanId);
  }

  /** Decides by the random end of the id, so that all nodes decide alike. */
  #isInSample(traceId: string): boolean {
    return Number.parseInt(traceId.slice(-13), 16) / 2 ** 52 < this.#options.sampleRatio;
  }

  #span(name: string, kind: SpanKind, traceId: string, parentSpanId: string | null): Span {
    return new Span({
      name,
      kind,
      traceId,
      spanId: randomId(16, this.#options.random),
      parentSpanId,
      startMs: this.#options.now(),
      options: this.#options,
    });
  }
}

/** A span of a sampled request. It is exported when it ends. */
export class Span {
  /** The traceparent header for all work that this span causes, on this node or on others. */
  readonly traceparent: string;
  readonly #begun: BegunSpan;
  #attributes: Record<string, string | number | boolean> = {};
  #isEnded = false;

  constructor(begun: BegunSpan) {
    this.#begun = begun;
    this.traceparent = formatTraceparent({ ...begun, isSampled: true });
  }

  /** Adds attributes to the span. A later value replaces an earlier one with the same name. */
  set(attributes: SpanAttributes): void {
    Object.assign(this.#attributes, attributes);
  }

  /** Ends the span and exports it. Later calls have no effect. */
  end(error: string | null = null): void {
    if (this.#isEnded) {
      return;
    }
    this.#isEnded = true;
    const { options, ...begun } = this.#begun;
    options.export({ ...begun, endMs: options.now(), attributes: this.#attributes, error });
  }
}

interface BegunSpan extends Omit<FinishedSpan, "endMs" | "attributes" | "error"> {
  readonly options: TracerOptions;
}
