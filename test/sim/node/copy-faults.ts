import type { TransportHandlers } from "../../../cluster/multiraft/transport.ts";
import { metaShard } from "../../../cluster/types.ts";
import type { VirtualTime } from "./virtual-time.ts";

/** A fault of the snapshots that a machine receives. */
export interface CopyFault {
  /** Time that each chunk takes. */
  readonly chunkMs: number;
  /** Number of chunks after which each transfer fails. Without it, transfers succeed. */
  readonly failsAfter?: number;
}

/** Returns handlers that apply the current fault to the snapshots of data shards. */
export function withCopyFaults(
  handlers: TransportHandlers,
  time: VirtualTime,
  faultOf: () => CopyFault | null,
): TransportHandlers {
  async function* disturbed(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    let count = 0;
    for await (const chunk of chunks) {
      await time.pause(faultOf()?.chunkMs ?? 0);
      yield chunk;
      count += 1;
      if (count === faultOf()?.failsAfter) {
        break;
      }
    }
    if (faultOf()?.failsAfter !== undefined) {
      throw new Error("the disk refuses this file");
    }
  }
  return {
    ...handlers,
    onSnapshot: (from, header, chunks) => {
      const isDisturbed = header.shard !== metaShard && faultOf() !== null;
      return handlers.onSnapshot(from, header, isDisturbed ? disturbed(chunks) : chunks);
    },
  };
}
