/** The client for browsers, and for other runtimes that have `fetch`. */
import { FlotillaClient } from "./api/flotilla.ts";
import { checkClientOptions } from "./calls/shared/checks.ts";
import { withTls } from "./calls/shared/tls-option.ts";
import { Caller, type FlotillaOptions } from "./connection/caller.ts";
import { FetchTransport } from "./connection/transport/fetch-transport.ts";

export * from "./api/exports.ts";

/** A client for a Flotilla cluster. See `FlotillaClient` for its methods. */
export class Flotilla extends FlotillaClient {
  constructor(options: FlotillaOptions) {
    super(new Caller(new FetchTransport(), withTls(checkClientOptions(options), [])));
  }
}
