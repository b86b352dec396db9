import { fileURLToPath } from "node:url";
import { Client, credentials, Metadata, type ServiceError } from "@grpc/grpc-js";
import { loadSync, type ServiceDefinition } from "@grpc/proto-loader";
import { limits } from "../../support/limits.ts";
import type { Call, Message } from "./random-requests.ts";

const definition = loadSync(fileURLToPath(new URL("../../../proto/etcd.proto", import.meta.url)), {
  keepCase: true,
  longs: String,
  bytes: String,
  defaults: true,
});

function methodOf(method: string) {
  const [service = "", name = ""] = method.split("/");
  const found = (definition[`etcdserverpb.${service}`] as ServiceDefinition)[name];
  if (found === undefined) {
    throw new Error(`there is no method ${method}`);
  }
  return [found.path, found.requestSerialize, found.responseDeserialize] as const;
}

const failureOf = ({ code, details }: ServiceError): Message => ({ code, error: details });

/** A gRPC client for etcd's protocol. An error is an answer with `code` and `error`. */
export class GrpcClient {
  readonly #client: Client;

  constructor(endpoint: string) {
    const options = { "grpc.enable_http_proxy": 0, "grpc.enable_retries": 0 };
    this.#client = new Client(endpoint, credentials.createInsecure(), options);
  }

  close(): void {
    this.#client.close();
  }

  /** Sends one request, and resolves to its answer. A renewal is a stream of one request. */
  call({ method, request }: Call): Promise<Message> {
    return new Promise((resolve) => {
      this.#client.makeUnaryRequest(...methodOf(method), request, (error, answer) =>
        resolve(error === null ? (answer as Message) : failureOf(error)),
      );
    });
  }

  /**
   * Runs a watch until it has caught up or is cancelled. Returns all events in one list, because
   * a server may group them as it likes.
   */
  async watch(request: Message): Promise<Message> {
    const { promise, resolve } = Promise.withResolvers<Message>();
    const stream = this.#client.makeBidiStreamRequest(...methodOf("Watch/Watch"), new Metadata(), {
      deadline: Date.now() + limits.settleMs,
    });
    const events: unknown[] = [];
    let created: Message | undefined;
    stream.on("error", (error: ServiceError) => resolve(failureOf(error)));
    stream.on("data", (answer: Message) => {
      const news = answer["events"] as unknown[];
      events.push(...news);
      if (answer["canceled"] === true || (answer["created"] !== true && news.length === 0)) {
        resolve({ created, events, end: answer });
      } else {
        created ??= answer;
      }
    });
    stream.write({ create_request: request });
    // etcd drops a progress request while the watch is behind.
    const timer = setInterval(() => created && stream.write({ progress_request: {} }), 20);
    const result = await promise;
    clearInterval(timer);
    stream.cancel();
    return result;
  }
}
