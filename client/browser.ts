/** The client for browsers, and for other runtimes that have `fetch`. */
import { FetchTransport } from "./fetch-transport.ts";
import { Caller, type FlotillaOptions } from "./caller.ts";
import { checkClientOptions } from "./calls/checks.ts";
import { FlotillaClient } from "./flotilla.ts";

export * from "./exports.ts";

/** A client for a Flotilla cluster. See `FlotillaClient` for its methods. */
export class Flotilla extends FlotillaClient {
  constructor(options: FlotillaOptions) {
    checkClientOptions(options);
    super(new Caller(new FetchTransport(), options));
  }
}
