import { randomBytes } from "node:crypto";
import type { Socket } from "node:net";
import { type ClusterSecret, nonceBytes, proofBytes, type ProofInput } from "./cluster-secret.ts";
import { message, peek, receive, send, take } from "./socket-messages.ts";

/**
 * First bytes that each end sends if it wants a proof. HTTP/2 begins with different bytes, and with
 * at least as many. So each end can recognize from these bytes whether the other end starts a proof
 * or HTTP/2.
 */
export const greeting = Buffer.from("flotilla");

/** Rules for proving the cluster secret. */
export interface SecretPolicy {
  readonly secret: ClusterSecret;
  /** Whether a node without a proof is refused. False while operators introduce the secret. */
  readonly isRequired: boolean;
}

/**
 * Node ids of the dialler and of the node that it wants to reach. `to` is empty if the dialler does
 * not know that node's id yet.
 */
export interface ProofRoute {
  readonly from: string;
  readonly to: string;
}

/** Thrown when a node does not prove who it is. The message tells operators why. */
export class ProofError extends Error {
  override readonly name = "ProofError";
  readonly reason: "certificate" | "secret";

  constructor(message: string, reason: "certificate" | "secret" = "secret") {
    super(message);
    this.reason = reason;
  }
}

/** Time that an acceptor waits for the dialler to start a proof, if the proof is not required. */
const optionalProofMs = 50;

/**
 * First byte of the acceptor's verdict. `accepted` is followed by the acceptor's proofs, `refused`
 * by the reason as a sentence.
 */
const verdicts = { refused: 0, accepted: 1 };

/**
 * Proves on a new connection that this node knows the secret, and checks the proof of the acceptor.
 * If the proof is not required, an acceptor that does not ask for it is accepted, too. When this
 * resolves, HTTP/2 can begin on the socket. Rejects with a ProofError, or with another error if the
 * socket closes.
 */
export async function proveAsDialler(
  socket: Socket,
  route: ProofRoute,
  { secret, isRequired }: SecretPolicy,
): Promise<void> {
  const diallerNonce = randomBytes(nonceBytes);
  const introduce = () => {
    const ids = Buffer.from(`${route.from}\n${route.to}`);
    socket.write(Buffer.concat([greeting, message(diallerNonce, ids)]));
  };
  if (isRequired) {
    // Do not wait for the acceptor to ask. If the proof is optional for the acceptor, it waits for
    // the dialler to begin.
    introduce();
  }
  const start = await take(socket, greeting.length);
  if (!start.equals(greeting)) {
    if (isRequired) {
      throw new ProofError(
        "the peer does not ask for the cluster secret; start the peer with --cluster-secret-file",
      );
    }
    socket.unshift(start);
    return;
  }
  if (!isRequired) {
    introduce();
  }
  const acceptorNonce = nonceOf(await receive(socket));
  const proven = { diallerNonce, acceptorNonce, ...route };
  await send(socket, message(...secret.prove({ ...proven, role: "dialler" })));
  const verdict = await receive(socket);
  const rest = verdict.subarray(1);
  if (verdict[0] !== verdicts.accepted) {
    throw new ProofError(`the peer refuses the connection: ${rest.toString("latin1")}`);
  }
  if (!verifies(secret, { ...proven, role: "acceptor" }, rest)) {
    throw new ProofError("the peer does not know the cluster secret of this node");
  }
}

/**
 * Checks the dialler's proof on an accepted connection, and then proves that this node knows the
 * secret, too. Before the dialler's proof, the acceptor sends only a random number. Resolves and
 * rejects like `proveAsDialler`.
 */
export async function proveAsAcceptor(
  socket: Socket,
  ownId: string,
  { secret, isRequired }: SecretPolicy,
): Promise<void> {
  const acceptorNonce = randomBytes(nonceBytes);
  const ask = () => {
    socket.write(Buffer.concat([greeting, message(acceptorNonce)]));
  };
  if (isRequired) {
    ask();
  } else if (!(await peek(socket, greeting.length, optionalProofMs))?.equals(greeting)) {
    return;
  }
  if (!(await take(socket, greeting.length)).equals(greeting)) {
    throw new ProofError("the peer does not prove that it knows the cluster secret");
  }
  if (!isRequired) {
    ask();
  }
  const introduction = await receive(socket);
  const diallerNonce = nonceOf(introduction.subarray(0, nonceBytes));
  const [from = "", to = ""] = introduction.toString("latin1", nonceBytes).split("\n");
  const proven = { diallerNonce, acceptorNonce, from, to };
  const isKnown = verifies(secret, { ...proven, role: "dialler" }, await receive(socket));
  const refusal = isKnown ? misdirection(proven, ownId) : "the cluster secrets differ";
  if (refusal !== null) {
    socket.write(message(Buffer.of(verdicts.refused), Buffer.from(refusal)));
    throw new ProofError(refusal);
  }
  const proofs = secret.prove({ ...proven, role: "acceptor" });
  await send(socket, message(Buffer.of(verdicts.accepted), ...proofs));
}

/**
 * Returns the reason to refuse a valid proof, as a sentence: it was made for another node, or by a
 * node with the same id as this one. Either the dialler used a wrong address, or somebody has
 * forwarded the proof. Null if the proof is acceptable.
 */
function misdirection({ from, to }: ProofRoute, ownId: string): string | null {
  if (to !== "" && to !== ownId) {
    return `this is ${ownId}, not ${to}`;
  }
  return from === ownId ? `two nodes are called ${ownId}` : null;
}

function nonceOf(bytes: Buffer): Buffer {
  if (bytes.length !== nonceBytes) {
    throw new ProofError("the peer sent a malformed proof of the cluster secret");
  }
  return bytes;
}

function verifies(secret: ClusterSecret, proven: ProofInput, proofs: Buffer): boolean {
  const each: Buffer[] = [];
  for (let start = 0; start < proofs.length; start += proofBytes) {
    each.push(proofs.subarray(start, start + proofBytes));
  }
  return secret.verifies(proven, each);
}
