import type { FastifyRequest } from "fastify";
import { namespaceBody, type namespaceSchema } from "../../../../cluster/documents/resources.ts";
import type { Static } from "../../../../cluster/documents/schema.ts";
import type { NamespaceStatus } from "../../../../storage/namespace/requests.ts";
import { ignoreServiceError } from "../../../base/api/errors.ts";
import type { NamespaceShardRecord } from "../../../base/api/namespaces.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import type { Namespaces } from "../../../data/keyspace/namespace-service.ts";
import { queryForm } from "../forms/query.ts";
import { keyedRoute } from "../kit/keyed-route.ts";
import { callOf, commonParameters, type RouteDocs, type Routes } from "../kit/route-kit.ts";
import { namespaceDocs } from "./docs.ts";
import { namespaceKeysRoute } from "./keys-route.ts";
import { ageOfList, listParameters } from "../kit/list-age.ts";

type Named = { readonly Params: { readonly name: string } };
type Put = Named & { readonly Body: Static<typeof namespaceBody> };

const path = "/v1/namespaces";
/** Time without a known leader after which a namespace is not asked, so that a list stays quick. */
const leaderlessMsMax = 2000;

/** Adds the routes that create, show, read and delete namespaces. */
export function namespaceRoutes(namespaces: Namespaces): Routes {
  return (app, kit) => {
    const { service, config, gate } = kit;
    const query = queryForm(commonParameters(config));
    const admin = (docs: RouteDocs) => ({ access: "admin", docs: { ...docs, query } }) as const;
    const begin = (request: FastifyRequest): Call =>
      callOf(request, query.parseUrl(request).timeout);
    const describe = (shards: readonly NamespaceShardRecord[], call: Call) => {
      const silent = service
        .cluster()
        .shards.filter((each) => each.leaderUnknownMs > leaderlessMsMax);
      return Promise.all(
        shards.map(async (shard) => {
          const mayAnswer = shard.namespace.isOpen && !silent.some(({ id }) => id === shard.id);
          return jsonNamespace(shard, mayAnswer ? await statusOf(namespaces, shard, call) : null);
        }),
      );
    };
    const listQuery = queryForm({ ...commonParameters(config), ...listParameters });
    const listDocs = { ...namespaceDocs.list, query: listQuery };
    app.get(path, { config: { access: "admin", docs: listDocs } }, async (request) => {
      const form = listQuery.parseUrl(request);
      const call = callOf(request, form.timeout);
      const age = await ageOfList(kit, form);
      return { namespaces: await describe(await service.namespaces.list(), call), ...age };
    });
    const put = keyedRoute<Put>(kit, { ...namespaceDocs.put, query }, async (request, once) => {
      const call = begin(request);
      const { deadlineMs } = call.context();
      const { quota_bytes: quotaBytes, history_seconds: seconds } = request.body;
      gate.noteChange(request, { ...request.body });
      await gate.confirmAdministrator(request);
      const settings = {
        ...(quotaBytes !== undefined && { quotaBytes }),
        ...(seconds !== undefined && { historyMs: 1000 * seconds }),
      };
      const shard = await service.namespaces.put(request.params.name, settings, deadlineMs, once);
      return { body: jsonNamespace(shard, await statusOf(namespaces, shard, call)) };
    });
    app.put<Put>(`${path}/:name`, {
      schema: { body: namespaceBody },
      preValidation: allowNoBody,
      ...put,
    });
    app.get<Named>(`${path}/:name`, { config: admin(namespaceDocs.show) }, async (request) => {
      const call = begin(request);
      return (await describe([await service.namespaces.get(request.params.name)], call))[0];
    });
    namespaceKeysRoute(namespaces)(app, kit);
    const removal = { ...namespaceDocs.delete, query };
    const remove = keyedRoute<Named>(kit, removal, async (request, once) => {
      const { deadlineMs } = begin(request).context();
      await gate.confirmAdministrator(request);
      const warning: { unarchived?: string } = {};
      const deleted = await service.namespaces.delete(request.params.name, deadlineMs, {
        once,
        onUnarchived: (reason) => (warning.unarchived = reason),
      });
      return { body: { deleted, ...warning } };
    });
    app.delete<Named>(`${path}/:name`, remove);
  };
}

function allowNoBody(request: FastifyRequest, _reply: unknown, done: () => void): void {
  request.body = request.body === undefined ? {} : request.body;
  done();
}

async function statusOf(
  namespaces: Namespaces,
  { namespace }: NamespaceShardRecord,
  call: Call,
): Promise<NamespaceStatus | null> {
  try {
    return await (await namespaces.open(namespace.name, call)).status(true, call);
  } catch (error) {
    return ignoreServiceError(error);
  }
}

function jsonNamespace(
  { id, namespace }: NamespaceShardRecord,
  status: NamespaceStatus | null,
): Static<typeof namespaceSchema> {
  const silence = namespace.isOpen ? "unavailable" : "opening";
  const work = status?.isLoading === true ? "loading" : "open";
  return {
    name: namespace.name,
    shard: id,
    state: status === null ? silence : work,
    quota_bytes: namespace.quotaBytes,
    history_seconds: Math.ceil(namespace.historyMs / 1000),
    revision: status && String(status.revision),
    key_count: status?.keys ?? null,
    lease_count: status?.leases ?? null,
    used_bytes: status?.usedBytes ?? null,
  };
}
