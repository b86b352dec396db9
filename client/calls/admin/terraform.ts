import { terraformVersionSchema } from "../../../cluster/documents/resources.ts";
import { resultOf } from "../../../cluster/documents/schema.ts";
import { NotDoneError } from "../../base/errors.ts";
import { milliseconds } from "../../base/time.ts";
import type { ApiRequest, Caller, CallOptions, WriteOptions } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import { checkName, checkOptions } from "../shared/checks.ts";

/** One version of a Terraform state. */
export interface TerraformVersion {
  /** Counts the versions of this state, from 1. */
  readonly version: string;
  /** Whether the state has the bytes of this version now. */
  readonly isCurrent: boolean;
  /** Null for a state that was stored without a version, as by a plain put. */
  readonly createdAt: Date | null;
  /** Terraform's own count of changes, if it is known. */
  readonly serial: number | null;
  readonly sizeBytes: number;
  /** In hexadecimal. */
  readonly sha256: string;
  /** The key that has the bytes, for `get` or `download`. */
  readonly key: string;
}

/** Options of `terraform.restore`. */
export interface TerraformRestoreOptions extends WriteOptions {
  /** The ID of the state's lock. Without it, the call fails with `locked` while a run holds it. */
  readonly lockId?: string | undefined;
}

/** Lists and brings back the versions of Terraform states, with the permissions of their keys. */
export class TerraformStates {
  readonly #caller: Caller;

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Returns the versions of a state, the newest first. An unknown state has none. */
  async versions(name: string, options: CallOptions = {}): Promise<TerraformVersion[]> {
    const request = { method: "GET", kind: "read", path: pathOf(name) } as const;
    const document = await this.#send(request, checkOptions("terraform.versions", options));
    return wire.listOf(document["versions"]).map((each) => resultOf(terraformVersionSchema, each));
  }

  /** Stores the bytes of a version as the state, and returns the version that it has then. */
  async restore(
    name: string,
    version: string | number,
    given: TerraformRestoreOptions = {},
  ): Promise<{ readonly version: string }> {
    const options = checkOptions("terraform.restore", given);
    const path = wire.pathWith(pathOf(name), { version, ID: options.lockId });
    // A node copies a large state before it answers, and stops if the client gives up.
    const waitMs =
      options.timeout === undefined ? this.#caller.timeoutMs : milliseconds(options.timeout);
    const answer = this.#send({ method: "POST", kind: "write", path, waitMs }, options);
    const document = await this.#caller.keepOpenFor(answer);
    return { version: wire.text(document["version"]) };
  }

  async #send(request: ApiRequest, options: WriteOptions): Promise<wire.Document> {
    const member = request.method === "GET" ? "versions" : "version";
    return answerWith(await this.#caller.call(request, options), member);
  }
}

function pathOf(name: string): string {
  const segments = checkName("the name of a state", name).split("/");
  if (segments.some((each) => each === "." || each === "..")) {
    // An HTTP library would resolve these, and so name another state.
    const message = "the name of a state must not have . or .. between slashes";
    throw new NotDoneError({ code: "bad_key", message, status: 400 });
  }
  return `/v1/terraform-versions/${segments.map(encodeURIComponent).join("/")}`;
}
