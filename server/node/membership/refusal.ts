/** Thrown when this node must not take part in its cluster. The process exits with the message. */
export class MembershipRefusal extends Error {
  override readonly name = "Refusal";
  /**
   * `removed`: the cluster has removed this node. `wrong_directory`: the node can run again once
   * its own files are moved aside.
   */
  readonly code: "removed" | "wrong_directory" | "other";

  constructor(message: string, code: MembershipRefusal["code"] = "other") {
    super(message);
    this.code = code;
  }
}

/** Tells the operator of a removed node how it becomes a member again. */
export const rejoinText =
  "To join again, move the data directory aside (with compose, remove the container and its volume) and start the node with --join instead of --initial-cluster";

/** Returns whether an error says that the cluster has removed this node. */
export function isRemoval(error: unknown): boolean {
  return error instanceof MembershipRefusal && error.code === "removed";
}
