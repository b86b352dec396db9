import { isOfService } from "../../../cluster/daemon/unknown-names.ts";
import type { FlotillaClient } from "../../api/flotilla.ts";
import { isOfOutage, type FailureDetails } from "../../base/errors.ts";
import { limit, now } from "../../base/time.ts";
import { Caller } from "../../connection/caller.ts";
import { paths } from "../../connection/http/wire.ts";
import { withScheme } from "../../connection/nodes/endpoint.ts";
import { NodeTransport } from "../../connection/transport/node-transport.ts";
import { UsageError, type Input } from "../base/input.ts";
import { note } from "../base/output.ts";
import { answeringFirst } from "./answering-first.ts";
import { contextMembers, contextPath, readContexts, type Context } from "./context-file.ts";
import { readPem, tokenOf } from "./credentials.ts";
import { LocalTransport } from "./local-nodes.ts";

const handshakeMs = 2000;
/** Time for which calls are repeated without a note. An election takes less. */
const quietMs = 2000;
/** Shortest wait in an outage, because the nodes may not know yet that it has just ended. */
const outageMsMin = 500;
/** Time without a failure after which the next failure counts as a new one. */
const failureGapMs = 10_000;

/** A connection to a cluster. */
export interface Connection {
  readonly client: FlotillaClient;
  /** For requests that `client` has no method for. */
  readonly caller: Caller;
}

/** Connects to the cluster of `callerFor`. */
export async function connectTo(input: Input): Promise<Connection> {
  const caller = await callerFor(input);
  const { FlotillaClient } = await import("../../api/flotilla.ts");
  return { client: new FlotillaClient(caller), caller };
}

/**
 * Returns a caller for the cluster that the options, the environment or the saved context describe.
 * Options and environment variables take precedence over the context.
 */
export async function callerFor(input: Input): Promise<Caller> {
  if (input.isTyped("endpoints") && !input.text("endpoints")) {
    throw new UsageError("--endpoints needs the address of at least one node");
  }
  const settings = await settingsFor(input);
  const endpoints = urlsOf(settings.endpoints ?? usualAddress(), settings);
  checkTls(input, settings, endpoints);
  const files: Context = endpoints.some(isSecure) ? settings : {};
  const transport = new (settings.endpoints === undefined ? LocalTransport : NodeTransport)(
    {
      ca: readPem(files.ca, "certificate"),
      cert: readPem(files.cert, "certificate"),
      key: readPem(files.key, "private key"),
    },
    { caSetting: "--ca", certificateSetting: "--cert and --key" },
  );
  const timeout = input.duration("timeout");
  const caller = newCaller(transport, {
    endpoints: await answeringFirst(transport, endpoints, timeout ?? Infinity),
    token: tokenOf(settings.token),
    timeout,
    // Commands that need a large value read it as a stream.
    largeBytesMax: 0,
  });
  if (transport instanceof LocalTransport) {
    await transport.findNodes(caller.endpoints, Boolean(settings.token));
  }
  caller.onRetry = process.stderr.isTTY ? retryNotes() : null;
  if (timeout === undefined) {
    caller.givesUp = outageLimit();
  }
  return caller;
}

/** Resolves to the addresses and credentials that `callerFor` uses. */
async function settingsFor(input: Input): Promise<Context> {
  // An empty variable counts as not set, as it does for a node.
  const given: Context = Object.fromEntries(
    contextMembers.flatMap((name) => (input.text(name) ? [[name, input.text(name)]] : [])),
  );
  return { ...(await savedFor(given, input.text("context") || undefined)), ...given };
}

/** The client refuses an argument with a TypeError. Here, that is the user's fault, and no bug. */
function newCaller(...parts: ConstructorParameters<typeof Caller>): Caller {
  try {
    return new Caller(...parts);
  } catch (error) {
    throw error instanceof TypeError ? new Error(error.message) : error;
  }
}

/** Failures that follow each other within `failureGapMs`. */
class FailureStreak {
  firstMs = 0;
  #lastMs = -Infinity;

  /** Records a failure, and returns the time since the first one of its streak. */
  add(): number {
    const nowMs = now();
    if (nowMs - this.#lastMs > failureGapMs) {
      this.firstMs = nowMs;
    }
    this.#lastMs = nowMs;
    return nowMs - this.firstMs;
  }
}

/**
 * Returns a function for `Caller.givesUp`. Unless it was given a timeout, a command waits for
 * missing voters or a halted shard only as long as it has run before. So a new one ends soon, and a
 * long one keeps its work.
 */
function outageLimit(): Caller["givesUp"] {
  const connectedMs = now();
  const streak = new FailureStreak();
  return (failure) => {
    if (!isOfOutage(failure)) {
      return false;
    }
    const lastedMs = streak.add();
    return lastedMs >= Math.max(outageMsMin, streak.firstMs - connectedMs);
  };
}

/** Returns a function that tells a waiting person of each kind of failure that lasts, once. */
function retryNotes(): (failure: FailureDetails) => void {
  const told = new Set<string>();
  const streak = new FailureStreak();
  return ({ code, message }) => {
    if (streak.add() >= quietMs && !told.has(code)) {
      told.add(code);
      note(`flotilla: still trying: ${message}`);
    }
  };
}

function urlsOf(endpoints: string, { ca, token }: Context): readonly string[] {
  const uses = { hasTls: ca !== undefined, hasToken: Boolean(token) };
  return endpoints
    .split(",")
    .map((each) => each.trim())
    .filter((each) => each !== "")
    .map((each) => withScheme(each, uses));
}

function isSecure(url: string): boolean {
  return /^https:/i.test(url);
}

/** Refuses certificates that would have no effect. */
function checkTls(input: Input, { cert, key }: Context, urls: readonly string[]): void {
  const typed = ["ca", "cert", "key"].find((name) => input.isTyped(name) && input.text(name));
  const plain = urls.find((url) => !isSecure(url));
  if (typed !== undefined && plain !== undefined) {
    throw new UsageError(`--${typed} needs TLS, but ${plain} is without: write https://`);
  }
  if (typed !== undefined && (cert === undefined) !== (key === undefined)) {
    throw new UsageError("--cert and --key work only together");
  }
}

/**
 * Returns the saved settings that apply. The token and the certificates of the context in use
 * belong to its cluster, so other addresses get them only if they prove to be part of it.
 */
async function savedFor(given: Context, chosen: string | undefined): Promise<Context> {
  const { current, contexts } = readContexts();
  const name = chosen ?? current;
  const saved = name === null ? {} : contexts.get(name);
  if (saved === undefined) {
    if (chosen === undefined && given.endpoints !== undefined) {
      return {};
    }
    const known = [...contexts.keys()].join(", ") || "none";
    throw new UsageError(`there is no context ${name} in ${contextPath()}; known: ${known}`);
  }
  const inherited = contextMembers.filter((each) => saved[each] && given[each] === undefined);
  if (chosen !== undefined || given.endpoints === undefined || inherited.length === 0) {
    return saved;
  }
  const own = urlsOf(saved.endpoints ?? "", saved).map(plainUrl);
  const others = urlsOf(given.endpoints, saved).filter((url) => !own.includes(plainUrl(url)));
  if (others.length === 0) {
    return saved;
  }
  const what = `${inherited.map((each) => `--${each}`).join(", ")} of the context ${name}`;
  if (given.ca === undefined && (await isSignedBy(saved.ca, others))) {
    note(`flotilla: using ${what}, because ${given.endpoints} has a certificate of its authority`);
    return saved;
  }
  note(`flotilla: not using ${what} for other addresses; add --context ${name} if you need that`);
  return {};
}

function plainUrl(url: string): string {
  return (URL.canParse(url) ? new URL(url).href : url)
    .toLowerCase()
    .replace(/\/+$/, "")
    .replace(/\/\/localhost(?=[:/]|$)/, "//127.0.0.1");
}

/** Returns whether all addresses use TLS, and one shows a certificate of this authority. */
async function isSignedBy(ca: string | undefined, urls: readonly string[]): Promise<boolean> {
  if (ca === undefined || !urls.every(isSecure)) {
    return false;
  }
  const transport = new NodeTransport({ ca: readPem(ca, "certificate") });
  const time = limit(handshakeMs, []);
  const ask = (url: string) =>
    transport
      .send(
        { method: "GET", url: `${url.replace(/\/+$/, "")}${paths.ready}`, headers: {}, body: null },
        time.signal,
      )
      .then((answer) => answer.bytes());
  try {
    await Promise.any(urls.map(ask));
    return true;
  } catch {
    return false;
  } finally {
    time.end();
    transport.close();
  }
}

/** Returns the address of a node on this machine that has no settings but the environment. */
function usualAddress(): string {
  if (contextPath().startsWith("~")) {
    throw new UsageError(`${contextPath()} begins with ~, which only a shell replaces`);
  }
  const given = process.env["FLOTILLA_HTTP_PORT"]?.trim() ?? "";
  const port = given === "" || isOfService("FLOTILLA_HTTP_PORT", given) ? "8080" : given;
  if (!/^\d+$/.test(port) || Number(port) > 65_535) {
    throw new UsageError(`FLOTILLA_HTTP_PORT must be the number of a port, not ${port}`);
  }
  return `localhost:${port}`;
}
