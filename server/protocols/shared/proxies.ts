import type { IncomingMessage } from "node:http";
import { BlockList, isIPv4, isIPv6, SocketAddress } from "node:net";
import type { Network } from "../../base/config/networks.ts";

/** Maximum number of entries of `X-Forwarded-For` that are read. */
const hopsMax = 16;
/** Maximum number of addresses for which the result of the check is kept. */
const checkedMax = 4096;

/** The parts of a request that tell where it comes from. */
export interface ProxiedRequest extends Pick<IncomingMessage, "headers"> {
  readonly socket: { readonly remoteAddress?: string | undefined };
}

/** The proxies that may name the client of a request, in `X-Forwarded-For`. */
export class TrustedProxies {
  readonly #networks: BlockList | null = null;
  /** Results of earlier checks, because a check takes microseconds. */
  readonly #checked = new Map<string, boolean>();

  constructor(networks: readonly Network[]) {
    for (const { address, bits } of networks) {
      this.#networks ??= new BlockList();
      this.#networks.addSubnet(address, bits, familyOf(address));
    }
  }

  has(address: string | undefined): boolean {
    if (this.#networks === null || address === undefined) {
      return false;
    }
    let isTrusted = this.#checked.get(address);
    if (isTrusted === undefined) {
      isTrusted = this.#networks.check(address, familyOf(address));
      if (this.#checked.size >= checkedMax) {
        this.#checked.clear();
      }
      this.#checked.set(address, isTrusted);
    }
    return isTrusted;
  }

  /**
   * Returns the address of the client for which a trusted proxy has sent a request. Returns null if
   * the request does not come from such a proxy.
   *
   * Each proxy appends the address from which it has received the request. So the client is the
   * last entry that is not a trusted proxy. The client may have invented all earlier entries. If a
   * proxy names no valid address, that proxy counts as the client.
   */
  clientBehind({ socket, headers }: ProxiedRequest): string | null {
    if (this.#networks === null) {
      return null;
    }
    let client = socket.remoteAddress;
    if (client === undefined || !this.has(client)) {
      return null;
    }
    const hops = String(headers["x-forwarded-for"] ?? "").split(",");
    for (const hop of hops.slice(-hopsMax).reverse()) {
      const address = addressOf(hop.trim());
      if (address === null) {
        break;
      }
      client = address;
      if (!this.has(client)) {
        break;
      }
    }
    return client;
  }
}

function familyOf(address: string): "ipv4" | "ipv6" {
  return address.includes(":") ? "ipv6" : "ipv4";
}

/** Returns the address in an entry of `X-Forwarded-For`, as a socket would report it, or null. */
function addressOf(hop: string): string | null {
  // Some proxies add the client's port.
  const [, bracketed, dotted] = /^(?:\[(.*)\]|([\d.]+))(?::\d+)?$/.exec(hop) ?? [];
  const address = (bracketed ?? dotted ?? hop).replace(/%.*/, "");
  if (isIPv4(address)) {
    return address;
  }
  return isIPv6(address) ? new SocketAddress({ address, family: "ipv6" }).address : null;
}
