/** A message between two nodes of the minimal pipeline. */
interface Item {
  readonly kind: "forward" | "entry" | "held" | "answer";
  /** Number of the request, chosen by the node that waits for the answer. */
  readonly number: number;
  readonly key: Buffer;
  readonly value: Buffer;
}

/** An entry that this node has received from another leader. */
interface Followed {
  readonly from: number;
  readonly item: Item;
}

/** Settings and dependencies of the pipeline. The nodes are 0, 1 and 2. */
export interface FloorPipelineOptions {
  readonly node: number;
  /** Sends one frame to another node. Returns false if that node is not connected yet. */
  readonly send: (to: number, frame: Buffer) => boolean;
  /** Writes and syncs one batch. */
  readonly write: (pairs: readonly Pick<Item, "key" | "value">[]) => Promise<void>;
}

const kinds: readonly Item["kind"][] = ["forward", "entry", "held", "answer"];
const nodes = [0, 1, 2];
const headBytes = 11;
const nothing = Buffer.alloc(0);
/** Maximum number of event loop iterations before a turn starts, as in Flotilla. */
const looksMax = 10;

/**
 * The minimal work for a replicated write, without the other features of a store. It measures how
 * fast any store could be with the same libraries on the same machine.
 *
 * The node that receives a write forwards it to one of three leaders, chosen by the key. The leader
 * writes all new entries in one synced batch, and sends them to both other nodes in one frame per
 * turn. It answers when one of these nodes has synced the entry, too. There are no logs, terms,
 * elections, old values, retries or metrics.
 */
export class FloorPipeline {
  readonly #options: FloorPipelineOptions;
  readonly #outbox = new Map<number, Item[]>(nodes.map((node) => [node, []]));
  /** Writes that this node leads and that fewer than two nodes have synced. */
  readonly #pending = new Map<number, { holders: number; readonly done: () => void }>();
  readonly #forwarded = new Map<number, () => void>();
  readonly #led: Item[] = [];
  readonly #followed: Followed[] = [];
  #number = 0;
  #isScheduled = false;
  #isWriting = false;
  #hasNews = false;
  #looksLeft = 0;

  constructor(options: FloorPipelineOptions) {
    this.#options = options;
  }

  /** Writes a value. Calls `done` when two of the three nodes have synced it. */
  put(key: Buffer, value: Buffer, done: () => void): void {
    const leader = hashOf(key) % nodes.length;
    if (leader === this.#options.node) {
      this.#lead(key, value, done);
      return;
    }
    const number = this.#next();
    this.#forwarded.set(number, done);
    this.#post(leader, { kind: "forward", number, key, value });
  }

  /** Handles one frame from another node. */
  onFrame(from: number, frame: Buffer): void {
    for (const item of decode(frame)) {
      this.#take(from, item);
    }
    this.#schedule();
  }

  #take(from: number, item: Item): void {
    const { kind, number, key, value } = item;
    switch (kind) {
      case "forward":
        this.#lead(key, value, () => this.#post(from, bare("answer", number)));
        return;
      case "entry":
        this.#followed.push({ from, item });
        return;
      case "held":
        this.#held(number);
        return;
      case "answer":
        this.#forwarded.get(number)?.();
        this.#forwarded.delete(number);
    }
  }

  #lead(key: Buffer, value: Buffer, done: () => void): void {
    const number = this.#next();
    this.#pending.set(number, { holders: 0, done });
    this.#led.push({ kind: "entry", number, key, value });
    this.#schedule();
  }

  #held(number: number): void {
    const pending = this.#pending.get(number);
    if (pending === undefined) {
      return;
    }
    pending.holders += 1;
    if (pending.holders === 2) {
      this.#pending.delete(number);
      pending.done();
    }
  }

  #next(): number {
    this.#number += 1;
    return this.#number;
  }

  #post(to: number, item: Item): void {
    this.#outbox.get(to)?.push(item);
    this.#schedule();
  }

  #schedule(): void {
    this.#hasNews = true;
    if (!this.#isScheduled) {
      this.#isScheduled = true;
      this.#looksLeft = looksMax;
      this.#look();
    }
  }

  #look(): void {
    setImmediate(() => {
      if (this.#hasNews && this.#looksLeft > 0) {
        this.#hasNews = false;
        this.#looksLeft -= 1;
        this.#look();
        return;
      }
      this.#isScheduled = false;
      this.#turn();
    });
  }

  #turn(): void {
    const mayWrite = !this.#isWriting && this.#led.length + this.#followed.length > 0;
    const led = mayWrite ? this.#led.splice(0) : [];
    for (const node of nodes) {
      if (node !== this.#options.node) {
        this.#outbox.get(node)?.push(...led);
      }
    }
    this.#flush();
    if (mayWrite) {
      this.#write(led, this.#followed.splice(0)).catch((error: unknown) => {
        console.error(error);
        process.exit(1);
      });
    }
  }

  async #write(led: readonly Item[], followed: readonly Followed[]): Promise<void> {
    this.#isWriting = true;
    await this.#options.write([...led, ...followed.map(({ item }) => item)]);
    this.#isWriting = false;
    led.forEach(({ number }) => this.#held(number));
    followed.forEach(({ from, item }) => this.#post(from, bare("held", item.number)));
    this.#schedule();
  }

  #flush(): void {
    for (const [to, items] of this.#outbox) {
      if (items.length > 0 && this.#options.send(to, encode(items))) {
        items.length = 0;
      }
    }
  }
}

function bare(kind: "held" | "answer", number: number): Item {
  return { kind, number, key: nothing, value: nothing };
}

/**
 * Encodes a frame, which is a sequence of items. Each item consists of kind (u8), number (u32),
 * length of the key (u16), length of the value (u32), key and value.
 */
function encode(items: readonly Item[]): Buffer {
  const size = items.reduce(
    (sum, { key, value }) => sum + headBytes + key.length + value.length,
    0,
  );
  const frame = Buffer.allocUnsafe(size);
  let at = 0;
  for (const { kind, number, key, value } of items) {
    frame.writeUInt8(kinds.indexOf(kind), at);
    frame.writeUInt32LE(number, at + 1);
    frame.writeUInt16LE(key.length, at + 5);
    frame.writeUInt32LE(value.length, at + 7);
    frame.set(key, at + headBytes);
    frame.set(value, at + headBytes + key.length);
    at += headBytes + key.length + value.length;
  }
  return frame;
}

function decode(frame: Buffer): Item[] {
  const items: Item[] = [];
  for (let at = 0; at < frame.length;) {
    const valueAt = at + headBytes + frame.readUInt16LE(at + 5);
    const end = valueAt + frame.readUInt32LE(at + 7);
    items.push({
      kind: kinds[frame.readUInt8(at)] ?? "answer",
      number: frame.readUInt32LE(at + 1),
      key: frame.subarray(at + headBytes, valueAt),
      value: frame.subarray(valueAt, end),
    });
    at = end;
  }
  return items;
}

function hashOf(key: Buffer): number {
  return key.reduce((hash, byte) => (Math.imul(hash, 31) + byte) >>> 0, 0);
}
