/** The certificates, servers and files that the cases name. */
import { execFileSync } from "node:child_process";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer, type RequestListener } from "node:http";
import { createServer as createSecureServer } from "node:https";
import type { AddressInfo } from "node:net";
import { dirname, join } from "node:path";
import type { TestContext } from "node:test";
import { TLSSocket } from "node:tls";
import { certificate } from "../../diagnosis/certificates.ts";
import { temporaryDirectory } from "../../support/temporary.ts";
import type { Accepted, Case, Content } from "./cases.ts";

/** The servers of the cases, which all listen on 127.0.0.1. */
export interface Stage {
  readonly folder: string;
  readonly ports: Readonly<Record<string, number>>;
  /** The latest request for each key, as a server has received it. */
  readonly requests: ReadonlyMap<string, Accepted>;
  /** Writes the files of a case into a new folder. Returns the case without placeholders. */
  prepare(each: Case, dir: string): Required<Pick<Case, "given" | "env">>;
}

const authority = ["basicConstraints=critical,CA:TRUE"];
const signing = [...authority, "keyUsage=critical,keyCertSign"];
const loopback = ["subjectAltName=IP:127.0.0.1"];

/** The issuer and the extensions of each certificate, and its common name if that matters. */
const issued: Record<string, [issuer: string | null, extensions: string[], common?: string]> = {
  root: [null, signing],
  "plain-root": [null, authority],
  middle: ["root", signing],
  sibling: ["root", signing],
  node: ["root", loopback],
  simple: ["plain-root", loopback],
  bare: ["middle", loopback],
  own: [null, loopback],
  named: ["root", ["subjectAltName=DNS:localhost"]],
  common: ["root", ["basicConstraints=CA:FALSE"], "localhost"],
  numeric: ["root", ["basicConstraints=CA:FALSE"], "127.0.0.1"],
  ann: ["root", ["extendedKeyUsage=clientAuth"]],
};

/** The certificates that each server with TLS sends. `plain` and `proxy` have no TLS. */
const chains: Record<string, readonly string[]> = {
  ...Object.fromEntries(
    ["node", "simple", "bare", "own", "named", "common", "numeric", "expired", "orphan"].map(
      (name) => [name, [name]],
    ),
  ),
  chain: ["bare", "middle"],
  mutual: ["node"],
};

async function writeCertificates(cwd: string): Promise<void> {
  for (const [name, [issuer, extensions, common = name]] of Object.entries(issued)) {
    const words = [
      "req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1",
      `-subj /CN=${common} -keyout ${name}.key -out ${name}.crt`,
      ...extensions.map((each) => `-addext ${each}`),
      ...(issuer === null ? [] : [`-CA ${issuer}.crt -CAkey ${issuer}.key`]),
    ];
    execFileSync("openssl", words.join(" ").split(" "), { cwd, stdio: "pipe" });
  }
  const valid = await certificate("valid-root", { isAuthority: true });
  const old = await certificate("expired-root", { isAuthority: true, days: [-2, -1] });
  const expired = await certificate("expired", { issuer: valid, days: [-2, -1] });
  const orphan = await certificate("orphan", { issuer: old });
  for (const { name, cert, key } of [valid, old, expired, orphan]) {
    writeFileSync(join(cwd, `${name}.crt`), cert);
    writeFileSync(join(cwd, `${name}.key`), key);
  }
  const key = createPrivateKey(readFileSync(join(cwd, "ann.key")));
  const lock = { cipher: "aes-128-cbc", passphrase: "secret" };
  writeFileSync(join(cwd, "ann.sec1"), key.export({ type: "sec1", format: "pem" }));
  writeFileSync(join(cwd, "ann.locked"), key.export({ type: "pkcs8", format: "pem", ...lock }));
}

function bytesOf(content: Content, fill: (text: string) => string): Buffer {
  const [template, form] = typeof content === "string" ? [content, "utf8" as const] : content;
  const text = fill(template);
  switch (form) {
    case "utf16be":
      return Buffer.from(text, "utf16le").swap16();
    case "der":
      return new X509Certificate(text).raw;
    case "indented":
      return Buffer.from(text.replace(/^/gm, "\r\n    "));
    case "cr":
      return Buffer.from(text.replaceAll("\n", "\r"));
    case "utf8":
    case "utf16le":
    case "latin1":
      return Buffer.from(text, form);
  }
}

/** Starts the servers. They answer each read with a value, and end with the test. */
export async function startStage(context: TestContext): Promise<Stage> {
  const folder = await temporaryDirectory(context);
  await writeCertificates(folder);
  const read = (name: string): string => readFileSync(join(folder, name), "utf8");
  const requests = new Map<string, Accepted>();
  const answer: RequestListener = ({ url = "", headers, socket }, response) => {
    const { pathname, searchParams } = new URL(url, "http://stage");
    const [path = "", rest = ""] = pathname.split("/v1/kv");
    const key64 = Buffer.from(searchParams.get("key64") ?? "", "base64url").toString();
    const peer = socket instanceof TLSSocket ? socket.getPeerX509Certificate() : undefined;
    requests.set(searchParams.get("key") ?? (key64 || rest.slice(1)), {
      path,
      token: headers.authorization?.replace(/^Bearer ?/, "") ?? "",
      user: peer?.subject.replace("CN=", "") ?? "",
    });
    const names = ["revision", "create-revision", "version", "shard"];
    response.writeHead(200, Object.fromEntries(names.map((name) => [`flotilla-${name}`, "1"])));
    response.end("value");
  };
  const secure = Object.entries(chains).map(([name, chain]) => {
    const cert = chain.map((each) => read(`${each}.crt`)).join("");
    const asks = { requestCert: true, rejectUnauthorized: false };
    const options = { cert, key: read(`${chain[0]}.key`), ...(name === "mutual" ? asks : {}) };
    return [name, createSecureServer(options, answer)] as const;
  });
  const proxy = createServer((_, response) => response.writeHead(403).end());
  const ports: Record<string, number> = {};
  for (const [name, server] of [
    ...secure,
    ["plain", createServer(answer)],
    ["proxy", proxy],
  ] as const) {
    await once(server.listen(0, "127.0.0.1"), "listening");
    context.after(() => void server.close());
    ports[name] = (server.address() as AddressInfo).port;
  }
  const prepare: Stage["prepare"] = ({ given = {}, env = {}, files = {} }, dir) => {
    const names: Record<string, string | number> = { ...ports, dir, pki: folder };
    const fill = (text: string): string =>
      text
        .replace(/\$([a-z]+)/g, (_, name: string) => String(names[name]))
        .replace(/<([a-z-]+\.\w+)>/g, (_, name: string) => read(name));
    const filled = (texts: Readonly<Record<string, string>>) =>
      Object.fromEntries(Object.entries(texts).map(([name, text]) => [name, fill(text)]));
    mkdirSync(dir);
    for (const [name, content] of Object.entries(files)) {
      mkdirSync(dirname(join(dir, name)), { recursive: true });
      writeFileSync(join(dir, name), bytesOf(content, fill));
    }
    return { given: filled(given), env: { ...filled(env), HOME: dir } };
  };
  return { folder, ports, requests, prepare };
}
