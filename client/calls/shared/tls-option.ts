import { warnOnce } from "../../base/warnings.ts";
import type { FlotillaOptions } from "../../connection/caller.ts";

/** The options of `tls.connect` and `https.Agent`, to which the client for Node.js passes `tls`. */
export const nodeTlsNames: readonly string[] = `ca cert key passphrase pfx crl servername
  rejectUnauthorized checkServerIdentity allowPartialTrustChain secureContext secureOptions
  secureProtocol minVersion maxVersion ciphers ecdhCurve sigalgs minDHSize pskCallback session
  ALPNProtocols enableTrace clientCertEngine privateKeyEngine privateKeyIdentifier
  maxCachedSessions keepAlive keepAliveMsecs maxSockets maxTotalSockets maxFreeSockets scheduling
  timeout proxyEnv lookup family localAddress autoSelectFamily noDelay`.split(/\s+/);

/**
 * Returns the options of a client. If they have `tls`, addresses without a scheme get `https://`.
 * Warns about each part of `tls` that has no effect.
 *
 * @param known the members of `tls` that the transport honours
 */
export function withTls(
  options: FlotillaOptions & { readonly tls?: unknown },
  known: readonly string[],
): FlotillaOptions {
  const { tls, endpoints } = options;
  if (!tls) {
    return options;
  }
  const members = typeof tls === "object" ? Object.entries(tls) : [];
  const names = members.filter(([, value]) => (value ?? "") !== "").map(([name]) => name);
  const given = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  const urls = given.map((url) => url.trim()).filter((url) => url !== "");
  // `{ ca: process.env.CA }` is how one program serves clusters with and without TLS.
  if (members.length > 0 && names.length === 0) {
    if (urls.some((url) => !url.includes("://"))) {
      warnOnce('"tls" has no value, so an address without a scheme is used without TLS');
    }
    return options;
  }
  if (typeof tls !== "object" && tls !== true) {
    warnOnce('the client ignores the value of "tls"; write tls: { ca }');
  }
  for (const name of names.filter((each) => !known.includes(each))) {
    const advice = known.length > 0 ? "use ca, cert and key" : "fetch has its own certificates";
    warnOnce(
      known.length > 0 && (name === "host" || name === "port")
        ? `"tls.${name}" replaces the ${name} of every node; put it into "endpoints"`
        : `the client ignores the option "tls.${name}"; ${advice}`,
    );
  }
  if (known.length > 0 && names.includes("cert") !== names.includes("key")) {
    warnOnce('"tls.cert" and "tls.key" work only together');
  }
  if (urls.some((url) => /^http:\/\//i.test(url))) {
    warnOnce('despite "tls", an address with http:// is used without TLS; write https://');
  }
  return {
    ...options,
    endpoints: urls.map((url) => (url.includes("://") ? url : `https://${url}`)),
  };
}
