import { Type } from "../../../../cluster/documents/schema.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { readBody } from "../forms/body-reader.ts";
import { namesKey } from "../forms/keys.ts";
import { splitTarget } from "../forms/percent.ts";
import { parameterOf, refuseQuery } from "../forms/query.ts";
import { chargeFailure } from "../kit/charges.ts";
import { commonProblems, problem, type RouteDocs, type Routes } from "../kit/route-kit.ts";
import { bareRoute, keyHandlers } from "../kv/handlers.ts";
import { finishHandler } from "../queues/routes.ts";
import { AnswerStream } from "./answer-stream.ts";
import {
  combinedBytesMax,
  combinedType,
  isForQueue,
  partHeaders,
  partsMax,
  readFrames,
} from "./frames.ts";
import { CombinedPart } from "./part.ts";

/** Number of parts that begin before other clients get their turn. */
const partsPerSlice = 128;

const docs: RouteDocs = {
  id: "runCombined",
  summary: "Send several requests for single keys together",
  description: `For client libraries. The body has up to ${partsMax} parts and ${combinedBytesMax} bytes. A part is a line of JSON with \`method\`, \`path\`, and optionally \`headers\` and \`body_bytes\`; a body follows with a line feed after it. Each part is a request to /v1/kv for one key, or a DELETE of a job in /v1/queues, with its own result, rights and Idempotency-Key. It may have these headers, in lower case: content-type, if-match, if-none-match, idempotency-key, flotilla-fence and flotilla-session. The token of the whole request counts for all parts. A part cannot have \`wait\` or \`redirect\`, and its line has at most 8 KiB. The GET of a large value gets 413, so send it alone. See docs/clients.md.`,
  tags: ["many"],
  body: '{"method":"GET","path":"/v1/kv/greeting"}\n',
  responses: {
    ...commonProblems,
    200: {
      description:
        "One answer for each part, in the order in which they finish: a line of JSON with `part`, `status`, `headers` and `body_bytes`, then the body and a line feed.",
      content: { [combinedType]: Type.String({ format: "binary" }) },
    },
    413: problem("`body_too_large`"),
  },
};

const bodyLimit = {
  bytesMax: combinedBytesMax,
  refusal: () =>
    new ServiceError("body_too_large", `a combined request has up to ${combinedBytesMax} bytes`, {
      extra: { limit_bytes: combinedBytesMax },
    }),
};

/**
 * Adds POST /v1/combined, which carries several requests for single keys. If it is refused as a
 * whole, none of its parts has begun.
 */
export const combinedRoutes: Routes = (app, kit) => {
  const handlers = keyHandlers(kit);
  const finish = finishHandler(kit);
  app.removeAllContentTypeParsers();
  app.addContentTypeParser(/^/, (request, _payload, done) => readBody(request, bodyLimit, done));
  app.post("/v1/combined", { config: { access: "user", docs } }, async (request, reply) => {
    const { exchange, body, headers } = request;
    refuseQuery(request);
    for (const name of partHeaders) {
      // A condition that is ignored could let a write succeed that the client wanted to prevent.
      if (name !== "content-type" && headers[name] !== undefined) {
        throw new ServiceError("bad_request", `the header ${name} belongs into the head of a part`);
      }
    }
    const frames = readFrames(Buffer.isBuffer(body) ? body : Buffer.alloc(0));
    const answers = new AnswerStream(reply, frames.length);
    const coalescer = kit.keyspace.coalescer();
    const whole = { exchange, answers, coalescer, log: kit.log };
    for (const [index, frame] of frames.entries()) {
      if (index > 0 && index % partsPerSlice === 0) {
        coalescer.send();
        await exchange.nextSlice();
      }
      new CombinedPart(whole, frame, index).run((part, answer) => {
        if (isForQueue(frame.url)) {
          return finish(part, answer).catch(async (error: unknown) => {
            await chargeFailure(part.exchange, error);
            throw error;
          });
        }
        checkTarget(frame.url);
        return handlers[frame.method](part, answer);
      });
    }
    coalescer.send();
    await answers.done;
  });
};

/** Throws unless a part is about one key and can be answered soon, by this node. */
function checkTarget(url: string): void {
  const { path, query } = splitTarget(url);
  if (path === bareRoute && !namesKey(query)) {
    throw new ServiceError("bad_request", "a part must name one key; send this request alone");
  }
  if (query !== "" && (parameterOf(query, "wait") ?? parameterOf(query, "redirect")) !== null) {
    throw new ServiceError("bad_request", "a request with wait or redirect must be sent alone");
  }
}
