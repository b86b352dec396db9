import type { ForwardRequest } from "../../cluster/multiraft/interfaces/transport.ts";
import { isNamespace } from "../../cluster/sharding/namespaces.ts";
import { metaShard } from "../../cluster/types.ts";
import { CodecError } from "../../storage/codec/wire-codec.ts";
import type { AccessAuthor } from "../../storage/access/access.ts";
import { decodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import type { Command } from "../../storage/commands/commands.ts";
import { type AccessControl, proofOf } from "../base/access/access-control.ts";
import { authorize, authorizeQueue, type Denial } from "../base/access/authorize.ts";
import { ServiceError } from "../base/api/errors.ts";
import type { Principal } from "../base/api/principal.ts";
import { decodeForwardedQuery } from "./forwarded-query.ts";

/**
 * Returns whether a user has the right to a forwarded request to a namespace, or null if this node
 * lacks the namespace. Throws CodecError if it cannot decode the request.
 */
export type NamespaceRightsCheck = (
  principal: Principal,
  request: ForwardRequest,
) => boolean | null;

/**
 * Checks the rights of a client again where its request is executed. The rights may have changed
 * since the node that received the request has checked them.
 */
export class ClientRights {
  readonly #access: AccessControl;
  readonly #inNamespace: NamespaceRightsCheck;

  constructor(access: AccessControl, inNamespace: NamespaceRightsCheck = () => null) {
    this.#access = access;
    this.#inNamespace = inNamespace;
  }

  /**
   * Returns the description of a client for another node: the epoch of the users and roles with
   * which this node has checked the client, its kind, the number of its token and the name of its
   * user. Returns an empty string for requests of the node itself.
   */
  describe(principal: Principal): string {
    const author = this.#access.authorOf(principal);
    if (author.kind === "node") {
      return "";
    }
    const user = author.kind === "user" ? ` ${proofOf(principal)} ${author.name}` : "";
    return `${principal.epoch} ${author.kind}${user}`;
  }

  /** Returns whether a client still has the right to a command that this node will propose. */
  allows(principal: Principal, command: Command): boolean {
    const present = this.#access.renewed(principal);
    return present === principal || (present !== null && authorize(present, command) === null);
  }

  /**
   * Returns whether the client of a forwarded request still has the right to it, or null if this
   * node lacks the request's namespace.
   */
  holds(request: ForwardRequest): boolean | null {
    if (request.client === "") {
      return true;
    }
    const { author, tokenId, epoch } = parse(request.client);
    if (epoch >= this.#access.state.epoch) {
      // The other node has checked the request with the same users and roles, or with newer ones.
      return true;
    }
    const principal = this.#access.forwarded(author, tokenId);
    if (principal === null || author.kind !== "user") {
      return principal !== null;
    }
    try {
      return isNamespace(request.shard)
        ? this.#inNamespace(principal, request)
        : denialOf(principal, request) === null;
    } catch (error) {
      if (error instanceof CodecError) {
        // This node cannot decode the request, which comes from a newer release. The request server
        // will refuse it for this reason, whatever rights the client has.
        return true;
      }
      throw error;
    }
  }
}

/** Returns the error for a client that had the right to a request when the request began. */
export function rightLost(): ServiceError {
  return new ServiceError("forbidden", "this client has lost the right to this request");
}

/** The client of a forwarded request, see `describe`. */
interface Client {
  readonly epoch: number;
  readonly author: AccessAuthor;
  /** The result of `proofOf`. Has no meaning for other clients. */
  readonly tokenId: number;
}

function parse(client: string): Client {
  const [epoch, kind, tokenId, name = ""] = client.split(" ");
  const author: AccessAuthor =
    kind === "open" || kind === "bootstrap" ? { kind } : { kind: "user", name };
  return { author, epoch: Number(epoch), tokenId: Number(tokenId) };
}

function denialOf(principal: Principal, { kind, shard, payload }: ForwardRequest): Denial | null {
  if (shard === metaShard) {
    // The meta shard checks the author of a change when it applies the change.
    return null;
  }
  switch (kind) {
    case "write":
      return authorize(principal, decodeCommandEnvelope(payload).command);
    case "read":
      return authorize(principal, decodeForwardedQuery(payload, shard).query);
    case "choose":
      return authorizeQueue(principal, payload);
    default:
      return null;
  }
}
