import { shellWord } from "../../../cluster/diagnosis/shell-word.ts";
import { counted } from "../../../cluster/plural.ts";
import { hasCode } from "../../base/errors.ts";
import { advised } from "../base/advice.ts";
import { describeFailure, Exit, exitCodes } from "../base/failure.ts";
import { UsageError, type Input } from "../base/input.ts";
import { formatOf, note, printJson } from "../base/output.ts";
import { startProgress } from "../base/progress.ts";
import { FileError } from "../base/text-file.ts";
import type { Connection } from "../connect/settings.ts";
import { FileSource } from "../formats/file-source.ts";
import { fileFormatOf, readItems, type FileFormat } from "../formats/formats.ts";
import { FileLine, quoted, sizeOf, type ImportItem, type ReadContext } from "../formats/items.ts";
import { EtcdGateway } from "./etcd/gateway.ts";
import { NamespaceImport } from "./etcd/namespace.ts";
import { EtcdSource } from "./etcd/native.ts";
import { ImportPass, refusal, type ImportPassOptions, type OnConflict } from "./pass.ts";
import { ImportTarget, type KeyOutcome } from "./target.ts";

const endSignals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;
const defaultTimeoutMs = 10_000;
const warningsMax = 20;

const etcdOptions = ["namespace", "etcdCa", "etcdCert", "etcdKey", "etcdUser", "etcdPassword"];

/** Stores the keys of a file or of etcd. A regular file is checked before the first write. */
export async function load(input: Input, connection: Connection): Promise<void> {
  checkOptions(input);
  const isDry = input.has("dryRun");
  const stop = new AbortController();
  const etcd = input.text("fromEtcd") === undefined ? null : new EtcdGateway(input, stop.signal);
  const namespace = input.text("namespace");
  const warnings = new Set<string>();
  const importer =
    etcd !== null && namespace !== undefined
      ? new NamespaceImport(input, connection.caller, etcd, namespace)
      : new Import(input, connection, etcd, stop.signal, warnings);
  let received: NodeJS.Signals | null = null;
  const onSignal = (signal: NodeJS.Signals): void => {
    // A second signal ends the process at once.
    endSignals.forEach((each) => process.off(each, onSignal));
    received = signal;
    stop.abort(new Error("the import was interrupted"));
  };
  endSignals.forEach((each) => process.on(each, onSignal));
  try {
    await importer.run(isDry);
    warnings.forEach((warning) => note(warning));
    importer.report(isDry);
  } catch (error) {
    const { code, text } = describeFailure(error);
    const message = `${text}\n${importer.state(error)}`;
    warnings.forEach((warning) => note(warning));
    if (received === null) {
      throw new Exit(code, message);
    }
    note(`flotilla: ${message}`);
    // End by the signal, so that a script that runs this command stops, too.
    process.kill(process.pid, received);
  } finally {
    endSignals.forEach((each) => process.off(each, onSignal));
    etcd?.close();
    // A read from a silent pipe would keep the process alive.
    stop.abort();
  }
}

/** Refuses options that would have no effect, and a wrong `-o` before any work. */
function checkOptions(input: Input): void {
  formatOf(input);
  if (input.text("fromEtcd") === undefined) {
    return input.refuse(etcdOptions, "needs --from-etcd");
  }
  if (input.args[0] !== undefined) {
    throw new UsageError("give either a file or --from-etcd");
  }
  input.refuse(["format", "skip", "dropLeases", "dropFields"], "is for files, not for --from-etcd");
  if (input.text("namespace") !== undefined) {
    input.refuse(["prefix", "onConflict"], "is for native keys, not for --namespace");
  }
}

/** One import: a pass that checks the file, if it can be read twice, and a pass that writes. */
class Import {
  readonly #source: FileSource | EtcdSource;
  readonly #isJson: boolean;
  readonly #mayBeOld: boolean;
  /** Whether no key may have the prefix yet. An earlier copy of etcd can have deleted keys. */
  readonly #needsFreePrefix: boolean;
  readonly #client: Connection["client"];
  readonly #target: ImportTarget;
  readonly #onConflict: OnConflict;
  readonly #skip: number;
  readonly #prefix: Buffer;
  readonly #format: FileFormat | undefined;
  readonly #context: ReadContext;
  readonly #signal: AbortSignal;
  #writing: ImportPass | null = null;
  #last: ImportPass | null = null;

  constructor(
    input: Input,
    connection: Connection,
    etcd: EtcdGateway | null,
    signal: AbortSignal,
    warnings: Set<string>,
  ) {
    this.#isJson = formatOf(input) === "json";
    this.#mayBeOld = input.has("partial") || input.has("dryRun");
    this.#needsFreePrefix = etcd !== null && input.text("onConflict") === undefined;
    this.#client = connection.client;
    this.#format = fileFormatOf(input.text("format"));
    this.#onConflict = onConflictOf(input.text("onConflict"));
    this.#skip = input.count("skip", 0);
    this.#prefix = Buffer.from(input.text("prefix") ?? "");
    this.#source = etcd === null ? new FileSource(input.args[0]) : new EtcdSource(etcd);
    this.#signal = signal;
    const { name } = this.#source;
    const warn = (text: string): void => {
      if (warnings.size < warningsMax) {
        warnings.add(`warning: ${name}: ${text}`);
      }
    };
    const drops = { dropsLeases: input.has("dropLeases"), dropsFields: input.has("dropFields") };
    this.#context = { name, mayBePartial: input.has("partial"), ...drops, warn };
    this.#target = new ImportTarget(
      connection,
      input.duration("timeout") ?? defaultTimeoutMs,
      warn,
      signal,
    );
  }

  async run(isDry: boolean): Promise<void> {
    this.#last = await this.#passes(isDry);
  }

  /** Prints the result of `run`. */
  report(isDry: boolean): void {
    if (this.#last === null) {
      return;
    }
    const { counts } = this.#last;
    const { stored, skipped, expired, repeated, ungrouped } = counts;
    if (this.#isJson) {
      printJson({ stored, ungrouped, skipped, expired, repeated, dry_run: isDry });
    } else {
      note(summary(counts, isDry));
    }
  }

  /** Returns the last pass. */
  async #passes(isDry: boolean): Promise<ImportPass> {
    if (isDry) {
      return this.#check(true, (items) => this.#predict(items));
    }
    if (this.#source.bytes !== null || this.#source instanceof EtcdSource) {
      const reads = this.#onConflict === "fail";
      await this.#check(reads, async (items) =>
        reads ? this.#target.preview(items) : items.map(() => "stored"),
      );
    }
    const target = this.#target;
    const mayReplace = this.#onConflict === "overwrite";
    return this.#pass(true, (items) => (mayReplace ? target.put(items) : target.create(items)));
  }

  /** Says after a failure what was stored, and how to continue. */
  state(error: unknown): string {
    const pass = this.#writing;
    if (pass === null || pass.counts.stored + pass.counts.unknown === 0) {
      return "Nothing was stored.";
    }
    const { unknown } = pass.counts;
    const open = unknown === 0 ? "" : `; ${counted(unknown, "key")} may or may not be stored`;
    const advice =
      this.#source instanceof EtcdSource ? this.#etcdAdvice() : this.#fileAdvice(pass.done, error);
    return `${summary(pass.counts, false)}${open}.\n${advice}`;
  }

  #fileAdvice(done: number, error: unknown): string {
    const again = error instanceof FileError ? "on a complete and correct input" : "again";
    // Keys after the first failure may be stored, and would now count as conflicts.
    const conflicts = this.#onConflict === "fail" ? ", with --on-conflict skip" : "";
    const skip = `If the input begins with the same ${counted(done, "key")}, add --skip ${done}`;
    return `To continue, run the same command ${again}${conflicts}. ${skip}`;
  }

  #etcdAdvice(): string {
    const ownsPrefix = this.#needsFreePrefix && this.#prefix.length > 0;
    const command = `flotilla del --prefix ${shellWord(this.#prefix.toString())}`;
    const how = ownsPrefix ? ` with \`${command}\`` : "";
    return `Delete these keys${how}, because the next run would keep those that etcd deletes. Then run the same command again`;
  }

  async #requireFreePrefix(): Promise<void> {
    const choice = "To import among other keys, add --on-conflict overwrite, skip or fail.";
    const keys = this.#client.list({ prefix: this.#prefix.toString(), keysOnly: true, limit: 1 });
    try {
      for await (const { key } of keys) {
        const cause = `the key ${quoted(key)} exists, so the result would be no exact copy of etcd`;
        const advice = `Delete the keys of an earlier import, or give a --prefix that no key has. ${choice}`;
        throw new Exit(exitCodes.preconditionFailed, `${cause}\n${advice}`);
      }
    } catch (error) {
      const advice = `The command must check that no key has the prefix. ${choice}`;
      throw hasCode(error, "forbidden") ? advised(error, advice) : error;
    }
  }

  /** Finds out what a write of these keys would do. */
  async #predict(items: readonly ImportItem[]): Promise<readonly KeyOutcome[]> {
    const outcomes = await this.#target.preview(items);
    const mayReplace = this.#onConflict === "overwrite";
    await this.#target.previewGroups(
      items.filter(
        (_, at) => outcomes[at] === "stored" || (mayReplace && outcomes[at] === "exists"),
      ),
    );
    return outcomes;
  }

  /**
   * Reads the whole file without a write. `preview` predicts the outcomes. `reads` says whether it
   * reads the keys for that.
   */
  async #check(reads: boolean, preview: ImportPassOptions["handle"]): Promise<ImportPass> {
    const largest: { key?: ImportItem; value?: ImportItem; job?: ImportItem } = {};
    const pass = await this.#pass(false, async (items) => {
      for (const item of items) {
        if (item.key.length > (largest.key?.key.length ?? 0)) {
          largest.key = item;
        }
        if (sizeOf(item) > (largest.value === undefined ? 0 : sizeOf(largest.value))) {
          largest.value = item;
        }
        if (item.job !== undefined) {
          largest.job ??= item;
        }
      }
      return preview(items);
    });
    if (this.#needsFreePrefix) {
      await this.#requireFreePrefix();
    }
    // Only the cluster knows its limits, and whether it can store the state of a job.
    for (const item of new Set(Object.values(largest))) {
      const error = await this.#target.probe(item);
      // The condition of a probe needs the permission to read, which the import may not need.
      if (
        error !== null &&
        (reads || (error.problem["unconfirmed"] ?? error.code) !== "forbidden")
      ) {
        throw refusal(this.#source.name, item, error);
      }
    }
    return pass;
  }

  async #pass(isWriting: boolean, handle: ImportPassOptions["handle"]): Promise<ImportPass> {
    const source = this.#source;
    const progress = startProgress(isWriting ? "Importing" : "Checking", source.bytes);
    const pass = new ImportPass({
      name: source.name,
      onConflict: this.#onConflict,
      skip: this.#skip,
      handle,
      readsValues: !isWriting || this.#onConflict !== "overwrite",
      isUngrouped: (item) => this.#target.groups.isUngrouped(item),
      onBatch: (count) => progress.advance(count, source.readBytes),
    });
    this.#writing = isWriting ? pass : null;
    await pass.run(this.#items(isWriting)).finally(() => progress.end());
    if (pass.done < this.#skip) {
      throw new UsageError(
        `--skip is ${this.#skip}, but the file has ${counted(pass.done, "key")}`,
      );
    }
    return pass;
  }

  async *#items(isWriting: boolean): AsyncGenerator<ImportItem> {
    const source = this.#source;
    const context = { ...this.#context, keepsLarge: isWriting };
    const items =
      source instanceof EtcdSource
        ? source.items(this.#mayBeOld)
        : readItems(source.chunks(this.#signal), this.#format, context);
    for await (const item of items) {
      this.#signal.throwIfAborted();
      if (item.key.length === 0) {
        throw new FileLine(this.#context, item.line).error("the key is empty");
      }
      // The prefix also keeps a copy out of the group of its original.
      const group = item.group && { group: Buffer.concat([this.#prefix, item.group]) };
      yield { ...item, key: Buffer.concat([this.#prefix, item.key]), ...group };
    }
  }
}

function onConflictOf(text = "overwrite"): OnConflict {
  if (text !== "overwrite" && text !== "skip" && text !== "fail") {
    throw new UsageError(`--on-conflict must be skip, overwrite or fail, not ${text}`);
  }
  return text;
}

function summary(counts: ImportPass["counts"], isDry: boolean): string {
  const { stored, replaced, ungrouped, skipped, expired, repeated } = counts;
  const parts = [
    [replaced, "of them over an existing key"],
    [ungrouped, "of them without their TTL group"],
    [skipped, "skipped (existing)"],
    [expired, "skipped (expired)"],
    [repeated, "repeated in the file"],
  ] as const;
  return [
    `${counted(stored, "key")} ${isDry ? "would be stored" : "stored"}`,
    ...parts.filter(([count]) => count > 0).map((part) => part.join(" ")),
  ].join(", ");
}
