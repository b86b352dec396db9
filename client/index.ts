/** The client for Node.js. */
import { Caller, type FlotillaOptions } from "./caller.ts";
import { checkClientOptions } from "./calls/checks.ts";
import { shareClass } from "./copies.ts";
import { nodeTlsNames, withTls } from "./calls/tls-option.ts";
import { warnOnce } from "./calls/warnings.ts";
import { FlotillaClient } from "./flotilla.ts";
import { NodeTransport } from "./node-transport.ts";
import type { TlsOptions } from "./transport.ts";

export * from "./exports.ts";
export { tokenFile } from "./token-file.ts";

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
