import { Type } from "../../../../cluster/documents/schema.ts";
import { closurePhases } from "../../../../storage/commands/closure.ts";
import { minRevisionMax } from "../../../../cluster/jumps.ts";
import { closureActions, namespaceSteps, restoreNames } from "../../../base/api/restores.ts";
import type { Config } from "../../../base/config/config.ts";
import {
  keyParameter,
  numberParameter,
  queryForm,
  switchParameter,
  textParameter,
  wordParameter,
} from "../forms/query.ts";
import {
  commonParameters,
  commonProblems,
  json,
  problem,
  type RouteDocs,
} from "../kit/route-kit.ts";

function nameParameter(description: string) {
  return textParameter({
    description,
    allowed: restoreNames.rule,
    otherwise: null,
    read: (text) => (restoreNames.pattern.test(text) ? text : undefined),
  });
}

function sizeParameter(what: string, max = 2 ** 32) {
  const description = `Size of the backup's largest ${what}. The node checks it against its limit.`;
  return numberParameter({ description, otherwise: 0, min: 0, max });
}

function roomParameter(what: string) {
  const description = `${what}. The restore is refused if a node lacks the room for its part.`;
  return numberParameter({ description, otherwise: 0, min: 0, max: 10 ** 15 - 1 });
}

function segmentParameter(description: string) {
  return numberParameter({ description, otherwise: 0, min: 0, max: 999_999_999 });
}

const sizes = {
  largest_key_bytes: sizeParameter("key"),
  largest_value_bytes: sizeParameter("value"),
  large_value_bytes: sizeParameter("large value", 2 ** 40),
  disk_bytes: roomParameter("Disk space that one copy of the backup's data needs"),
  ttl_count: roomParameter("Number of TTL groups"),
  ttl_key_bytes: roomParameter("Size of the names of these groups"),
};

const administratorHash = textParameter({
  description: "Create the administrator `restore-admin`, whose token has this SHA-256.",
  allowed: "64 hex digits",
  otherwise: null,
  read: (text) => (/^[0-9a-f]{64}$/.test(text) ? Buffer.from(text, "hex") : undefined),
});

const minRevision = numberParameter({
  description: "All new revisions and fencing tokens are above this one, also in namespaces.",
  otherwise: 0,
  min: 0,
  max: minRevisionMax,
});

const namespaceLoad = {
  step: wordParameter("The step of the load.", namespaceSteps, "check"),
  shard: numberParameter({
    description: "For `load` and `end`, the answer of `begin`.",
    otherwise: 0,
    min: 0,
    max: 2 ** 31,
  }),
  attempt: numberParameter({
    description: "For the other steps, the answer of `check`, if it has one.",
    otherwise: null,
    min: 1,
    max: 2 ** 50,
  }),
};

/** Returns the query parameters of the routes that restore. */
export function restoreForms(config: Config) {
  const load = {
    ...commonParameters(config),
    run: nameParameter(
      "A random name, which all requests of one attempt share. A standby that is opened by a run with the prefix `promote-drill.` is a drill, and stores nothing in its backup target.",
    ),
  };
  const finish = {
    ...load,
    keep_tokens: switchParameter("Keep the tokens and login rules, even those deleted since."),
    administrator_hash: administratorHash,
    min_revision: minRevision,
  };
  return {
    begin: queryForm({
      ...finish,
      ...sizes,
      dry_run: switchParameter("Only check that the restore could begin."),
      after_promotion: switchParameter("Let a replicator close a cluster that has been promoted."),
    }),
    load: queryForm(load),
    finish: queryForm({ ...finish, dry_run: switchParameter("Only check the users and tokens.") }),
    contents: queryForm({
      ...load,
      groups: switchParameter("List the TTL groups in place of the keys."),
      namespace: nameParameter("List the keys of this namespace."),
    }),
    standby: queryForm({
      ...load,
      ...sizes,
      previous_run: nameParameter("The present run, which `run` replaces."),
      target: textParameter({
        description:
          "The target that the standby follows. Without it, the request takes the standby over.",
        allowed: "1 to 900 characters without control characters",
        otherwise: null,
        read: (text) => (/^\P{Cc}{1,900}$/u.test(text) ? text : undefined),
      }),
      chain: nameParameter("The folder of the chain in that target."),
      applied: segmentParameter("The last segment that the cluster has completely, or 0."),
      applying: segmentParameter("The last segment of which it may have a part."),
      stamp: nameParameter("The stamp in the lineage of the segment `applying`."),
      has_diverged: switchParameter(
        "Without `target`: the source may lack changes of the standby.",
      ),
      revision: numberParameter({
        description: "The revision of the source in the state `applied`, or 0 if it is unknown.",
        otherwise: 0,
        min: 0,
        max: Number.MAX_SAFE_INTEGER,
      }),
    }),
    abandon: queryForm(commonParameters(config)),
    namespace: queryForm({
      ...load,
      ...namespaceLoad,
    }),
    prefix: queryForm({
      ...commonParameters(config),
      backup_id: nameParameter("The backup from which the records come, for the events."),
      prefix: keyParameter("All keys in the body begin with these bytes.", config.keyBytesMax),
      on_conflict: wordParameter("For keys that exist and differ.", ["skip", "overwrite"], "skip"),
      dry_run: switchParameter("Change nothing, and count as if `on_conflict` were `skip`."),
    }),
  };
}

const tags = ["cluster"];
const names = (what: string) =>
  Type.Array(Type.String(), `${what} that exist already, and stay as they are.`);
const refused = { ...commonProblems, 409: problem("`cluster_refuses`: `detail` says why.") };
const counts = json(
  "The fate of the keys.",
  Type.Object({
    written_keys: Type.Integer(),
    unchanged_keys: Type.Integer("They exist with the same content."),
    conflicting_keys: Type.Integer("They exist with other content, and stay."),
    ungrouped_keys: Type.Integer(
      "They cannot join their TTL group, and get its time to live as their own.",
    ),
    upload_id: Type.Optional(
      Type.String("With `Flotilla-Upload`: the id to use in the chunks and the key of the value."),
    ),
  }),
);
const uploadHeader = {
  "Flotilla-Upload":
    "`new`, with a record `upload`: the node chooses the id. Then a late copy of the request cannot open an expired upload again.",
};
const outline =
  "The body has the records `begin`, `access`, `role`, `user`, `namespace` and `end` of the backup; see storage/backup/format.md.";
const records =
  "The TTL group of each key must precede the key in the same body. A large value takes one request for its `upload`, which counts as a written key if the chunks are needed, then any number for its chunks, then one for its key. The request can be repeated.";

/** Describes the route that loads a namespace. */
export function namespaceDocs(forms: ReturnType<typeof restoreForms>): RouteDocs {
  return {
    tags,
    id: "loadNamespace",
    summary: "Fill a new or empty namespace with leases and keys that keep their revisions",
    description:
      "`flotilla restore` and `flotilla import` make these requests. Each body begins with the record `namespace`; see storage/backup/format.md. `check` changes nothing. `begin` creates the namespace, with the settings of the record unless its quota is 0, and closes it to clients. An existing namespace keeps its settings, except in the restore of a whole cluster. With `attempt`, `begin` deletes the records of an unfinished load, whose requests are then refused. Repeat it until its answer has `shard`. `load` stores the leases and keys that follow. If the quota in the record is 0, they must fit into that of the namespace. `end` checks the number of keys, and opens the namespace at the revision of the record, or above those of its keys. Unless the quota is 0, it also passes the cluster's last restore and recovery. The restore of a whole cluster gives its `run`, and makes no `end`. Each request can be repeated.",
    query: forms.namespace,
    example: { step: "check" },
    body: "",
    responses: {
      ...refused,
      200: json(
        "The step is done.",
        Type.Object({
          shard: Type.Optional(Type.Integer("The shard of the namespace.")),
          attempt: Type.Optional(Type.Integer("The number of the load.")),
        }),
      ),
    },
  };
}

const standby = Type.Object({
  target: Type.String(),
  chain: Type.String(),
  applied: Type.Integer("The last segment that the standby has completely."),
  applying: Type.Integer(),
  revision: Type.Counter("That of the source in the state `applied`, or 0."),
  stamp: Type.Optional(Type.String("That of the segment `applying`.")),
  has_diverged: Type.Optional(Type.Boolean("Present until a request names a place again.")),
  point_at: Type.String(),
  lag_ms: Type.Integer(),
  follower_silent_ms: Type.Integer(),
  run: Type.String(),
  needs_records: Type.Boolean("False if only the finish is left."),
  has_users: Type.Boolean("Whether the cluster keeps the users of its state."),
});

const segment = { chain: Type.String(), segment: Type.Integer(), stamp: Type.String() };
const switchover = Type.Object({
  phase: Type.String(`One of ${closurePhases.join(", ")}.`),
  number: Type.Integer("Grows with each closing."),
  standby_id: Type.String(),
  final: Type.Optional(
    Type.Object(
      { ...segment, revision: Type.Counter("That of this segment.") },
      "The segment with the last change.",
    ),
  ),
});

/** Returns the parameters of a step of a switchover. */
export function switchoverForm(config: Config) {
  return queryForm({
    ...commonParameters(config),
    action: wordParameter("The step of the switchover.", closureActions, "undo"),
    standby_id: nameParameter("The id of the cluster that takes over."),
    number: numberParameter({
      description: "For `complete`, `undo` and `open`, the number in the last answer.",
      otherwise: 0,
      min: 0,
      max: Number.MAX_SAFE_INTEGER,
    }),
  });
}

/** Describes the routes of the source of a switchover. */
export function switchoverDocs(form: ReturnType<typeof switchoverForm>) {
  const answer = json(
    "`switchover` is left out if the cluster has never been closed for writes.",
    Type.Object({ switchover: Type.Optional(switchover) }),
  );
  return {
    state: {
      tags,
      id: "getSwitchover",
      summary: "Read the phase of the latest switchover away from this cluster",
      responses: { ...commonProblems, 200: answer },
    },
    step: {
      tags,
      id: "stepSwitchover",
      summary: "Close the cluster for writes, or open it again",
      description:
        "`flotilla switchover` makes these requests. After `close`, writes fail with `writes_closed`, and continuous backup names the final segment. `complete` records that the standby is promoted. `undo` makes running switchovers stop before their promotion. Send `open` only after it, and after taking the standby from them. `force_open` opens the cluster in any phase, even if the standby takes writes. `overrule` does so only after a promotion, and ends the finding `standby_promoted`. Each request can be repeated.",
      query: form,
      required: ["action"],
      example: { action: "undo", standby_id: "5bac58ad5c76" },
      body: "",
      responses: { ...refused, 200: answer },
    },
  } satisfies Record<string, RouteDocs>;
}

/** Describes the routes of a standby. */
export function standbyDocs(forms: ReturnType<typeof restoreForms>) {
  const common = { tags, required: ["run"], example: { run: "7f3a9c" }, body: "" };
  return {
    state: {
      tags,
      id: "getStandby",
      summary: "Read the progress of a standby, with all steps that were made before",
      responses: {
        ...commonProblems,
        200: json(
          "`standby` is left out if the cluster is none. `promoted` says that it was one. Such a cluster also adds `promotion` to the errors 401 and 403 of this route, and `is_closed` if it has been closed for writes since.",
          Type.Object({
            standby: Type.Optional(standby),
            promoted: Type.Optional(Type.Boolean()),
            promoted_with: Type.Optional(
              Type.Object(segment, "The segment with which it has opened."),
            ),
            switchover: Type.Optional(switchover),
          }),
        ),
      },
    },
    step: {
      ...common,
      id: "followRestore",
      summary: "Make a step of a standby, or take it over",
      description:
        "`flotilla restore --follow` and `flotilla promote` make these requests. Each step has a new `run`, and is refused unless `previous_run` is the present one. The shards then refuse the requests of all earlier runs. If both are equal, the request only reports that its sender is alive. With `target`, the restore becomes or stays a standby, the body is the outline of a state, and the namespaces that it lacks are deleted. The sizes are checked first. Without `previous_run`, a request with `target` reports the progress of `run`, and one without it takes the standby over. Only a standby takes records of the type `drop`.",
      query: forms.standby,
      responses: { ...refused, 200: json("The progress after the request.", standby) },
    },
    contents: {
      ...common,
      id: "listStandby",
      summary: "List the keys or TTL groups of a standby, to compare them with a backup",
      description: "The body is empty, or the `next_cursor` of the page before.",
      query: forms.contents,
      responses: {
        ...refused,
        200: json(
          "One page. It can be empty although others follow.",
          Type.Object({
            items: Type.Array(Type.Object({ key64: Type.String(), fingerprint: Type.Integer() })),
            next_cursor: Type.Optional(Type.String()),
          }),
        ),
      },
    },
  } satisfies Record<string, RouteDocs>;
}

/** Describes the routes that restore. */
export function restoreDocs(forms: ReturnType<typeof restoreForms>) {
  const common = { tags, required: ["run"], example: { run: "7f3a9c" }, body: "" };
  return {
    begin: {
      ...common,
      id: "beginRestore",
      summary: "Close an empty cluster for a restore, or continue an interrupted restore",
      description: `\`flotilla restore\` makes all requests of a restore. ${outline} Until the restore is finished, requests for keys fail with \`restoring\`. After an interruption, the answer takes some seconds.`,
      query: forms.begin,
      responses: {
        ...refused,
        200: json(
          "The restore has begun.",
          Type.Object({
            needs_records: Type.Boolean("False if only the finish is left."),
            kept_users: names("Users"),
            kept_roles: names("Roles"),
          }),
        ),
      },
    },
    load: {
      ...common,
      id: "restoreRecords",
      summary: "Store TTL groups, keys and kept answers of the restore that has begun",
      description: records,
      query: forms.load,
      headers: uploadHeader,
      responses: { ...refused, 200: counts },
    },
    finish: {
      ...common,
      id: "finishRestore",
      summary: "Add the users and roles of the backup, and open the cluster to clients",
      description: `Fails unless all keys have arrived. ${outline} For a standby that keeps its users, it may be empty.`,
      query: forms.finish,
      responses: {
        ...refused,
        200: json("The cluster serves clients.", Type.Object({ complete: Type.Boolean() })),
      },
    },
    abandon: {
      tags,
      id: "abandonRestore",
      summary: "Delete the keys of an interrupted restore, and open the cluster to clients",
      description: "Repeat the request until `complete` is true. The first one takes some seconds.",
      query: forms.abandon,
      responses: {
        ...refused,
        200: json("Keys were deleted.", Type.Object({ complete: Type.Boolean() })),
      },
    },
    prefix: {
      ...common,
      id: "restorePrefix",
      summary: "Bring keys from a backup back while clients work",
      description: `The body has records of TTL groups and keys. ${records}`,
      query: forms.prefix,
      headers: uploadHeader,
      required: ["backup_id", "prefix"],
      example: { backup_id: "b1", prefix: "users/" },
      responses: { ...commonProblems, 200: counts },
    },
  } satisfies Record<string, RouteDocs>;
}
