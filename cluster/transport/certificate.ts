import { X509Certificate } from "node:crypto";
import { createSecureContext, type SecureContext, type SecureContextOptions } from "node:tls";

/** Identity of a node in a certificate. */
export interface CertifiedNode {
  readonly cluster: string;
  readonly id: string;
}

/** Contents of the files that a process needs for TLS, in PEM format. */
export interface CertificateFiles {
  /** The certificate, followed by those of intermediate authorities if there are any. */
  readonly certificate: string;
  readonly key: string;
  /** Certificates of the authorities that the process trusts. Null if it trusts none. */
  readonly authorities: string | null;
}

/** A certificate that is ready for use. */
export interface Certificate {
  /** Options for TLS contexts. They allow only TLS 1.2 and newer, and no weak cipher. */
  readonly context: SecureContextOptions;
  /** TLS context with these options, for connections that this process opens. */
  readonly secureContext: SecureContext;
  /** The nodes for which the certificate is valid. Its owner may identify itself as any of them. */
  readonly nodes: readonly CertifiedNode[];
  /**
   * Wall-clock time at which the certificate, an authority in its chain, or the last of the trusted
   * authorities expires, whichever is earliest.
   */
  readonly expiresMs: number;
}

/** A certificate that can be replaced while the process runs. */
export interface LiveCertificate {
  readonly current: Certificate;
  /** Calls `listener` with each new certificate. */
  onChange(listener: (certificate: Certificate) => void): void;
}

/** Ciphers with forward secrecy and authenticated encryption. TLS 1.3 has no others. */
const ciphers = [
  "TLS_AES_128_GCM_SHA256",
  "TLS_AES_256_GCM_SHA384",
  "TLS_CHACHA20_POLY1305_SHA256",
  "ECDHE-ECDSA-AES128-GCM-SHA256",
  "ECDHE-RSA-AES128-GCM-SHA256",
  "ECDHE-ECDSA-AES256-GCM-SHA384",
  "ECDHE-RSA-AES256-GCM-SHA384",
  "ECDHE-ECDSA-CHACHA20-POLY1305",
  "ECDHE-RSA-CHACHA20-POLY1305",
].join(":");

const pemBlock = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
/** OpenSSL's trust settings in DER: a list with the object ids `serverAuth` and `clientAuth`. */
const trustedUses = Buffer.from("3016301406082b0601050507030106082b06010505070302", "hex");

const entryForm = /^URI:flotilla:\/\/([A-Za-z0-9._-]{1,64})\/node\/([A-Za-z0-9._-]{1,64})$/;

/**
 * Checks the files of a certificate and prepares it for use.
 *
 * @throws when the certificate has expired, when the key does not match the certificate, or when a
 * file is not in PEM format
 */
export function parseCertificate(files: CertificateFiles): Certificate {
  const own = readPem("tls.crt", () => new X509Certificate(files.certificate));
  const authorities = readPem("ca.crt", () => certificatesIn(files.authorities ?? ""));
  const lastAuthorityMs = Math.max(...authorities.map((each) => each.validToDate.getTime()));
  const chain = readPem("tls.crt", () => certificatesIn(files.certificate));
  const expiresMs = Math.min(
    chainExpiresMs(own, [...chain.slice(1), ...authorities]),
    authorities.length === 0 ? Infinity : lastAuthorityMs,
  );
  // Without ca.crt, the end of the chain is unknown: clients may not need an expired part of it.
  const usableUntilMs = authorities.length === 0 ? own.validToDate.getTime() : expiresMs;
  if (usableUntilMs <= Date.now()) {
    const what = usableUntilMs === own.validToDate.getTime() ? "the" : "an authority of the";
    throw new Error(`${what} certificate expired on ${new Date(usableUntilMs).toISOString()}`);
  }
  const context: SecureContextOptions = {
    cert: files.certificate,
    key: files.key,
    ...(files.authorities === null ? {} : { ca: withAnchors(files.authorities) }),
    minVersion: "TLSv1.2",
    ciphers,
    honorCipherOrder: true,
  };
  const secureContext = readPem("tls.key", () => createSecureContext(context));
  return { context, secureContext, nodes: certifiedNodes(own), expiresMs };
}

/** Returns the nodes for which a certificate is valid. */
export function certifiedNodes({ subjectAltName = "" }: X509Certificate): readonly CertifiedNode[] {
  // Node.js puts names with unusual characters between quotes. Such a name could contain text that
  // looks like another entry. Certificates of nodes need no such names, so refuse them.
  if (subjectAltName.includes('"')) {
    return [];
  }
  return subjectAltName.split(", ").flatMap((entry) => {
    const [, cluster, id] = entryForm.exec(entry) ?? [];
    return cluster === undefined || id === undefined ? [] : [{ cluster, id }];
  });
}

/** Calls `read`. Its error is rethrown with the file's name and without OpenSSL's code. */
function readPem<Value>(file: string, read: () => Value): Value {
  try {
    return read();
  } catch (cause) {
    const why = cause instanceof Error ? cause.message.replace(/^error:.*:/, "") : String(cause);
    throw new Error(`${file}: ${why}`, { cause });
  }
}

function certificatesIn(pem: string): readonly X509Certificate[] {
  return (pem.match(pemBlock) ?? []).map((block) => new X509Certificate(block));
}

/**
 * Returns the time at which a certificate or an authority above it expires. If an authority has
 * several certificates, as after a renewal, the one that lasts longest counts.
 */
function chainExpiresMs(certificate: X509Certificate, others: readonly X509Certificate[]): number {
  const ownMs = certificate.validToDate.getTime();
  const issuers = isIssuedBy(certificate, certificate)
    ? []
    : others.filter((other) => isIssuedBy(certificate, other));
  const rest = others.filter((other) => !issuers.includes(other));
  const aboveMs = issuers.map((issuer) => chainExpiresMs(issuer, rest));
  return issuers.length === 0 ? ownMs : Math.min(ownMs, Math.max(...aboveMs));
}

function isIssuedBy(certificate: X509Certificate, issuer: X509Certificate): boolean {
  return certificate.checkIssued(issuer) && certificate.verify(issuer.publicKey);
}

/**
 * Marks the intermediate authorities in a PEM text as trusted, as `openssl x509 -addtrust` does.
 * OpenSSL otherwise accepts only chains that end at a root. The option `allowPartialTrustChain`
 * would do the same, but the TLS servers of Node.js ignore it.
 */
function withAnchors(pem: string): string {
  return pem.replace(pemBlock, (block) => {
    const authority = new X509Certificate(block);
    if (!authority.ca || isIssuedBy(authority, authority)) {
      return block;
    }
    const base64 = Buffer.concat([authority.raw, trustedUses]).toString("base64");
    const lines = base64.match(/.{1,64}/g)?.join("\n");
    return `-----BEGIN TRUSTED CERTIFICATE-----\n${lines}\n-----END TRUSTED CERTIFICATE-----`;
  });
}
