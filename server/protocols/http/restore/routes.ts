import type { FastifyInstance, FastifyRequest } from "fastify";
import { accessLimits } from "../../../../storage/access/access.ts";
import { promotionDigest } from "../../../../storage/backup/archive/chains.ts";
import { type BackupRecord, decodeBlock } from "../../../../storage/backup/records/records.ts";
import { CodecError } from "../../../../storage/codec/wire-codec.ts";
import { isPromoted } from "../../../../storage/commands/restore-commands.ts";
import { jsonStandby } from "../../../base/api/cluster-json.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { sizeRefusal } from "../../../base/api/limits.ts";
import {
  checkLargest,
  type ContentsCursor,
  type ContentsPage,
  type RestoreCounts,
  type RestoreRequest,
  type StandbyState,
} from "../../../base/api/restores.ts";
import { anyValueBytesMax } from "../../../data/keyspace/limits.ts";
import { readBody } from "../forms/body-reader.ts";
import { splitTarget } from "../forms/percent.ts";
import { refuseUnreadBody } from "../forms/unread-input.ts";
import { parameterOf } from "../forms/query.ts";
import { keyedRoute } from "../kit/keyed-route.ts";
import { clusterHeader } from "../kit/cluster-header.ts";
import { callOf, type RouteDocs, type RouteKit, type Routes } from "../kit/route-kit.ts";
import {
  namespaceDocs,
  restoreDocs,
  restoreForms,
  standbyDocs,
  switchoverDocs,
  switchoverForm,
} from "./docs.ts";
import { withNewUpload } from "./uploads.ts";
import { type Closure, isClosedForWrites } from "../../../../storage/commands/closure.ts";

/** Room in a body besides the largest value. The records of all users and roles fit into it. */
const recordsBytesMax = accessLimits.bytes + 1024 * 1024;

function admin(own: RouteDocs) {
  const docs = { ...own, headers: { ...own.headers, ...clusterHeader } };
  return { config: { access: "admin", docs } } as const;
}

/** A request with a `run` is refused once that run has ended, so it needs no key. */
function lacksRun({ raw }: FastifyRequest): boolean {
  return parameterOf(splitTarget(raw.url ?? "").query, "run") === null;
}

/** Returns a function that adds a route whose answer is kept for an `Idempotency-Key`. */
function keyedPosts(app: FastifyInstance, kit: RouteKit, needsKey?: typeof lacksRun) {
  return (url: string, docs: RouteDocs, handler: (request: FastifyRequest) => Promise<object>) => {
    const work = async (request: FastifyRequest) => ({ body: await handler(request) });
    app.post(url, keyedRoute(kit, docs, work, needsKey));
  };
}

/** Adds the routes of a restore. Their bodies are records; see storage/backup/format.md. */
export const restoreRoutes: Routes = (app, kit) => {
  const { restores } = kit.service;
  const forms = restoreForms(kit.config);
  const docs = restoreDocs(forms);
  const bytesMax = kit.config.valueBytesMax + recordsBytesMax;
  const refusal = () =>
    sizeRefusal("body_too_large", "the body is too large", "restoreBody", bytesMax);
  app.removeAllContentTypeParsers();
  app.addContentTypeParser(/^/, (request, _payload, done) =>
    readBody(request, { bytesMax, refusal }, done),
  );
  const contextOf = async (request: FastifyRequest, timeout: number | null) => {
    await kit.gate.confirmAdministrator(request);
    return callOf(request, timeout).context();
  };

  const postOnce = keyedPosts(app, kit);
  postOnce("/v1/restores", docs.begin, async (request) => {
    const query = forms.begin.parseUrl(request);
    const restore = {
      ...restoreOf(request, query),
      size: checkedSize(query, kit),
      isAfterPromotion: query.after_promotion,
    };
    const begun = await restores.begin(restore, await contextOf(request, query.timeout));
    const { needsRecords, keptUsers, keptRoles } = begun;
    return { needs_records: needsRecords, kept_users: keptUsers, kept_roles: keptRoles };
  });
  app.post("/v1/restores/records", admin(docs.load), async (request) => {
    const { run, timeout } = forms.load.parseUrl(request);
    const context = callOf(request, timeout).context();
    const { records, answer } = withNewUpload(recordsOf(request), request.headers);
    return { ...jsonCounts(await restores.load(given(run, "run"), records, context)), ...answer };
  });
  app.post("/v1/restores/finish", admin(docs.finish), async (request) => {
    const query = forms.finish.parseUrl(request);
    await restores.finish(restoreOf(request, query), await contextOf(request, query.timeout));
    return { complete: true };
  });
  standbyRoutes(app, kit);
  switchoverRoutes(app, kit);
  postOnce("/v1/restores/abandon", docs.abandon, async (request) => {
    const { timeout } = forms.abandon.parseUrl(request);
    return { complete: await restores.abandon(await contextOf(request, timeout)) };
  });
  postOnce("/v1/restores/prefix", docs.prefix, async (request) => {
    const query = forms.prefix.parseUrl(request);
    const { records, answer } = withNewUpload(recordsOf(request), request.headers);
    const restore = {
      backupId: given(query.backup_id, "backup_id"),
      prefix: given(query.prefix, "prefix"),
      records,
      overwrites: query.on_conflict === "overwrite",
      isDryRun: query.dry_run,
    };
    const counts = await restores.loadPrefix(restore, await contextOf(request, query.timeout));
    return { ...jsonCounts(counts), ...answer };
  });
  const postImport = keyedPosts(app, kit, lacksRun);
  postImport("/v1/restores/namespace", namespaceDocs(forms), async (request) => {
    const { timeout, step, run, shard, attempt } = forms.namespace.parseUrl(request);
    const load = { step, run, shard, attempt, records: recordsOf(request) };
    const found = await restores.loadNamespace(load, await contextOf(request, timeout));
    const map = step === "check" && run === null ? kit.service.map : null;
    return { ...(found !== null && { shard: found }), ...(map !== null && { attempt: map.epoch }) };
  });
};

const standbyRoutes: Routes = (app, kit) => {
  const { restores } = kit.service;
  const forms = restoreForms(kit.config);
  const docs = standbyDocs(forms);
  // A promotion can invalidate the token of a command that waits for it, so the refusal says so.
  const errorHandler = (error: unknown): never => {
    const place = isPromoted(restores.mark) ? restores.mark?.standby : undefined;
    if (place && error instanceof ServiceError && [401, 403].includes(error.status)) {
      const promotion = promotionDigest(kit.service.map?.clusterId ?? "", place);
      const closed = isClosedForWrites(restores.closure) && { is_closed: true };
      const extra = { ...error.options.extra, promotion, ...closed };
      throw new ServiceError(error.code, error.message, { ...error.options, extra });
    }
    throw error;
  };
  app.get("/v1/restores/standby", { ...admin(docs.state), errorHandler }, async () => {
    const state = await restores.standby();
    if (state !== null) {
      return { standby: jsonState(state) };
    }
    const place = isPromoted(restores.mark) ? restores.mark?.standby : undefined;
    const end = place && { chain: place.chain, segment: place.applied, stamp: place.stamp ?? "" };
    return { ...(end && { promoted: true, promoted_with: end }), ...jsonClosure(restores.closure) };
  });
  app.post("/v1/restores/standby", admin(docs.step), async (request) => {
    const query = forms.standby.parseUrl(request);
    const { target, chain, applied, applying, revision, stamp } = query;
    const numbers = {
      applied,
      applying,
      ...(revision > 0 && { revision }),
      ...(stamp !== null && { stamp }),
    };
    const step = {
      run: given(query.run, "run"),
      previousRun: given(query.previous_run, "previous_run"),
      place: target === null ? null : { target, chain: given(chain, "chain"), ...numbers },
      hasDiverged: query.has_diverged,
      outline: recordsOf(request),
      size: checkedSize(query, kit),
    };
    await kit.gate.confirmAdministrator(request);
    return jsonState(await restores.follow(step, callOf(request, query.timeout).context()));
  });
  app.post("/v1/restores/contents", admin(docs.contents), async (request) => {
    const { run, groups, namespace, timeout } = forms.contents.parseUrl(request);
    const cursor = cursorOf(request.body instanceof Buffer ? request.body.toString() : "");
    const asked = { run: given(run, "run"), ofGroups: groups, namespace, cursor };
    return jsonContents(await restores.contents(asked, callOf(request, timeout).context()));
  });
};

const switchoverRoutes: Routes = (app, kit) => {
  const { restores } = kit.service;
  const form = switchoverForm(kit.config);
  const docs = switchoverDocs(form);
  app.get("/v1/restores/switchover", admin(docs.state), async () =>
    jsonClosure(await restores.readClosure()),
  );
  keyedPosts(app, kit)("/v1/restores/switchover", docs.step, async (request) => {
    const { action, number, standby_id: id, timeout } = form.parseUrl(request);
    refuseUnreadBody(request);
    const step = {
      action,
      number,
      standbyId: ["force_open", "overrule"].includes(action) ? "" : given(id, "standby_id"),
    };
    await kit.gate.confirmAdministrator(request);
    return jsonClosure(await restores.changeClosure(step, callOf(request, timeout).context()));
  });
};

/** Returns the record of a switchover as the answers have it. */
export function jsonClosure(closure: Closure | null) {
  if (closure === null) {
    return {};
  }
  const { phase, number, standbyId, final: it } = closure;
  const final = it && {
    chain: it.chain,
    segment: it.number,
    stamp: it.stamp,
    revision: String(it.revision),
  };
  return { switchover: { phase, number, standby_id: standbyId, ...(final && { final }) } };
}

/** Returns a standby as the answers have it. */
export function jsonState({ run, needsRecords, hasUsers, ...place }: StandbyState) {
  const state = { run, needs_records: needsRecords, has_users: hasUsers };
  const { revision = 0, stamp } = place;
  return { ...jsonStandby(place), revision: String(revision), ...(stamp && { stamp }), ...state };
}

/** Returns a page of the contents of a standby as the answer has it. */
export function jsonContents({ items, next }: ContentsPage) {
  const base64url = (bytes: Uint8Array): string => Buffer.from(bytes).toString("base64url");
  return {
    items: items.map(({ name, digest }) => ({ key64: base64url(name), fingerprint: digest })),
    ...(next && { next_cursor: `${next.shard}.${base64url(next.start)}` }),
  };
}

/** Decodes the `next_cursor` of such a page, or the empty text for the first page. */
export function cursorOf(text: string): ContentsCursor {
  const [all, shard = "0", start = ""] = /^(?:(\d{1,9})\.([\w-]{0,99999}))?$/.exec(text) ?? [];
  if (all === undefined) {
    throw new ServiceError("bad_request", "the body is not the cursor of a page");
  }
  return { shard: Number(shard), start: Buffer.from(start, "base64url") };
}

/** Throws if a key or a value is above this node's limits. Returns the disk space to check for. */
function checkedSize(
  query: Omit<
    ReturnType<ReturnType<typeof restoreForms>["begin"]["parse"]>,
    "keep_tokens" | "administrator_hash" | "dry_run" | "after_promotion" | "min_revision"
  >,
  { config, keyspace }: Parameters<Routes>[1],
) {
  checkLargest(query.largest_key_bytes, config.keyBytesMax, "key");
  checkLargest(query.largest_value_bytes, config.valueBytesMax, "value");
  checkLargest(query.large_value_bytes, anyValueBytesMax(keyspace.limits), "large value");
  return {
    diskBytes: query.disk_bytes,
    deadlines: query.ttl_count,
    deadlineKeyBytes: query.ttl_key_bytes,
  };
}

function restoreOf(
  request: FastifyRequest,
  query: ReturnType<ReturnType<typeof restoreForms>["finish"]["parse"]>,
): RestoreRequest {
  return {
    run: given(query.run, "run"),
    outline: recordsOf(request),
    keepsTokens: query.keep_tokens,
    administratorHash: query.administrator_hash,
    isDryRun: query.dry_run,
    minRevision: query.min_revision,
  };
}

function recordsOf({ body }: FastifyRequest): readonly BackupRecord[] {
  try {
    return body instanceof Buffer ? decodeBlock(body) : [];
  } catch (cause) {
    if (cause instanceof CodecError) {
      const detail = `the body does not consist of records of a backup: ${cause.message}`;
      throw new ServiceError("bad_request", detail, { cause });
    }
    throw cause;
  }
}

function given<T>(value: T | null, parameter: string): T {
  if (value === null) {
    const detail = `the parameter ${parameter} is missing`;
    throw new ServiceError("bad_request", detail, { extra: { parameter } });
  }
  return value;
}

function jsonCounts({ written, unchanged, conflicts, ungrouped }: RestoreCounts) {
  return {
    written_keys: written,
    unchanged_keys: unchanged,
    conflicting_keys: conflicts,
    ungrouped_keys: ungrouped,
  };
}
