/** The client for browsers, and for other runtimes that have `fetch`. */
import { FetchTransport } from "./fetch-transport.ts";
import { Caller, type FlotillaOptions } from "./caller.ts";
import { checkClientOptions } from "./calls/checks.ts";
import { withTls } from "./calls/tls-option.ts";
import { FlotillaClient } from "./flotilla.ts";

export * from "./exports.ts";

/** A client for a Flotilla cluster. See `FlotillaClient` for its methods. */
export class Flotilla extends FlotillaClient {
  constructor(options: FlotillaOptions) {
    super(new Caller(new FetchTransport(), withTls(checkClientOptions(options), [])));
  }
}
