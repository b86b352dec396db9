import type { TransportHandlers } from "../../../cluster/multiraft/interfaces/transport.ts";
import { metaShard } from "../../../cluster/types.ts";
import type { VirtualTime } from "./virtual-time.ts";

/** A fault of the snapshots that a machine receives. */
export interface CopyFault {
  /** Time that each chunk takes. */
  readonly chunkMs: number;
  /** Number of chunks after which each transfer fails. Without it, transfers succeed. */
  readonly failsAfter?: number;
  /** Whether the receiver keeps what a failed transfer has brought. */
  readonly keepsPart?: boolean;
  /** Called for each chunk. `isFirst`: a snapshot begins with it. */
  readonly onChunk?: (isFirst: boolean) => void;
}

/** Returns handlers that apply the current fault to the snapshots of data shards. */
export function withCopyFaults(
  handlers: TransportHandlers,
  time: VirtualTime,
  faultOf: () => CopyFault | null,
): TransportHandlers {
  async function* disturbed(
    chunks: AsyncIterable<Uint8Array>,
    offset = 0,
  ): AsyncGenerator<Uint8Array> {
    let count = 0;
    for await (const chunk of chunks) {
      await time.pause(faultOf()?.chunkMs ?? 0);
      faultOf()?.onChunk?.(count === 0 && offset === 0);
      yield chunk;
      count += 1;
      if (count === faultOf()?.failsAfter) {
        break;
      }
    }
    const { failsAfter, keepsPart = false } = faultOf() ?? {};
    if (keepsPart ? count === failsAfter : failsAfter !== undefined) {
      throw new Error("the disk refuses this file");
    }
  }
  return {
    ...handlers,
    onSnapshot: (from, header, chunks) => {
      const isDisturbed = header.shard !== metaShard && faultOf() !== null;
      if (isDisturbed && header.asksOffset === true && faultOf()?.keepsPart !== true) {
        return Promise.resolve(0);
      }
      return handlers.onSnapshot(
        from,
        header,
        isDisturbed ? disturbed(chunks, header.offset) : chunks,
      );
    },
  };
}
