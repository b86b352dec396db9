import type { FlotillaOptions } from "../../connection/caller.ts";
import { withScheme } from "../../connection/nodes/endpoint.ts";

/** The options of `tls.connect` and `https.Agent`, to which the client for Node.js passes `tls`. */
export const nodeTlsNames: readonly string[] = `ca cert key passphrase pfx crl servername
  rejectUnauthorized checkServerIdentity allowPartialTrustChain secureContext secureOptions
  secureProtocol minVersion maxVersion ciphers ecdhCurve sigalgs minDHSize pskCallback session
  ALPNProtocols enableTrace clientCertEngine privateKeyEngine privateKeyIdentifier
  maxCachedSessions keepAlive keepAliveMsecs maxSockets maxTotalSockets maxFreeSockets scheduling
  timeout proxyEnv lookup family localAddress autoSelectFamily noDelay`.split(/\s+/);

/**
 * Returns the options of a client, with a scheme in each address. Throws if a part of `tls` would
 * have no effect.
 *
 * @param known the members of `tls` that the transport honours
 */
export function withTls(
  options: FlotillaOptions & { readonly tls?: unknown },
  known: readonly string[],
): FlotillaOptions {
  const { tls, token, endpoints } = options;
  const given = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  const addresses = given.map((each) => each.trim()).filter((each) => each !== "");
  if (tls) {
    checkTls(tls, addresses, known);
  }
  const uses = { hasTls: Boolean(tls), hasToken: Boolean(token) };
  return { ...options, endpoints: addresses.map((each) => withScheme(each, uses)) };
}

function checkTls(tls: unknown, addresses: readonly string[], known: readonly string[]): void {
  if (typeof tls !== "object" && tls !== true) {
    throw new TypeError('"tls" must be an object; write tls: { ca }');
  }
  const members = Object.entries(tls as object);
  const names = members.filter(([, value]) => (value ?? "") !== "").map(([name]) => name);
  const isUnset = members.length > 0 && names.length === 0;
  if (isUnset && !addresses.every((each) => /^https:\/\//i.test(each))) {
    throw new TypeError('"tls" has no value: set it, write https://, or omit "tls"');
  }
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined) {
    const advice = known.length > 0 ? "use ca, cert and key" : "fetch has its own certificates";
    throw new TypeError(`"tls.${unknown}" has no effect here, so omit it; ${advice}`);
  }
  if (names.includes("cert") !== names.includes("key")) {
    throw new TypeError('"tls.cert" and "tls.key" work only together');
  }
  if (addresses.some((each) => /^http:\/\//i.test(each))) {
    throw new TypeError('an address with http:// has no TLS: write https://, or omit "tls"');
  }
}
