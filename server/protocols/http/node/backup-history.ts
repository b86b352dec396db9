import { type Schema, type Static, Type } from "../../../../cluster/documents/schema.ts";
import type { BackupHistory, BackupStatus, KnownBackup } from "../../../base/api/backups.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { splitTarget } from "../forms/percent.ts";
import { queryForm } from "../forms/query.ts";
import { sendJson } from "../kit/responses.ts";
import { commonProblems, json, problem, type RouteDocs, type Routes } from "../kit/route-kit.ts";

const noForm = queryForm({});

/** Adds the routes that show backups, and the one with which clients report their own. */
export function backupHistoryRoutes(history: BackupHistory): Routes {
  return (app, kit) => {
    app.get("/v1/backups", { config: { access: "metrics", docs: showDocs } }, (request) => {
      noForm.parse(splitTarget(request.raw.url ?? "").query);
      return jsonStatus(history.status());
    });
    app.get("/v1/backups/stored", { config: { access: "metrics", docs: listDocs } }, (request) => {
      noForm.parse(splitTarget(request.raw.url ?? "").query);
      return history.stored();
    });
    app.put<{ Body: Static<typeof reportBody> }>(
      "/v1/backups/manual",
      { schema: { body: reportBody }, config: { access: "admin", docs: reportDocs } },
      async (request, reply) => {
        noForm.parse(splitTarget(request.raw.url ?? "").query);
        const { target, taken_at: takenAt, cluster_id: clusterId } = request.body;
        const { size_bytes: bytes, key_count: keys } = request.body;
        const atMs = Date.parse(takenAt);
        if (!/^\d{4}-\d\d-\d\dT.*(Z|[+-]\d\d:\d\d)$/.test(takenAt) || !(atMs >= 0)) {
          throw new ServiceError("bad_request", "taken_at must be like 2026-01-31T04:00:00Z");
        }
        if (/\p{Cc}/u.test(target) || !target.isWellFormed()) {
          throw new ServiceError("bad_request", "target must be text without control characters");
        }
        const own = kit.service.map.clusterId;
        if ((clusterId ?? own) !== own) {
          throw new ServiceError("bad_request", `the backup is not of this cluster, ${own}`);
        }
        await kit.gate.confirmAdministrator(request);
        await history.report({ target, bytes, keys, atMs });
        sendJson(reply, request.exchange, 200, { target });
      },
    );
  };
}

function jsonStatus(status: BackupStatus) {
  const { schedule, last, verified, running, failure, failuresInRow, continuous } = status;
  const nowMs = Date.now();
  const event = ({ node, atMs, ageMs }: { node: string; atMs: number; ageMs: number }) => ({
    node_id: node,
    at: new Date(atMs).toISOString(),
    age_ms: Math.round(ageMs),
  });
  const backup = (known: KnownBackup) => ({
    ...event(known),
    kind: known.kind,
    target: known.target,
    size_bytes: known.bytes,
    key_count: known.keys,
  });
  return {
    schedule: schedule && {
      target: schedule.target,
      interval_ms: schedule.intervalMs,
      keep: schedule.keep,
      waiting: schedule.waiting,
    },
    last_backup: last && backup(last),
    last_verified: verified && backup(verified),
    running: running && event(running),
    last_failure: failure && { ...event(failure), reason: failure.reason },
    failures_in_row: failuresInRow,
    ...(continuous && {
      continuous: {
        days: continuous.days,
        interval_ms: continuous.intervalMs,
        encrypted: continuous.isEncrypted,
        now: new Date(nowMs).toISOString(),
        point_at: continuous.hasPoint ? new Date(nowMs - continuous.ageMs).toISOString() : null,
        age_ms: Math.round(continuous.ageMs),
        waiting: continuous.obstacle,
        branch_number: continuous.branch,
      },
    }),
  };
}

const orNull = (description: string, schema: Schema) => Type.Nullable(schema, description);
const eventSchema = { node_id: Type.String(), at: Type.String(), age_ms: Type.Integer() };
const backupSchema = Type.Object({
  ...eventSchema,
  kind: Type.String("scheduled: a node has verified it. manual: a client has reported it."),
  target: Type.String(),
  size_bytes: Type.Integer(),
  key_count: Type.Integer(),
});
const amount = Type.Integer({ minimum: 0, maximum: Number.MAX_SAFE_INTEGER });

const continuousSchema = Type.Object(
  {
    days: Type.Integer("Its retention."),
    interval_ms: Type.Integer("Time between two segments."),
    encrypted: Type.Boolean(),
    now: Type.String("The time of day on this node."),
    point_at: orNull("The newest moment whose state can be restored.", Type.String()),
    age_ms: Type.Integer("The age of the last such moment, or of this node."),
    waiting: orNull("Why that moment does not advance.", Type.String()),
    branch_number: orNull("The branch of its history that the cluster writes.", Type.Integer()),
  },
  "Continuous backup. Absent if this node lacks --backup-continuous.",
);

const periodsSchema = Type.Object(
  {
    periods: Type.Array(
      Type.Object({
        cluster_id: Type.String(),
        history: Type.String("Names its cluster and branch in `--cluster`."),
        from: Type.String(),
        until: Type.String(),
        target: Type.String("The folder of its segments."),
      }),
      "The times in which any moment can be restored, oldest first.",
    ),
    problems: Type.Array(Type.String(), "Missing and unreadable segments."),
  },
  "Absent if the target has no continuous backup.",
);

const reportBody = Type.Object(
  {
    target: Type.String({ minLength: 1, maxLength: 1024, description: "Where the backup is." }),
    taken_at: Type.String({ maxLength: 40, description: "The time in its manifest." }),
    size_bytes: amount,
    key_count: amount,
    cluster_id: Type.Optional(Type.String("Another cluster refuses the report.")),
  },
  { additionalProperties: false },
);

const showDocs: RouteDocs = {
  id: "getBackups",
  summary: "Show the last backup and the last failure",
  description: "The node answers from its replica of shard 0, so it needs no majority.",
  tags: ["cluster"],
  responses: {
    ...commonProblems,
    200: json(
      "The state of backups.",
      Type.Object({
        schedule: orNull(
          "The settings of this node. Null if it takes no backups.",
          Type.Object({
            target: Type.String(),
            interval_ms: Type.Integer(),
            keep: Type.Integer(),
            waiting: orNull("Why no backup can be taken now.", Type.String()),
          }),
        ),
        last_backup: orNull("The newest backup. Its age counts from its start.", backupSchema),
        last_verified: orNull("The newest scheduled backup.", backupSchema),
        running: orNull("The scheduled backup in progress.", Type.Object(eventSchema)),
        last_failure: orNull(
          "The last failure of the schedule, even if a backup has succeeded since.",
          Type.Object({ ...eventSchema, reason: Type.String() }),
        ),
        failures_in_row: Type.Integer("Failed attempts since the last success."),
        continuous: Type.Optional(continuousSchema),
      }),
    ),
  },
};

const storedSchema = Type.Object({
  target: Type.String("Names the backup in `flotilla restore`."),
  state: Type.String(
    "complete, unfinished, damaged or unreadable. No content is checked, only sizes.",
  ),
  reason: orNull("Why the backup is not complete.", Type.String()),
  taken_at: orNull("Null without a readable manifest, like the others.", Type.String()),
  cluster_id: orNull("The cluster that it was taken from.", Type.String()),
  key_count: orNull("Includes the keys of namespaces.", Type.Integer()),
  size_bytes: orNull("The size of its data files.", Type.Integer()),
  encrypted: orNull("Whether a restore needs a key file.", Type.Boolean()),
});

const listDocs: RouteDocs = {
  id: "listBackups",
  summary: "List the backups in the target of the schedule",
  description: "The node reads its own target, so it needs no majority.",
  tags: ["cluster"],
  responses: {
    ...commonProblems,
    200: json(
      "The backups of all clusters in the target.",
      Type.Object({
        target: orNull("Null if this node takes no backups.", Type.String()),
        backups: Type.Array(storedSchema, "Oldest first."),
        suggested: Type.Array(
          Type.String(),
          "The newest complete backup with keys, then the newest one with more than twice as many.",
        ),
        continuous: Type.Optional(periodsSchema),
      }),
    ),
    503: problem("`backup_target_failed`: the target cannot be read, or is too slow."),
  },
};

const reportDocs: RouteDocs = {
  id: "reportBackup",
  summary: "Report a backup that a client has stored",
  description: "`flotilla backup` does this, so that `status` and the metrics show its age.",
  tags: ["cluster"],
  body: {
    target: "/backups/example",
    taken_at: "2020-01-01T00:00:00Z",
    size_bytes: 0,
    key_count: 0,
  },
  responses: {
    ...commonProblems,
    200: json("The cluster has recorded the backup.", Type.Object({ target: Type.String() })),
  },
};
