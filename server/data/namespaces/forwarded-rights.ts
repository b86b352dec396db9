import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { Permission } from "../../../storage/access/access.ts";
import { decodeWith } from "../../../storage/codec/wire-codec.ts";
import { noValue } from "../../../storage/namespace/history.ts";
import { envelopeField, questionField } from "../../../storage/namespace/message-codec.ts";
import type { NamespaceQuery } from "../../../storage/namespace/messages.ts";
import type { NamespaceMachine } from "../../../storage/namespace/namespace-machine.ts";
import type { Principal } from "../../base/api/principal.ts";
import type { NamespaceRightsCheck } from "../../routing/client-rights.ts";
import type { NodeReplicas } from "../../routing/node-core.ts";
import { NamespaceRights, needsOf, type RangeNeed, rangeOfKey } from "./rights.ts";

/** Returns the check of the commands and queries that other nodes send to a namespace here. */
export function namespaceCheckOf(
  map: () => ClusterMap | null,
  replicas: NodeReplicas,
): NamespaceRightsCheck {
  return (principal, { shard, kind, payload }) => {
    const record = map()?.shards.find(({ id }) => id === shard)?.namespace;
    const machine = replicas.namespace(shard);
    if (record === undefined || machine === null) {
      return null;
    }
    const client = { principal, machine, rights: new NamespaceRights(record.name) };
    if (kind !== "write") {
      return mayAsk(client, decodeWith(questionField.read, payload).query);
    }
    const { command } = decodeWith(envelopeField.read, payload);
    return (
      client.rights.ruleOfCommand(command).check(principal) === null ||
      (command.type === "revoke" && hasOnLease(client, "write", command.id, noValue))
    );
  };
}

/** A client of one replica. */
interface Client {
  readonly principal: Principal;
  readonly rights: NamespaceRights;
  readonly machine: NamespaceMachine;
}

function mayAsk(client: Client, query: NamespaceQuery): boolean {
  switch (query.type) {
    case "status":
    case "gate":
      return true;
    case "verdict":
      return has(client, needsOf(query.request));
    case "page":
    case "growth":
    case "events":
      return has(client, [["read", query]]);
    case "loaded":
      return has(client, [["admin", { start: query.start, end: null }]]);
    case "renew":
      return hasOnAnyKey(client, "write");
    case "leases":
      return hasOnAnyKey(client, "read");
    case "lease":
      // The node of a client that revokes a lease reads its keys first.
      return (
        hasOnLease(client, "read", query.id, query.keysFrom) ||
        hasOnLease(client, "write", query.id, query.keysFrom)
      );
  }
}

/** Returns whether a client may use leases, and has a permission for these keys of one lease. */
function hasOnLease(
  client: Client,
  permission: Permission,
  id: bigint,
  from: Uint8Array | null,
): boolean {
  let isAllowed = hasOnAnyKey(client, permission);
  for (let keysFrom = from; isAllowed && keysFrom !== null;) {
    const page = client.machine.query({ type: "lease", id, keysFrom });
    const { keys, next } = page.type === "lease" ? page : { keys: [], next: null };
    const needs = keys.map((key): RangeNeed => [permission, rangeOfKey(key)]);
    isAllowed = has(client, needs);
    keysFrom = next;
  }
  return isAllowed;
}

function has({ principal, rights }: Client, needs: readonly RangeNeed[]): boolean {
  return rights.rule("forward", () => needs).check(principal) === null;
}

function hasOnAnyKey({ principal, rights }: Client, permission: Permission): boolean {
  return rights.ruleForAnyKey("forward", permission).check(principal) === null;
}
