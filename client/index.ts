/** The client for Node.js. */
import { FlotillaClient } from "./api/flotilla.ts";
import { shareClass } from "./base/package-copies.ts";
import { isEdge } from "./base/runtime.ts";
import { checkClientOptions } from "./calls/shared/checks.ts";
import { nodeTlsNames, withTls } from "./calls/shared/tls-option.ts";
import { Caller, type FlotillaOptions } from "./connection/caller.ts";
import { FetchTransport } from "./connection/transport/fetch-transport.ts";
import { NodeTransport } from "./connection/transport/node-transport.ts";
import type { TlsOptions } from "./connection/transport/transport.ts";

export * from "./api/exports.ts";
export { tokenFile } from "./connection/token-file.ts";

/** A client for a Flotilla cluster. See `FlotillaClient` for its methods. */
export class Flotilla extends FlotillaClient {
  static {
    shareClass(this, "Flotilla");
  }

  constructor(options: FlotillaOptions & { readonly tls?: TlsOptions }) {
    // A program that was bundled for Node.js may run in a Worker, whose `node:http` has no sockets.
    const checked = withTls(checkClientOptions(options), isEdge ? [] : nodeTlsNames);
    super(new Caller(isEdge ? new FetchTransport() : new NodeTransport(options.tls), checked));
  }
}
