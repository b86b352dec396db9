import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import type { RequestListener } from "node:http";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { SignJWT } from "jose";
import { certificate } from "../diagnosis/certificates.ts";
import { type Owner, temporaryDirectory } from "../support/temporary.ts";

export function newKey(kid: string | undefined) {
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  return { kid, jwk: { ...publicKey.export({ format: "jwk" }), kid }, privateKey };
}

/** Serves HTTPS on loopback. The certificate is in `caFile`, which is ca.crt of `folder`. */
export async function serveHttps(context: Owner, listener: RequestListener) {
  const { cert, key } = await certificate("issuer");
  const folder = await temporaryDirectory(context);
  const caFile = join(folder, "ca.crt");
  await writeFile(caFile, cert);
  const server = createServer({ cert, key }, listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  const stop = (): void => server.close().closeAllConnections();
  context.after(stop);
  const url = `https://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return { url, cert, caFile, folder, stop, server };
}

/** Starts an issuer whose keys and answers a test can change. */
export async function startIssuer(context: Owner, now: () => number) {
  const first = newKey("first");
  const state = {
    keys: [first],
    discovery: {} as object,
    /** Replaces all answers. */
    fault: null as RequestListener | null,
    requests: [] as string[],
  };
  const server = await serveHttps(context, (request, response) => {
    state.requests.push(`${request.url} ${request.headers.authorization ?? ""}`.trim());
    if (state.fault !== null) {
      return state.fault(request, response);
    }
    const document = request.url?.endsWith("/openid-configuration")
      ? { issuer: server.url, jwks_uri: `${server.url}/keys`, ...state.discovery }
      : { keys: state.keys.map(({ jwk }) => jwk) };
    response.end(JSON.stringify(document));
  });
  /** Returns a JWT for the subject `ann`, which is valid for ten minutes. */
  const sign = (claims: object = {}, { kid, privateKey } = first): Promise<string> => {
    const iat = Math.floor(now() / 1000);
    return new SignJWT({ iss: server.url, aud: "test", sub: "ann", iat, exp: iat + 600, ...claims })
      .setProtectedHeader({ alg: "ES256", ...(kid !== undefined && { kid }) })
      .sign(privateKey);
  };
  return Object.assign(state, server, { sign });
}
