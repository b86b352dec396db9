import { FlotillaError } from "../../base/errors.ts";
import { after, sleep } from "../../base/time.ts";
import { keyBytes } from "../../base/values.ts";
import type { Caller } from "../../connection/caller.ts";
import { parseEvents } from "../../connection/http/server-sent-events.ts";
import { headerNames, parseDocument, paths, text } from "../../connection/http/wire.ts";
import { reasonOf, type Input } from "../base/input.ts";
import { formatOf, note, write } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { askAllNodes } from "./ask-all-nodes.ts";

/** An event as one node has sent it. */
interface SeenEvent {
  readonly data: string;
  readonly atMs: number;
  readonly detail: string;
  /** Equal for the reports of one event by several nodes. */
  readonly name: string;
  readonly url: string;
}

/** A node, and whether it has answered at that address. */
interface EventNode {
  readonly nodeId: string;
  readonly url: string;
  readonly hasAnswered: boolean;
}

/** Time without a byte after which a connection counts as lost. Heartbeats come every 15 s. */
const silenceMs = 35_000;
/** The pause before a new connection, and the time in which events are collected and sorted. */
const pauseMs = 500;
/** Time within which several nodes report the same event. */
const sameMs = 5000;
/** Number of events that wait to be printed, and of those that are remembered afterwards. */
const keptMax = 5000;

/** Prints what happens on all nodes: the latest events, then new ones. */
export async function events(input: Input, { caller }: Connection): Promise<void> {
  const isJson = formatOf(input) === "json";
  let left = input.count("count", Number.MAX_SAFE_INTEGER);
  if (left === 0) {
    return;
  }
  const waiting: SeenEvent[] = [];
  const printed: SeenEvent[] = [];
  const ended = new AbortController();
  const collect = async (node: EventNode): Promise<void> => {
    for await (const event of follow(caller, node, ended.signal)) {
      waiting.push(event);
      while (waiting.length >= keptMax && !ended.signal.aborted) {
        await sleep(pauseMs, ended.signal);
      }
    }
  };
  for (const node of await nodesOf(caller)) {
    collect(node).catch((error: unknown) => ended.abort(error));
  }
  try {
    while (left > 0) {
      await sleep(pauseMs, ended.signal);
      ended.signal.throwIfAborted();
      for (const event of waiting.splice(0).sort((a, b) => a.atMs - b.atMs)) {
        if (left > 0 && !printed.some((other) => isSame(event, other))) {
          const at = new Date(event.atMs).toLocaleTimeString("sv");
          await write(isJson ? `${event.data}\n` : `${at}  ${event.detail}\n`);
          printed.push(event);
          left--;
        }
      }
      printed.splice(0, printed.length - keptMax);
    }
  } finally {
    ended.abort();
  }
}

function isSame(a: SeenEvent, b: SeenEvent): boolean {
  return Math.abs(a.atMs - b.atMs) < sameMs && a.url !== b.url && a.name === b.name;
}

async function nodesOf(caller: Caller): Promise<readonly EventNode[]> {
  const { views } = await askAllNodes(caller, {}, () => {});
  const [{ url, document }] = views;
  const silent = document.nodes.filter((node) => !views.some((it) => it.nodeId === node.node_id));
  return [
    ...views.map((view) => ({ nodeId: view.nodeId, url: view.url, hasAnswered: true })),
    ...silent.map(({ node_id: nodeId, http_address: address }) => ({
      nodeId,
      url: `${new URL(url).protocol}//${address}`,
      hasAnswered: false,
    })),
  ];
}

/** Yields the events of one node, and says when they are missing. */
async function* follow(
  caller: Caller,
  { nodeId, url, hasAnswered }: EventNode,
  ended: AbortSignal,
): AsyncGenerator<SeenEvent> {
  // The copies of other nodes' deletions outlast those nodes.
  const path = `${paths.events}?copies=1`;
  const headers: Record<string, string> = {};
  const noteMissing = (why: string) => note(`The events of ${nodeId} are missing: ${url}: ${why}`);
  if (!hasAnswered) {
    noteMissing("it does not answer");
  }
  for (let isConnected = hasAnswered; !ended.aborted; await sleep(pauseMs, ended)) {
    const connection = new AbortController();
    const end = (): void => connection.abort(new Error("the node is silent"));
    let silence = after(silenceMs, end);
    const timed = async function* (chunks: AsyncIterable<Uint8Array>) {
      for await (const chunk of chunks) {
        silence.cancel();
        yield chunk;
        silence = after(silenceMs, end);
      }
    };
    let reason = "the node has ended the stream";
    ended.addEventListener("abort", end);
    try {
      const answer = await caller.direct.open(url, path, headers, connection.signal);
      if (!isConnected) {
        note(`${nodeId} answers; the events that it has seen follow`);
      }
      isConnected = true;
      for await (const events of parseEvents(timed(answer.chunks()))) {
        for (const { id, data } of events.filter(({ name }) => name === "message")) {
          headers[headerNames.lastEventId] = id;
          yield eventOf(data, url);
        }
      }
    } catch (error) {
      if (hasAnswered && error instanceof FlotillaError && error.problem["retryable"] === false) {
        throw error;
      }
      reason = reasonOf(error);
    } finally {
      ended.removeEventListener("abort", end);
      silence.cancel();
      end();
    }
    if (isConnected && !ended.aborted) {
      noteMissing(reason);
    }
    isConnected = false;
  }
}

function eventOf(data: string, url: string): SeenEvent {
  const { at, detail, node_id: nodeId } = parseDocument(keyBytes(data));
  const name = `${String(nodeId)} ${text(detail)}`;
  return { data, atMs: Date.parse(text(at)), detail: text(detail), name, url };
}
