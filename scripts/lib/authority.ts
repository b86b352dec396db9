import "reflect-metadata";
import { createPrivateKey, webcrypto, X509Certificate as ReadCertificate } from "node:crypto";
import { isIP } from "node:net";
import {
  AuthorityKeyIdentifierExtension,
  BasicConstraintsExtension,
  ExtendedKeyUsage,
  ExtendedKeyUsageExtension,
  KeyUsageFlags,
  KeyUsagesExtension,
  type JsonGeneralName,
  PemConverter,
  SubjectAlternativeNameExtension,
  SubjectKeyIdentifierExtension,
  X509Certificate,
  X509CertificateGenerator,
} from "@peculiar/x509";
import type { CertifiedNode } from "../../cluster/transport/certificate.ts";

/** A certificate with its private key, both as PEM. */
export interface Issued {
  readonly certificate: string;
  readonly key: string;
}

/** Describes the owner of a new certificate. */
export interface Subject {
  /** Host names and IP addresses under which clients reach the owner. */
  readonly names: readonly string[];
  /** The nodes that may use the certificate. Empty for a certificate of a client. */
  readonly nodes: readonly CertifiedNode[];
  /** The user that a certificate of a client names. Such a certificate cannot identify a server. */
  readonly user?: string;
  readonly days: number;
}

const dayMs = 86_400_000;
/**
 * A certificate is valid from an hour before its creation, because clocks of other machines can be
 * behind.
 */
const clockSkewMs = 3_600_000;
const authorityDays = 3650;
const algorithm = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };

/** A private certificate authority. It issues certificates with ECDSA keys on the curve P-256. */
export class Authority {
  readonly certificate: string;
  readonly #parsed: X509Certificate;
  readonly #key: webcrypto.CryptoKey;

  private constructor(certificate: string, own: X509Certificate, key: webcrypto.CryptoKey) {
    this.certificate = certificate;
    this.#parsed = own;
    this.#key = key;
  }

  /** Creates an authority with a new key. */
  static async create(name: string): Promise<{ authority: Authority; issued: Issued }> {
    const keys = await newKeys();
    const created = await X509CertificateGenerator.createSelfSigned({
      name: [{ CN: [name] }],
      keys,
      ...validity(authorityDays),
      signingAlgorithm: algorithm,
      extensions: [
        new BasicConstraintsExtension(true, 0, true),
        new KeyUsagesExtension(KeyUsageFlags.keyCertSign | KeyUsageFlags.cRLSign, true),
        await SubjectKeyIdentifierExtension.create(keys.publicKey),
      ],
    });
    const issued = { certificate: pem(created), key: await pemOfKey(keys.privateKey) };
    return { authority: new Authority(issued.certificate, created, keys.privateKey), issued };
  }

  /**
   * Opens an authority that `create` has created. During a rotation, `certificate` has those of
   * several authorities. Throws if the key belongs to none of them.
   */
  static async open({ certificate, key }: Issued): Promise<Authority> {
    const der = PemConverter.decode(key)[0];
    if (der === undefined) {
      throw new Error("the key of the authority is not in PEM format");
    }
    const imported = await webcrypto.subtle.importKey("pkcs8", der, algorithm, true, ["sign"]);
    const own = PemConverter.decodeWithHeaders(certificate).find(
      ({ type, rawData }) =>
        /^(TRUSTED |X509 )?CERTIFICATE$/.test(type) &&
        new ReadCertificate(Buffer.from(rawData)).checkPrivateKey(createPrivateKey(key)),
    );
    if (own === undefined) {
      throw new Error("ca.key belongs to no certificate in ca.crt");
    }
    return new Authority(certificate, new X509Certificate(own.rawData), imported);
  }

  /** Issues a TLS certificate for a server or a client, with a new key. */
  async issue({ names, nodes, days, user }: Subject): Promise<Issued> {
    const keys = await newKeys();
    const keyId = this.#parsed.getExtension(SubjectKeyIdentifierExtension)?.keyId;
    const uris = nodes.map((node) => ({ type: "url" as const, value: nodeUri(node) }));
    const created = await X509CertificateGenerator.create({
      subject: [{ CN: [user ?? nodes[0]?.id ?? names[0] ?? "client"] }],
      issuer: this.#parsed.subjectName,
      publicKey: keys.publicKey,
      signingKey: this.#key,
      ...validity(days),
      signingAlgorithm: algorithm,
      extensions: [
        new BasicConstraintsExtension(false, undefined, true),
        new KeyUsagesExtension(KeyUsageFlags.digitalSignature, true),
        ...(user === undefined
          ? [
              new ExtendedKeyUsageExtension([
                ExtendedKeyUsage.serverAuth,
                ExtendedKeyUsage.clientAuth,
              ]),
              new SubjectAlternativeNameExtension([...names.map(generalName), ...uris]),
            ]
          : [new ExtendedKeyUsageExtension([ExtendedKeyUsage.clientAuth])]),
        await SubjectKeyIdentifierExtension.create(keys.publicKey),
        // Other programs derive the id of an authority's key in other ways.
        keyId === undefined
          ? await AuthorityKeyIdentifierExtension.create(this.#parsed)
          : new AuthorityKeyIdentifierExtension(keyId),
      ],
    });
    return { certificate: pem(created), key: await pemOfKey(keys.privateKey) };
  }
}

function validity(days: number) {
  const nowMs = Date.now();
  return {
    notBefore: new Date(nowMs - clockSkewMs),
    notAfter: new Date(nowMs + days * dayMs),
  };
}

function newKeys() {
  return webcrypto.subtle.generateKey(algorithm, true, ["sign", "verify"]);
}

function generalName(name: string): JsonGeneralName {
  return { type: isIP(name) === 0 ? "dns" : "ip", value: name };
}

function pem(certificate: X509Certificate): string {
  return new ReadCertificate(Buffer.from(certificate.rawData)).toString();
}

async function pemOfKey(key: webcrypto.CryptoKey): Promise<string> {
  const der = await webcrypto.subtle.exportKey("pkcs8", key);
  return `${PemConverter.encode(der, "PRIVATE KEY")}\n`;
}

/** Returns the URI that identifies a node in a certificate. */
function nodeUri({ cluster, id }: CertifiedNode): string {
  return `flotilla://${cluster}/node/${id}`;
}
