/** The client for Node.js. */
import { FlotillaClient } from "./api/flotilla.ts";
import { shareClass } from "./base/package-copies.ts";
import { warnOnce } from "./base/warnings.ts";
import { checkClientOptions } from "./calls/shared/checks.ts";
import { nodeTlsNames, withTls } from "./calls/shared/tls-option.ts";
import { Caller, type FlotillaOptions } from "./connection/caller.ts";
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
    if (typeof globalThis.process?.getBuiltinModule !== "function") {
      warnOnce("all calls will fail, because the client needs Node.js 20.16, 22.3 or a later one");
    }
    const checked = withTls(checkClientOptions(options), nodeTlsNames);
    super(new Caller(new NodeTransport(options.tls), checked));
  }
}
