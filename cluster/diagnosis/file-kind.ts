/** Number of first bytes that `fileKindOf` needs, unless the file is shorter. */
export const fileHeadBytes = 1024;

/** A well-known kind of file that is not plain text. */
export interface FileKind {
  readonly id: (typeof kinds)[number]["id"];
  /** Completes "the file is ...". */
  readonly name: string;
  /** How to get at the content, in whole sentences. It can have several lines. */
  readonly advice: string;
}

const hex = (text: string): string => Buffer.from(text, "latin1").toString("hex");
/** The tag and the length of a sequence in DER. */
const sequence = "30(?:[0-7].|80|81..|82....|83......)";
const tar = `.{${2 * 257}}${hex("ustar")}(?:00|202000)`;
const unpack = (command: string): string => `Unpack it first: ${command}`;
const copyUrl = "http://127.0.0.1:23790";

/** A signature matches the hex digits of the first bytes. FILE in the advice is the path. */
const kinds = [
  {
    id: "etcd",
    signature: ".{32}edda0ced",
    name: "a snapshot of etcd, or another database of bbolt",
    advice: [
      "Only etcd reads its snapshots. Start an etcd from it, and import from that etcd:",
      "  etcdutl snapshot restore FILE --data-dir etcd-copy --skip-hash-check",
      `  etcd --data-dir etcd-copy --listen-client-urls ${copyUrl} --advertise-client-urls ${copyUrl} --listen-peer-urls http://127.0.0.1:23800 &`,
      `  flotilla import --from-etcd ${copyUrl}`,
      "For programs that speak etcd's protocol, add --namespace default. etcd 3.4 has etcdctl in place of etcdutl.",
    ].join("\n"),
  },
  {
    id: "backup",
    signature: `${hex("FLOTBAK1")}00|${hex('{\n  "format": "flotilla-backup"')}`,
    name: "one file of a backup of Flotilla",
    advice: "Give the folder that holds it to `flotilla restore`.",
  },
  {
    id: "consul",
    signature: `(?=${hex("meta.json")}00)${tar}`,
    name: "a snapshot of Consul, Nomad or Vault",
    advice:
      "Only that program reads it. For Consul, run `consul snapshot restore FILE` with a spare agent, and then `consul kv export | flotilla import`.",
  },
  { id: "tar", signature: tar, name: "a tar archive", advice: unpack("tar -xf FILE") },
  {
    id: "gzip",
    signature: "1f8b08",
    name: "compressed with gzip",
    advice: unpack("gzip -dc FILE > unpacked"),
  },
  {
    id: "zstd",
    signature: "28b52ffd|5.2a4d18",
    name: "compressed with zstd",
    advice: unpack("zstd -dc FILE > unpacked"),
  },
  {
    id: "xz",
    signature: "fd377a585a00",
    name: "compressed with xz",
    advice: unpack("xz -dc FILE > unpacked"),
  },
  {
    id: "lz4",
    signature: "04224d18",
    name: "compressed with lz4",
    advice: unpack("lz4 -dc FILE > unpacked"),
  },
  {
    id: "bzip2",
    signature: "425a683.(?:314159265359|177245385090)",
    name: "compressed with bzip2",
    advice: unpack("bzip2 -dc FILE > unpacked"),
  },
  { id: "7z", signature: "377abcaf271c", name: "a 7-Zip archive", advice: unpack("7z x FILE") },
  {
    id: "spreadsheet",
    signature: `d0cf11e0a1b11ae1|504b0304.{52}(?:${["[Content_Types]", "_rels/", "docProps/", "xl/", "mimetype"].map(hex).join("|")})`,
    name: "a spreadsheet or another office document",
    advice: "Save it as CSV or as plain text.",
  },
  { id: "zip", signature: "504b0(?:304|506)", name: "a zip archive", advice: unpack("unzip FILE") },
  {
    id: "pkcs12",
    signature: `${sequence}02010330`,
    name: "a PKCS#12 bundle of certificates and keys",
    advice: "Convert it to PEM: openssl pkcs12 -in FILE -nodes -out converted.pem",
  },
  {
    id: "der-key",
    signature: `${sequence}(?:02010[01](?:30|02|04)|${sequence}06092a864886f70d01050d)`,
    name: "a private key in the DER format",
    advice: "Convert it to PEM: openssl pkey -inform der -in FILE -out converted.pem",
  },
  {
    id: "pkcs7",
    signature: `${sequence}06092a864886f70d010702`,
    name: "a PKCS#7 bundle of certificates",
    advice: "Convert it to PEM: openssl pkcs7 -inform der -in FILE -print_certs -out converted.pem",
  },
  {
    id: "der-certificate",
    signature: `${sequence}${sequence}(?:a003020102|02[01])`,
    name: "a certificate in the DER format",
    advice: "Convert it to PEM: openssl x509 -inform der -in FILE -out converted.pem",
  },
  {
    id: "keystore",
    signature: "feedfeed0000|cececece0000",
    name: "a key store of Java",
    advice:
      "Convert it to PEM: keytool -importkeystore -srckeystore FILE -destkeystore store.p12 && openssl pkcs12 -in store.p12 -nodes -out converted.pem",
  },
  {
    id: "sqlite",
    signature: hex("SQLite format 3\0"),
    name: "a database of SQLite",
    advice:
      'Write a table as CSV for `flotilla import`: sqlite3 -csv -header FILE "select key, value from my_table" > table.csv',
  },
  {
    id: "redis",
    signature: `(?:${hex("REDIS0")}|${hex("VALKEY")})(?:3.){3}f[5-9a-f]`,
    name: "a dump of Redis (RDB)",
    advice:
      "Only Redis reads it. Start a Redis from it, and write its keys and values as CSV or JSON for `flotilla import`.",
  },
] as const;

/**
 * Recognises a file by its first `fileHeadBytes` bytes. Returns null for text, and for a kind that
 * it does not know. A known kind inside gzip counts as that kind. `path` appears in the advice.
 */
export function fileKindOf(head: Uint8Array, path = "FILE"): FileKind | null {
  const start = head.subarray(0, fileHeadBytes);
  const outer = matching(start);
  const inner = outer?.id === "gzip" ? matching(expanded(start)) : undefined;
  const kind = inner ?? outer;
  if (kind === undefined) {
    return null;
  }
  const word = shellWord(path);
  // tar and Consul unpack such files themselves.
  const isPacked = inner !== undefined && !["tar", "consul", "gzip"].includes(inner.id);
  const name = isPacked ? `${kind.name}, compressed with gzip` : kind.name;
  const advice = isPacked
    ? `${unpack(`gzip -dc ${word} > unpacked`)}\n${kind.advice.replaceAll("FILE", "unpacked")}`
    : kind.advice.replaceAll("FILE", () => word);
  return { id: kind.id, name, advice };
}

function matching(head: Uint8Array): (typeof kinds)[number] | undefined {
  const digits = Buffer.from(head.subarray(0, fileHeadBytes)).toString("hex");
  return kinds.find(({ signature }) => new RegExp(`^(?:${signature})`).test(digits));
}

/** Returns what the beginning of a gzip file expands to, or nothing if it is damaged. */
function expanded(head: Uint8Array): Uint8Array {
  const { gunzipSync, constants } = process.getBuiltinModule("node:zlib");
  try {
    return gunzipSync(head, { finishFlush: constants.Z_SYNC_FLUSH });
  } catch {
    return new Uint8Array();
  }
}

/** Returns a path as one argument of a command in a shell. */
export function shellWord(path: string): string {
  return /^[\w./@:+=-]+$/.test(path) ? path : `'${path.replaceAll("'", "'\\''")}'`;
}
