import { Buffer } from "node:buffer";
import { ServiceError } from "../../api/errors.ts";
import { keyOfPath } from "../forms/keys.ts";

/** The path of states without a name. */
export const bareRoute = "/v1/terraform/";

/** The two keys of a state. Its name is their tag, so they are always on one shard. */
export interface StateKeys {
  readonly state: Uint8Array;
  readonly lock: Uint8Array;
}

/** Returns the keys of the state that a path names. Throws if the name cannot be a tag. */
export function stateKeysOf(path: string): StateKeys {
  const name = Buffer.from(keyOfPath(path, bareRoute, "Give the state another name.")).toString();
  if (name === "" || /[{}]/.test(name)) {
    throw new ServiceError("bad_key", "the name of a state must not be empty or contain { or }");
  }
  return {
    state: Buffer.from(`terraform/{${name}}/state`),
    lock: Buffer.from(`terraform/{${name}}/lock`),
  };
}
