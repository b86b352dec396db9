/**
 * The settings on which the command, the Python client and the TypeScript client agree.
 *
 * Each case runs in a folder of its own, which is also `HOME`. In its texts, `$dir` is this folder,
 * `$pki` is the folder of the certificates, and any other `$name` is the port of a server in
 * stage.ts. In the content of a file, `<root.crt>` is the text of this file of `$pki`.
 */
import { settingsTable } from "../../../server/base/config/config.ts";
import { variableOf } from "../../../server/base/config/setting-kinds.ts";

/** A setting that is an option of the command, a variable, and an argument of the clients. */
export type Setting = "endpoints" | "token" | "ca" | "cert" | "key" | "context" | "timeout";

/** The programs that must agree. */
export type Program = "command" | "python" | "typescript";

/** The resolved settings. Without `urls`, they must reach a server, which reports what it got. */
export interface Accepted {
  readonly urls?: readonly string[];
  readonly token?: string;
  readonly timeoutMs?: number;
  /** The part of the request's path before `/v1/`. */
  readonly path?: string;
  /** The name in the certificate of the client. */
  readonly user?: string;
}

/** A pattern stands for a refusal, and matches its message. No server may get a request then. */
export type Outcome = Accepted | RegExp;

/** The content of a file. `der` stands for the binary form of a certificate. */
export type Content =
  | string
  | readonly [text: string, form: "utf16le" | "utf16be" | "latin1" | "der" | "indented" | "cr"];

/** One row of the table. */
export interface Case {
  readonly given?: Readonly<Partial<Record<Setting, string>>>;
  readonly env?: Readonly<Record<string, string>>;
  readonly files?: Readonly<Record<string, Content>>;
  readonly outcome: Outcome;
  /** A difference that is meant. */
  readonly except?: Readonly<Partial<Record<Program, Outcome>>>;
  /** Whether the case also runs through the process `flotilla`. */
  readonly isReal?: true;
}

type Cases = Readonly<Record<string, Case>>;

const place = ".config/flotilla/contexts.json";
const home = { endpoints: "a:1,b:1", token: "saved" };
const fileOf = (context: unknown, rest: object = {}): string =>
  JSON.stringify({ current: "home", contexts: { home: context }, ...rest }, null, 2);
const usual = fileOf(home);
const two = fileOf(null, { contexts: { home, work: { endpoints: "w:1", token: "work" } } });
const saved = { urls: ["https://a:1", "https://b:1"], token: "saved" };
const local = { urls: ["http://localhost:8080"] };
const atA = { urls: ["http://a:1"] };
const reached = {};

const wrongType = /expected (text|a JSON object)/;
const noAddress = /is not the address of a node/;
const noNode = /at least one node/;
const missing = /no such file/i;
const unknownAuthority = /unknown authority|self-signed|unable to get (local )?issuer/;
const otherName = /another name|mismatch/;
const notPem = /PEM|as text|cannot be used/;

const contexts = (content: Content, outcome: Outcome, rest: Partial<Case> = {}): Case => ({
  files: { [place]: content },
  outcome,
  ...rest,
});

const contextFiles: Cases = {
  "no file": { outcome: local },
  "the usual place": contexts(usual, saved),
  XDG_CONFIG_HOME: {
    env: { XDG_CONFIG_HOME: "$dir/x" },
    files: { "x/flotilla/contexts.json": usual, [place]: "wrong" },
    outcome: saved,
  },
  "FLOTILLA_CONTEXTS before XDG_CONFIG_HOME": {
    env: { XDG_CONFIG_HOME: "$dir/x", FLOTILLA_CONTEXTS: "own.json" },
    files: { "x/flotilla/contexts.json": "wrong", "own.json": usual },
    outcome: saved,
  },
  "empty variables for the place": contexts(usual, saved, {
    env: { XDG_CONFIG_HOME: "", FLOTILLA_CONTEXTS: "" },
  }),
  "a place with ~": contexts(usual, /begins with ~/, { env: { FLOTILLA_CONTEXTS: `~/${place}` } }),
  "a folder as the file": { env: { FLOTILLA_CONTEXTS: "$dir" }, outcome: /directory/ },
  "an empty file": contexts(" \r\n", local),
  "no context in use": contexts(fileOf(home, { current: null }), local),
  "a byte order mark and CRLF": contexts(`\ufeff${usual.replaceAll("\n", "\r\n")}`, saved),
  "UTF-16 of PowerShell": contexts([`\ufeff${usual}\r\n`, "utf16le"], saved),
  "UTF-16 without a mark": contexts([usual, "utf16le"], /contexts\.json/),
  "UTF-16 with the high byte first": contexts([`\ufeff${usual}`, "utf16be"], saved),
  "Latin-1": contexts([fileOf({ ...home, ca: "é" }), "latin1"], /UTF-8/i),
  "half of a file": contexts(usual.slice(0, 40), /contexts\.json/),
  "a comment": contexts(`// mine\n${usual}`, /contexts\.json/),
  "endpoint for endpoints": contexts(fileOf({ endpoint: "a:1" }), /unknown member "endpoint"/, {
    isReal: true,
  }),
  "Current for current": contexts(usual.replace("current", "Current"), /unknown member "Current"/),
  "a mistake in another context": contexts(two.replace('"token": "work"', '"tokn": "x"'), /"tokn"/),
  "a mistake, and given addresses": contexts(fileOf({ endpoint: "a:1" }), /"endpoint"/, {
    given: { endpoints: "c:1" },
  }),
  "a member twice": contexts(usual.replace('"token"', '"endpoints"'), /is given twice/),
  "a list as the file": contexts("[]", wrongType),
  "null as the contexts": contexts('{"contexts": null}', wrongType),
  "null as a context": contexts(fileOf(null), wrongType),
  "text as a context": contexts(fileOf(""), wrongType),
  "a list of endpoints": contexts(fileOf({ endpoints: ["a:1"] }), wrongType),
  "an empty list of endpoints": contexts(fileOf({ endpoints: [] }), wrongType),
  "a number as the token": contexts(fileOf({ ...home, token: 0 }), wrongType),
  "false as the context in use": contexts(fileOf(home, { current: false }), wrongType),
  "null as a member": contexts(fileOf({ ...home, ca: null }), saved),
  "empty endpoints": contexts(fileOf({ endpoints: "" }), noNode),
  "an empty name of a file": contexts(fileOf({ ...home, ca: "" }), saved),
  "only a token": contexts(fileOf({ token: "saved" }), { ...local, token: "saved" }),
  "a missing context in use": contexts(fileOf(home, { current: "gone" }), /no context gone/),
  "an empty name in use": contexts(fileOf(home, { current: "" }), /no context/),
  "a missing context in use, and given addresses": contexts(fileOf(home, { current: "x" }), atA, {
    given: { endpoints: "a:1" },
  }),
  "a missing chosen context": contexts(usual, /no context x/, {
    given: { endpoints: "a:1", context: "x" },
  }),
  "paths start at the working folder": {
    files: {
      [place]: fileOf({ endpoints: "127.0.0.1:$node", ca: "ca.crt", token: "@token" }),
      "ca.crt": "<root.crt>",
      token: "secret",
    },
    outcome: { token: "secret" },
  },
  "a path with ~": {
    files: { [place]: fileOf({ ...home, ca: "~/ca.crt" }), "ca.crt": "<root.crt>" },
    outcome: missing,
  },
};

const withContexts = (rest: Omit<Case, "files">): Case => ({ files: { [place]: two }, ...rest });
const atWork = { urls: ["https://w:1"], token: "work" };
const emptyVariables = Object.fromEntries(
  ["ENDPOINTS", "TOKEN", "CA", "CERT", "KEY", "CONTEXT", "TIMEOUT", "HTTP_PORT"].map((name) => [
    `FLOTILLA_${name}`,
    "",
  ]),
);

const precedence: Cases = {
  "empty variables": { env: emptyVariables, outcome: local },
  "empty variables, and a context": withContexts({ env: emptyVariables, outcome: saved }),
  FLOTILLA_CONTEXT: withContexts({ env: { FLOTILLA_CONTEXT: "work" }, outcome: atWork }),
  "FLOTILLA_CONTEXT with CR": withContexts({
    env: { FLOTILLA_CONTEXT: "work\r" },
    outcome: /no context work/,
  }),
  "a chosen context before the variable": withContexts({
    given: { context: "work" },
    env: { FLOTILLA_CONTEXT: "home" },
    outcome: atWork,
  }),
  "a variable before the context": withContexts({
    env: { FLOTILLA_TOKEN: "variable" },
    outcome: { ...saved, token: "variable" },
  }),
  "arguments before variables": {
    given: { endpoints: "127.0.0.1:$plain", token: "given" },
    env: { FLOTILLA_ENDPOINTS: "127.0.0.1:$proxy", FLOTILLA_TOKEN: "variable" },
    outcome: { token: "given" },
    isReal: true,
  },
  "an empty argument for the token": {
    given: { endpoints: "a:1", token: "" },
    env: { FLOTILLA_TOKEN: "variable" },
    outcome: atA,
    except: { python: { urls: ["https://a:1"], token: "variable" } },
  },
  "an address of the context gets its token": withContexts({
    given: { endpoints: "HTTPS://A:1/" },
    outcome: { urls: ["https://a:1"], token: "saved" },
  }),
  "an address of the context, but without TLS, gets no token": withContexts({
    given: { endpoints: "http://a:1" },
    outcome: atA,
  }),
  "localhost is 127.0.0.1, and 80 is the usual port": contexts(
    fileOf({ ...home, endpoints: "localhost:80" }),
    { urls: ["http://127.0.0.1"], token: "saved" },
    { given: { endpoints: "127.0.0.1" } },
  ),
  "other addresses get no token": withContexts({
    given: { endpoints: "a:1,c:1" },
    outcome: { urls: ["http://a:1", "http://c:1"] },
  }),
  "other addresses get the token of a chosen context": withContexts({
    given: { endpoints: "a:1", context: "work" },
    outcome: { urls: ["https://a:1"], token: "work" },
  }),
  "other addresses, and wrong ones in the context": contexts(
    fileOf({ ...home, endpoints: "ftp://b" }),
    atA,
    { given: { endpoints: "a:1" } },
  ),
  "another address with a certificate of the context's authority": contexts(
    fileOf({ ...home, ca: "$pki/root.crt" }),
    { token: "saved" },
    { given: { endpoints: "https://127.0.0.1:$node" }, except: { python: unknownAuthority } },
  ),
  FLOTILLA_HTTP_PORT: {
    env: { FLOTILLA_HTTP_PORT: "9\r" },
    outcome: { urls: ["http://localhost:9"] },
  },
  "FLOTILLA_HTTP_PORT of a Kubernetes service": {
    env: { FLOTILLA_HTTP_PORT: "tcp://a:1" },
    outcome: local,
  },
  ...Object.fromEntries(
    `FLOTILLA_ENDPOINT FLOTILLA_ENPOINTS FLOTILLA_END_POINTS FLOTILA_ENDPOINTS flotilla_endpoints
    FLOTILLA_TOKNE FLOTILLA_TOKEN_FILE FLOTILLA_CA_FILE FLOTILLA_CERTS FLOTILLA_KEYFILE
    FLOTILLA_CONTXT FLOTILLA_TIMEOUT_MS FLOTILLA_HTTPPORT FLOTILLA_URL FLOTILLA_ADDR FLOTILLA_HOST`
      .split(/\s+/)
      .map((name): [string, Case] => [
        `the misspelled ${name}`,
        {
          env: { [name]: "a:1" },
          outcome: new RegExp(`${name} is not a setting; did you mean FLOTILLA_`),
          ...(name === "FLOTILLA_ENDPOINT" && { isReal: true }),
        },
      ]),
  ),
  "a near miss of a variable whose option is given": {
    env: { FLOTILLA_ENDPOINT: "a:1" },
    given: { endpoints: "a:1" },
    outcome: atA,
  },
  "a near miss and a synonym of a variable that is set": {
    env: { FLOTILLA_ENDPOINT: "b:1", FLOTILLA_URL: "c:1", FLOTILLA_ENDPOINTS: "a:1" },
    outcome: atA,
  },
  "the variables of nodes, tools, child programs, Kubernetes and the user": {
    env: {
      ...Object.fromEntries(
        [
          ...Object.keys(settingsTable).map(variableOf),
          ...`HTTP_PORT_2 LOCK LOCK_TOKEN JOB JOB64 ATTEMPT RETRY_FILE TEST_KEYS SERVICE_HOST
          HTTP_PORT_7000_TCP PORT_8080_TCP_ADDR NAME ENV_FLOTILLA_HOST PORT DB`
            .split(/\s+/)
            .map((end) => `FLOTILLA_${end}`),
        ].map((name) => [name, "8080"]),
      ),
      FLOTILLA_HTTPS_PORT: "tcp://a:1",
    },
    outcome: local,
  },
  "FLOTILLA_HTTP_PORT above 65535": {
    env: { FLOTILLA_HTTP_PORT: "80800" },
    outcome: /FLOTILLA_HTTP_PORT/,
  },
};

const tokenFile = (content: Content, outcome: Outcome): Case => ({
  given: { endpoints: "127.0.0.1:$plain", token: "@token" },
  files: { token: content },
  outcome,
});
const secret = { token: "secret" };
const noToken = /one token|no token has/;

const tokenFiles: Cases = {
  "blank lines and spaces": tokenFile("\n  secret \r\n\r\n", secret),
  "a byte order mark": tokenFile("\ufeffsecret", secret),
  "UTF-16 of PowerShell": tokenFile(["\ufeffsecret\r\n", "utf16le"], secret),
  "UTF-16 without a mark": tokenFile(["secret", "utf16be"], /zero bytes|no token has/),
  "an empty file": tokenFile("", reached),
  "two lines": tokenFile("secret\nsecret", noToken),
  "two words": tokenFile("Bearer secret", noToken),
  "a missing file": { given: { endpoints: "a:1", token: "@token" }, outcome: missing },
  "a path with ~": { ...tokenFile("x", missing), given: { endpoints: "a:1", token: "@~/token" } },
};

const address = (text: string, outcome: readonly string[] | Outcome): Case => ({
  env: { FLOTILLA_ENDPOINTS: text },
  outcome: Array.isArray(outcome) ? { urls: outcome } : (outcome as Outcome),
});

const addresses: Cases = {
  "no scheme": address("a:1", atA),
  "no port": address("a,https://b", ["http://a", "https://b"]),
  "blanks, CR and commas": address(" a:1 ,, b:1,\r", ["http://a:1", "http://b:1"]),
  "a byte order mark": address("\ufeffa:1", atA),
  "one address twice": address("a:1,http://a:1/", atA),
  "a path": address("127.0.0.1:$plain/Store//", { path: "/Store" }),
  "upper case": address("HTTP://LOCALHOST:$plain", reached),
  IPv6: address("[::1]:1,https://[::1]", ["http://[::1]:1", "https://[::1]"]),
  "IPv6 without brackets": address("::1:8080", noAddress),
  "an underscore": address("my_node:1", ["http://my_node:1"]),
  "only a blank": address(" ", noNode),
  "only a comma": address(",", noNode),
  "an empty argument": { given: { endpoints: "" }, outcome: noNode },
  "only a port": address(":8080", noAddress),
  "only a scheme": address("http://", noAddress),
  "another scheme": address("grpc://a:1", noAddress),
  "one slash": address("http:/a:1", noAddress),
  "double quotes": address('"http://a:1"', noAddress),
  "single quotes": address("'a'", noAddress),
  "a blank for a comma": address("a:1 b:1", noAddress),
  "a word as the port": address("a:port", noAddress),
  "a port above 65535": address("a:80800", noAddress),
  "a query": address("a:1/?x", /\? or #/),
  "a fragment": address("a:1/#/keys", /\? or #/),
  "a user and a password": {
    ...address("http://ann:pw@a:1", ["http://ann:pw@a:1"]),
    except: { python: /^(?!.*pw).*user or a password/ },
  },
  "variables of proxies": {
    env: {
      FLOTILLA_ENDPOINTS: "127.0.0.1:$plain",
      HTTP_PROXY: "http://127.0.0.1:$proxy",
      http_proxy: "http://127.0.0.1:$proxy",
      ALL_PROXY: "http://127.0.0.1:$proxy",
    },
    outcome: reached,
    isReal: true,
  },
  "variables of proxies, with TLS": {
    given: { endpoints: "https://127.0.0.1:$node", ca: "$pki/root.crt" },
    env: { HTTPS_PROXY: "http://127.0.0.1:$proxy", https_proxy: "http://127.0.0.1:$proxy" },
    outcome: reached,
  },
};

const variable = (name: string, text: string, outcome: Outcome): Case => ({
  env: { FLOTILLA_ENDPOINTS: "127.0.0.1:$plain", [`FLOTILLA_${name}`]: text },
  outcome,
});

/** Python warns, and uses its default. */
const wrongTimeout = (text: string): Case => ({
  ...variable("TIMEOUT", text, /a duration/),
  except: { python: reached },
});

const values: Cases = {
  "a token implies TLS beyond loopback": {
    given: {
      endpoints: "a:1,localhost.a:1,http://b:1,localhost:1,127.0.0.2,[::1]:1",
      token: "secret",
    },
    outcome: {
      urls: [
        "https://a:1",
        "https://localhost.a:1",
        "http://b:1",
        "http://localhost:1",
        "http://127.0.0.2",
        "http://[::1]:1",
      ],
      ...secret,
    },
  },
  "a token with blanks and CR": variable("TOKEN", " secret\r", secret),
  "a token with a byte order mark": variable("TOKEN", "\ufeffsecret", secret),
  "quotes are part of a token": variable("TOKEN", '"secret"', { token: '"secret"' }),
  "a token of two lines": variable("TOKEN", "a\nb", /no token has|a line end/),
  "a token of two words": {
    ...variable("TOKEN", "a b", noToken),
    except: { typescript: { token: "a b" } },
  },
  "a timeout in milliseconds": variable("TIMEOUT", "45000ms", { timeoutMs: 45_000 }),
  "a timeout with a fraction": variable("TIMEOUT", "1.5m", { timeoutMs: 90_000 }),
  "a timeout in two parts": variable("TIMEOUT", "1m30s", { timeoutMs: 90_000 }),
  "a timeout whose second part lacks its unit": wrongTimeout("1m30"),
  "a timeout in days": variable("TIMEOUT", "1d", { timeoutMs: 86_400_000 }),
  "a timeout without a unit": wrongTimeout("30"),
  "a timeout with CR": wrongTimeout("30s\r"),
  "a negative timeout": wrongTimeout("-1s"),
  "a timeout of 0": {
    env: { FLOTILLA_ENDPOINTS: "a:1", FLOTILLA_TIMEOUT: "0s" },
    outcome: { ...atA, timeoutMs: 0 },
    except: { python: atA },
  },
  "a given timeout before a wrong variable": {
    ...variable("TIMEOUT", "soon", { timeoutMs: 30_000 }),
    given: { timeout: "30s" },
  },
};

const trust = (server: string, ca: Content, outcome: Outcome, host = "127.0.0.1"): Case => ({
  given: { endpoints: `https://${host}:$${server}`, ca: "ca.crt" },
  files: { "ca.crt": ca },
  outcome,
});
const cutOff = "-----BEGIN CERTIFICATE-----\nMIIB\n";
/** The TypeScript client takes a text, and does not examine it before it connects. */
const unusable = (ca: Content): Case => ({
  ...trust("node", ca, notPem),
  except: { typescript: unknownAuthority },
});
const byVariable = (name: string, except: NonNullable<Case["except"]>): Case => ({
  given: { endpoints: "https://127.0.0.1:$node" },
  env: { [name]: "$pki/root.crt" },
  outcome: reached,
  except,
});

const authorities: Cases = {
  "a root": trust("node", "<root.crt>", reached),
  "a plain root of openssl": trust("simple", "<plain-root.crt>", reached),
  "an intermediate": { ...trust("chain", "<middle.crt>", reached), isReal: true },
  "an intermediate that the server does not send": trust("bare", "<middle.crt>", reached),
  "the root of an intermediate": trust("chain", "<root.crt>", reached),
  "the root of an intermediate that nobody has": trust("bare", "<root.crt>", unknownAuthority),
  "another intermediate of the root": trust("chain", "<sibling.crt>", unknownAuthority),
  "an intermediate, and a node of its root": trust("node", "<middle.crt>", unknownAuthority),
  "another root": trust("node", "<plain-root.crt>", unknownAuthority),
  "the certificate of the server": trust("node", "<node.crt>", reached),
  "a self-signed server": trust("own", "<own.crt>", reached),
  "a bundle": trust("node", "<plain-root.crt><expired-root.crt><root.crt>", reached),
  "a bundle of files with marks": trust("node", "\ufeff<own.crt>\ufeff<root.crt>", reached),
  "a bundle that is cut off": {
    ...trust("node", `<root.crt>${cutOff}`, reached),
    except: { python: notPem, command: notPem },
  },
  "a bundle with a mark after a blank line": {
    ...trust("node", "<own.crt>\n\ufeff<root.crt>", unknownAuthority),
    except: { command: notPem },
  },
  "text around the certificate": trust("node", "# Büro\n<root.crt>\nThe end", reached),
  "Latin-1 around the certificate": {
    ...trust("node", ["# Büro\n<root.crt>", "latin1"], reached),
    except: { command: /as text in UTF-8/ },
  },
  "a key before the certificate": trust("node", "<node.key><root.crt>", reached),
  "indented lines": unusable(["<root.crt>", "indented"]),
  "CR as the line end": unusable(["<root.crt>", "cr"]),
  "UTF-16 of PowerShell": {
    ...trust("node", ["\ufeff<root.crt>", "utf16le"], reached),
    // OpenSSL reads the file for Python. A program in TypeScript has read it as UTF-8.
    except: { python: notPem, typescript: unknownAuthority },
  },
  DER: unusable(["<root.crt>", "der"]),
  "an empty file": unusable("\n"),
  "only a key": unusable("<node.key>"),
  "an expired server": trust("expired", "<valid-root.crt>", /expired/),
  "an expired authority": trust("orphan", "<expired-root.crt>", /expired/),
  "a host name": trust("named", "<root.crt>", reached, "localhost"),
  "an address for a host name": trust("named", "<root.crt>", otherName),
  "a host name for an address": trust("node", "<root.crt>", otherName, "localhost"),
  "a host name only as common name": trust("common", "<root.crt>", reached, "localhost"),
  "an address only as common name": trust("numeric", "<root.crt>", otherName),
  "no authority": { given: { endpoints: "https://127.0.0.1:$node" }, outcome: unknownAuthority },
  "an address without a scheme": {
    given: { endpoints: "a:1", ca: "$pki/root.crt" },
    outcome: { urls: ["https://a:1"] },
  },
  "a given authority without TLS": {
    given: { endpoints: "https://b:1,http://a:1", ca: "$pki/root.crt" },
    outcome: /https:\/\//,
  },
  "a variable for the authority without TLS": {
    env: { FLOTILLA_ENDPOINTS: "http://a:1", FLOTILLA_CA: "ca.crt" },
    files: { "ca.crt": "unused" },
    outcome: atA,
    except: { typescript: /https:\/\// },
  },
  NODE_EXTRA_CA_CERTS: byVariable("NODE_EXTRA_CA_CERTS", { python: unknownAuthority }),
  SSL_CERT_FILE: byVariable("SSL_CERT_FILE", {
    command: unknownAuthority,
    typescript: unknownAuthority,
  }),
  "an authority replaces those of the system": {
    ...trust("node", "<plain-root.crt>", unknownAuthority),
    env: { NODE_EXTRA_CA_CERTS: "$pki/root.crt", SSL_CERT_FILE: "$pki/root.crt" },
  },
};

const mutual = { endpoints: "https://127.0.0.1:$mutual", ca: "$pki/root.crt" };
const identity = (cert: Content, key: Content, outcome: Outcome): Case => ({
  given: { ...mutual, cert: "tls.crt", key: "tls.key" },
  files: { "tls.crt": cert, "tls.key": key },
  outcome,
});
const ann = { user: "ann" };
const both = "<ann.key><ann.crt>";

const identities: Cases = {
  "a certificate and its key": identity("<ann.crt>", "<ann.key>", ann),
  "a chain": identity("<bare.crt><middle.crt>", "<bare.key>", { user: "bare" }),
  "both in one file": identity(both, both, ann),
  "a key in the form of SEC 1": identity("<ann.crt>", "<ann.sec1>", ann),
  "byte order marks": identity("\ufeff<ann.crt>", "\ufeff<ann.key>", ann),
  "indented lines": identity(["<ann.crt>", "indented"], ["<ann.key>", "indented"], notPem),
  "UTF-16 of PowerShell": {
    ...identity(["\ufeff<ann.crt>", "utf16le"], ["\ufeff<ann.key>", "utf16le"], ann),
    except: { python: notPem, typescript: /PEM/ },
  },
  "the key of another certificate": identity("<ann.crt>", "<node.key>", /not belong|mismatch/i),
  "a key with a password": identity("<ann.crt>", "<ann.locked>", /a password/),
  "the two files swapped": identity("<ann.key>", "<ann.crt>", notPem),
  "a given certificate without a key": {
    given: { ...mutual, cert: "$pki/ann.crt" },
    outcome: /only together/,
  },
  "a variable for a missing key": {
    env: { FLOTILLA_ENDPOINTS: "https://a:1", FLOTILLA_KEY: "tls.key" },
    outcome: missing,
  },
  "a variable for the certificate without a key": {
    env: {
      FLOTILLA_ENDPOINTS: mutual.endpoints,
      FLOTILLA_CA: mutual.ca,
      FLOTILLA_CERT: "$pki/ann.crt",
    },
    outcome: reached,
    except: { typescript: /only together/ },
  },
};

/**
 * The table. The TypeScript client reads no file and no variable. In a group with `options`, it
 * gets the values of the arguments and variables as options, with the text of each PEM file. In a
 * group with `nothing`, it gets only an address, and must ignore all that the case has set up.
 */
export const groups: readonly (readonly [string, typescript: "options" | "nothing", Cases])[] = [
  ["contexts.json", "nothing", contextFiles],
  ["precedence", "nothing", precedence],
  ["token files", "nothing", tokenFiles],
  ["addresses", "options", addresses],
  ["tokens and durations", "options", values],
  ["authorities", "options", authorities],
  ["certificates of the client", "options", identities],
];
