import { type Static, Type } from "../../../../cluster/documents/schema.ts";
import { endOfPrefix } from "../../../../storage/disk/key-ranges.ts";
import { requeue } from "../../../data/queues/requeue.ts";
import { idempotencyOfWhole } from "../forms/conditions.ts";
import { readCursor, writeCursor } from "../forms/cursor.ts";
import { splitTarget } from "../forms/percent.ts";
import { queryForm } from "../forms/query.ts";
import { refuseUnreadConditions } from "../forms/unread-input.ts";
import { replayHeader, sendJson } from "../kit/responses.ts";
import {
  callOf,
  commonParameters,
  commonProblems,
  idempotencyHeader,
  json,
  problem,
  type RouteDocs,
  type Routes,
} from "../kit/route-kit.ts";

const movedKeys = 100;

const body = Type.Object(
  {
    from: Type.String(
      "The prefix of the keys to move. Without a final separator, only `key` moves, or the jobs that were added with exactly this prefix.",
    ),
    to: Type.String("The prefix that they get instead."),
    key: Type.Optional(Type.String("Move only this key, which begins with `from`.")),
    limit: Type.Optional(
      Type.Integer({ minimum: 1, description: `Maximum number of keys. Default: ${movedKeys}.` }),
    ),
    cursor: Type.Optional(Type.String("`next_cursor` of the previous answer.")),
  },
  { additionalProperties: false },
);

/** Adds `POST /v1/requeue`, which moves dead letters or other jobs to a queue. */
export const requeueRoutes: Routes = (app, kit) => {
  const form = queryForm(commonParameters(kit.config));
  const docs: RouteDocs = {
    id: "requeueJobs",
    summary: "Move dead letters or other jobs to a queue",
    description:
      "Each key moves in one step. It keeps its value, the rest of its delay, and the rest of its time to live or its TTL group. It loses its attempts. If its new name is taken, it gets the suffix `~REVISION`. A job that a worker has stays. The request needs the permission `lock` for `from`. Repeat it with `next_cursor` while `more` is true. If a key cannot move, for example away from its TTL group, the answer counts the keys that have moved, and the next request gets the error.",
    tags: ["queues"],
    query: form,
    headers: idempotencyHeader,
    body: { from: "mail-failed/", to: "mail/" },
    responses: {
      ...commonProblems,
      200: json(
        "How many keys have moved, and whether there are more.",
        Type.Object({
          moved: Type.Integer(),
          more: Type.Boolean(),
          next_cursor: Type.Optional(Type.String()),
        }),
      ),
      414: problem("`key_too_long`"),
    },
  };
  app.post<{ readonly Body: Static<typeof body> }>(
    "/v1/requeue",
    { schema: { body }, config: { access: "user", docs } },
    async (request, reply) => {
      const { timeout } = form.parse(splitTarget(request.raw.url ?? "").query);
      refuseUnreadConditions(request);
      const { cursor, limit = movedKeys } = request.body;
      const from = Buffer.from(request.body.from);
      const to = Buffer.from(request.body.to);
      const key = request.body.key === undefined ? undefined : Buffer.from(request.body.key);
      const start = cursor === undefined ? from : readCursor(cursor, from, endOfPrefix(from));
      const page = { from, to, start, key, limit: Math.min(limit, kit.config.pageItemsMax) };
      const call = callOf(request, timeout);
      const idempotency = idempotencyOfWhole(request);
      const { moved, next, replayed } = await requeue(kit.keyspace, page, call, idempotency);
      const rest = next === null ? { more: false } : { more: true, next_cursor: writeCursor(next) };
      sendJson(reply, request.exchange, 200, { moved, ...rest }, replayHeader(request, replayed));
    },
  );
};
