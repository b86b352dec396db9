// Runs trials with the code of the command and with the TypeScript client, and prints the results.
// client/python/tests/probe.py does the same for the Python client.
import dns, { type LookupAddress } from "node:dns";
import { readFileSync } from "node:fs";
import { Socket, type TcpSocketConnectOpts } from "node:net";
import { mock } from "node:test";
import { Caller } from "../../../client/connection/caller.ts";
import { nodeTlsNames, withTls } from "../../../client/calls/shared/tls-option.ts";
import { Input } from "../../../client/cli/base/input.ts";
import { callerFor } from "../../../client/cli/connect/settings.ts";
import { checkVariables } from "../../../client/cli/variables.ts";
import { FlotillaClient } from "../../../client/api/flotilla.ts";
import { NodeTransport } from "../../../client/connection/transport/node-transport.ts";
import type { Duration } from "../../../client/base/time.ts";
import { limits } from "../../support/limits.ts";
import type { Accepted, Program, Setting } from "./cases.ts";

/** A case for one program. */
export interface Trial {
  readonly program: Program;
  /** Also the key that the trial reads if `sends` is true. */
  readonly id: string;
  readonly sends: boolean;
  readonly dir: string;
  readonly given: Readonly<Partial<Record<Setting, string>>>;
  readonly env: Readonly<Record<string, string>>;
  /** Whether the values of the variables are passed on as options. */
  readonly usesVariables: boolean;
}

/** The settings that a program has resolved, or its refusal. */
export type Result = Accepted | { readonly error: string };

const { ports, trials } = JSON.parse(readFileSync(process.argv[2] ?? "", "utf8")) as {
  ports: number[];
  trials: Trial[];
};

// Only the servers of the test can be reached, so the search for a local node finds none.
const connect = Reflect.get(Socket.prototype, "connect") as (...args: unknown[]) => Socket;
mock.method(Socket.prototype, "connect", function (this: Socket, ...args: unknown[]) {
  const { host = "", port } = args.flat()[0] as TcpSocketConnectOpts;
  if (["127.0.0.1", "localhost"].includes(host) && ports.includes(Number(port))) {
    return connect.apply(this, args);
  }
  // A real connection also fails only later. TLS has no listener for the error yet.
  setImmediate(() => this.destroy(new Error(`${host}:${port} is not a server of the test`)));
  return Object.assign(this, { connecting: true });
});
mock.method(dns, "lookup", (...args: [string, object, (e: null, all: LookupAddress[]) => void]) =>
  process.nextTick(args[2], null, [{ address: "127.0.0.1", family: 4 }]),
);

async function callerOf({ program, given, env, usesVariables }: Trial): Promise<Caller> {
  const variables = Object.entries(usesVariables ? env : {})
    .filter(([name]) => name.startsWith("FLOTILLA_"))
    .map(([name, text]) => [name.replace("FLOTILLA_", "").toLowerCase(), text]);
  const values: Trial["given"] = { ...Object.fromEntries(variables), ...given };
  if (program === "command") {
    const input = new Input([], values, new Set(Object.keys(given)));
    checkVariables(input);
    return callerFor(input);
  }
  const { endpoints = "", token, timeout } = values;
  const [ca, cert, key] = [values.ca, values.cert, values.key].map(
    (path) => path && readFileSync(path, "utf8"),
  );
  // `Flotilla` has these two parts, but does not show its settings.
  const options = { endpoints, token, timeout: timeout as Duration | undefined };
  const tls = (ca ?? cert ?? key) === undefined ? undefined : { ca, cert, key };
  return new Caller(new NodeTransport(tls), withTls({ ...options, tls }, nodeTlsNames));
}

async function resultOf(trial: Trial): Promise<Result> {
  process.chdir(trial.dir);
  Object.assign(process.env, trial.env);
  try {
    const caller = await callerOf(trial);
    await using client = new FlotillaClient(caller);
    const { timeoutMs, endpoints } = caller;
    const [header = ""] = Object.values(await caller.credentials.headers());
    if (trial.sends) {
      await client.get(trial.id, { timeout: limits.stepMs });
    }
    return { urls: endpoints.urls, token: header.replace("Bearer ", ""), timeoutMs };
  } catch (error) {
    return { error: String(error) };
  } finally {
    Object.keys(trial.env).forEach((name) => delete process.env[name]);
  }
}

const results: Record<string, Result> = {};
for (const trial of trials) {
  results[trial.id] = await resultOf(trial);
}
console.log(JSON.stringify(results));
