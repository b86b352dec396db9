import { parseDuration } from "../runtime/duration.ts";
import { isLoopback, parseNames, parseOrigins } from "./addresses.ts";
import { parseNetworks } from "./networks.ts";
import {
  optionalText,
  parsed,
  type Parsed,
  toggle,
  type SettingsTable,
  type ValuesOf,
} from "./setting-kinds.ts";

const section = "Who may connect";

/** Settings that decide which nodes, clients and pages are accepted; see docs/security.md. */
export const accessSettings = {
  tlsDir: optionalText({
    section,
    help: "Folder with tls.crt, tls.key and ca.crt, for https and for mutual TLS between nodes",
    otherwise: "none",
    allowed: "the path of a folder",
    check: (written) => written.length > 0,
  }),
  httpTlsDir: optionalText({
    section,
    help: "Folder with another tls.crt and tls.key that is for clients only",
    otherwise: "--tls-dir",
    allowed: "the path of a folder",
    check: (written) => written.length > 0,
  }),
  clusterSecretFile: optionalText({
    section,
    help: "File with the secret that all nodes share. Others are refused, except with --peer-insecure",
    otherwise: "none",
    allowed: "the path of a file",
    check: (written) => written.length > 0,
  }),
  peerInsecure: toggle({
    section,
    help: "Accept nodes without a certificate or the cluster secret. Use this on a private network, or while you introduce certificates or the secret",
    default: false,
  }),
  insecure: toggle({
    section,
    help: "Accept clients from other machines even without TLS or access control. Use this only on a private network",
    default: false,
  }),
  httpAllowedHosts: parsed({
    section,
    help: "Additional host names that clients may use for this node, such as the name of a load balancer. The node's own name and IP addresses are always accepted",
    default: "",
    allowed: "names separated by commas; .example.com includes subdomains, * is every name",
    parse: parseNames,
  }),
  httpAllowedOrigins: parsed({
    section,
    help: "Origins of web pages that may use the API of this node, such as https://app.example.com",
    default: "",
    allowed:
      "origins separated by commas, such as https://app.example.com or http://localhost:3000",
    parse: parseOrigins,
  }),
  httpTrustedProxies: parsed({
    section,
    help: "Proxies whose X-Forwarded-For header names the client. Limits and the audit log then use the client's address instead of the proxy's",
    default: "",
    allowed: "IP addresses or networks separated by commas, such as 10.0.0.5,fd00::/64",
    parse: parseNetworks,
  }),
  bootstrapTokenFile: optionalText({
    section,
    help: "File with the token of the first administrator, valid while no other administrator has a token. It turns access control on from the start",
    otherwise: "none",
    allowed: "the path of a file",
    check: (written) => written.length > 0,
  }),
  recoverAdministrator: toggle({
    section,
    help: "Accept the token of --bootstrap-token-file on this node even if the cluster has administrators. Use this when the tokens of all administrators are lost",
    default: false,
  }),
  revocationDelayMax: parsed({
    section,
    help: "Longest time for which this node accepts a token that was revoked while it was cut off. It then serves only metrics and recoveries until it reaches a majority of shard 0",
    default: "5m",
    allowed: "a time of at least 2s, such as 30s or 5m, or none",
    parse: parseRevocationDelay,
  }),
  nodeTokenFile: optionalText({
    section,
    help: "File to which the node writes a new token at each start. Only this node accepts it, and only to show the cluster or a job, for can-stop, and to drain, undrain or remove itself",
    otherwise: "none",
    allowed: "the path of a file",
    check: (written) => written.length > 0,
  }),
  runtimeDir: optionalText({
    section,
    help: "Existing folder in which each process leaves its address and such a token. The Debian package uses them to ask can-stop",
    otherwise: "none",
    allowed: "the path of a directory",
    check: (written) => written.length > 0,
  }),
  auditLog: optionalText({
    section,
    help: "File to which denied requests and changes of the cluster are appended, one JSON object per line; - is standard output",
    otherwise: "none",
    allowed: "the path of a file, or -",
    check: (written) => written.length > 0,
  }),
  auditData: toggle({
    section,
    help: "Also record reads and writes of keys in --audit-log",
    default: false,
  }),
} satisfies SettingsTable;

function parseRevocationDelay(written: string): Parsed<number | null> | null {
  const ms = written === "none" ? null : (parseDuration(written) ?? 0);
  return ms === null || ms >= 2000 ? { value: ms } : null;
}

/** Returns the scheme of the URLs under which clients reach the nodes. */
export function schemeOf(settings: {
  readonly tlsDir: string | null;
  readonly httpTlsDir: string | null;
}): "http" | "https" {
  return settings.tlsDir === null && settings.httpTlsDir === null ? "http" : "https";
}

/** Returns whether each rule about these settings holds, and the error if not. */
export function accessRules(
  settings: Pick<
    ValuesOf<typeof accessSettings>,
    | "auditData"
    | "auditLog"
    | "bootstrapTokenFile"
    | "httpTlsDir"
    | "insecure"
    | "recoverAdministrator"
    | "tlsDir"
  > & { readonly httpHost: string },
): readonly (readonly [holds: boolean, otherwise: string])[] {
  const { bootstrapTokenFile, httpHost, insecure } = settings;
  const isProtected = schemeOf(settings) === "https" && bootstrapTokenFile !== null;
  return [
    [
      isLoopback(httpHost) || insecure || isProtected,
      `--http-host=${httpHost} serves clients on other machines, which needs --tls-dir and --bootstrap-token-file; ` +
        "without them, everybody who reaches this node can read and change everything: accept this with --insecure",
    ],
    [
      !settings.recoverAdministrator || settings.bootstrapTokenFile !== null,
      "--recover-administrator needs the administrator's new token: add --bootstrap-token-file",
    ],
    [!settings.auditData || settings.auditLog !== null, "--audit-data needs --audit-log"],
  ];
}
