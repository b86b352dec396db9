import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { commonOptions } from "../../client/cli/commands.ts";
import { NodeId } from "../../cluster/types.ts";
import { advertised } from "../../server/base/config/addresses.ts";
import { readConfig, settingsTable, type Config } from "../../server/base/config/config.ts";
import { variableOf } from "../../server/base/config/setting-kinds.ts";
import { identify } from "../../server/node/membership/identify.ts";
import { createLog } from "../../server/base/runtime/log.ts";
import { createUnnamed } from "../../storage/directory/unnamed-directory.ts";
import { newCertificates } from "../support/certificates.ts";
import { temporaryDirectory } from "../support/temporary.ts";

function configOf(argv: readonly string[], env: Record<string, string> = {}): Config {
  const reading = readConfig(argv, env, "1.2.3");
  assert.equal(reading.type, "config");
  return reading.config;
}

function errorsOf(argv: readonly string[], env: Record<string, string> = {}): readonly string[] {
  const reading = readConfig(argv, env, "1.2.3");
  assert.equal(reading.type, "errors");
  return reading.lines;
}

function printOf(argv: readonly string[], env: Record<string, string> = {}): string {
  const reading = readConfig(argv, env, "1.2.3");
  assert.equal(reading.type, "print");
  return reading.text;
}

test("a node without flags is a cluster of one that serves only this machine", () => {
  const config = configOf([]);
  assert.equal(config.nodeId, NodeId("n1"));
  assert.equal(config.data, ".data/n1");
  assert.equal(config.httpHost, "127.0.0.1");
  assert.equal(config.initialCluster.size, 0);
  assert.equal(config.httpAdvertise, null);
  assert.equal(config.valueBytesMax, 1024 * 1024);
});

test("flags override variables, and variables override defaults", () => {
  const env = { FLOTILLA_HTTP_PORT: "9001", FLOTILLA_PEER_PORT: "9002" };
  const config = configOf(["--http-port=9003"], env);
  assert.equal(config.httpPort, 9003);
  assert.equal(config.peerPort, 9002);
  assert.equal(config.tickMs, 50);
});

test("an empty variable counts as not set", () => {
  assert.equal(configOf([], { FLOTILLA_HTTP_PORT: "" }).httpPort, 8080);
});

test("a flag takes its value after = or as the next argument", () => {
  assert.equal(configOf(["--shards", "16"]).shards, 16);
  assert.equal(configOf(["--shards=16"]).shards, 16);
  assert.equal(configOf(["--log-requests"]).logRequests, true);
  assert.equal(configOf(["--log-requests=false"]).logRequests, false);
});

test("a switch takes true or false as the next argument, and no other word", () => {
  assert.equal(configOf(["--audit-data", "true", "--audit-log", "-"]).auditData, true);
  assert.equal(configOf(["--audit-data", "False"]).auditData, false);
  assert.equal(configOf(["--log-requests", "--shards", "2"]).logRequests, true);
  assert.match(errorsOf(["--insecure", "no"]).join(), /is "no"; it must be true or false/);
});

test("an unknown variable gets a warning, unless it is one of a client, a tool or Kubernetes", () => {
  const others = [
    ...Object.keys(commonOptions).map((flags) => /--(\w+)/.exec(flags)?.[1]?.toUpperCase()),
    ..."CONTEXTS LOCK_TOKEN TEST_RUN IMAGE HTTP_PORT_2 SERVICE_HOST SERVICE_PORT_HTTP".split(" "),
    ..."PORT_8080_TCP PORT_8080_TCP_ADDR PEERS_SERVICE_PORT PEERS_PORT_7080_TCP_PROTO".split(" "),
  ];
  const env = {
    ...Object.fromEntries(others.map((name) => [`FLOTILLA_${name}`, "1"])),
    FLOTILLA_PEERS_PORT: "tcp://10.0.0.1:7080",
    FLOTILLA_EMPTY: "",
    FLOTILLA_HTTP_PORT: "tcp://10.0.0.1:7000",
    FLOTILLA_PASSWORD: "secret",
  };
  const reading = readConfig([], env, "");
  assert.deepEqual(reading.type === "config" && reading.warnings, [
    "FLOTILLA_PASSWORD is not a setting, and has no effect; --help lists all settings",
  ]);
  assert.equal(configOf([], env).httpPort, 8080);
});

test("a near miss of any variable is refused, unless its setting is given", () => {
  const variables = Object.keys(settingsTable).map(variableOf);
  for (const name of variables) {
    const slips = [
      name.toLowerCase(),
      name.replace("LL", "L"),
      name.replace(/_(?=[A-Z]+$)/, ""),
      name.replace(/(.)(.)$/, "$2$1"),
      name.replace(/_(FILE|DIR|MS)$/, ""),
      name.replace(/_(FILE|DIR)$/, "_PATH"),
      name.slice(0, -1),
      `${name}S`,
    ];
    // The shortest names allow no slip of a letter.
    for (const slip of name === "FLOTILLA_TLS_DIR" ? slips.slice(4, 6) : slips) {
      if (!variables.includes(slip)) {
        const reading = readConfig([], { [slip]: "1" }, "");
        assert.match(String(reading.type === "errors" && reading.lines), /Rename or unset/, slip);
      }
    }
  }
  assert.deepEqual(errorsOf([], { FLOTILLA_BACKUP_KEYFILE: "key" }), [
    "FLOTILLA_BACKUP_KEYFILE is not a setting; did you mean FLOTILLA_BACKUP_KEY_FILE? Rename or unset it",
  ]);
  assert.equal(configOf(["--data=/a"], { FLOTILLA_DATA_DIR: "/a" }).data, "/a");
  assert.equal(configOf([], { FLOTILLA_NODE_IP: "10.0.0.1", FLOTILLA_NODE_ID: "a" }).nodeId, "a");
  for (const synonym of ["FLOTILLA_KEY_FILE", "FLOTILLA_BACKUP_ENCRYPTION_KEY_FILE"]) {
    assert.match(errorsOf([], { [synonym]: "key" }).join(), /mean FLOTILLA_BACKUP_KEY_FILE\?/);
  }
  const own = "PORT HOST URL HOME DB ENV NODE VERSION ENDPOINT ATTEMPT RETRY_FILE".split(" ");
  configOf([], Object.fromEntries(own.map((end) => [`FLOTILLA_${end}`, "1"])));
});

test("a node creates nothing at a mistaken path, but opens what is there", async (context) => {
  for (const path of [
    "~/data",
    "$HOME/data",
    '"/data"',
    "/data\r",
    "s3://b/x",
    "nas:/x",
    "FOLDER",
  ]) {
    assert.match(errorsOf([], { FLOTILLA_DATA: path }).join(), /^--data (?!.*s3:)/, path);
    assert.match(errorsOf([`--audit-log=${path}`]).join(), /^--audit-log /, path);
  }
  const data = join(await temporaryDirectory(context), "$HOME");
  await mkdir(data);
  assert.match(errorsOf([`--data=${data}`]).join(), /has a variable/);
  await createUnnamed(data);
  await writeFile(join(data, "audit"), "");
  assert.equal(configOf([`--data=${data}`, `--audit-log=${join(data, "audit")}`]).data, data);
});

test("an error does not repeat the password of an address", () => {
  assert.match(errorsOf(["--backup-target=s3://id:se/cret@b"]).join(), /"s3:\/\/\.\.\.@b"/);
});

test("sizes may have units", () => {
  assert.equal(configOf(["--value-bytes-max=64KiB"]).valueBytesMax, 65_536);
  assert.equal(configOf(["--value-bytes-max=4096"]).valueBytesMax, 4096);
  assert.match(errorsOf(["--value-bytes-max=64KB"])[0] ?? "", /--value-bytes-max .*64KiB/);
});

test("the initial cluster is a list of ids and peer addresses", () => {
  const config = configOf(["--node-id=b", "--initial-cluster=a=h1:7081,b=[::1]:7082"]);
  assert.deepEqual(
    [...config.initialCluster],
    [
      ["a", "h1:7081"],
      ["b", "[::1]:7082"],
    ],
  );
  for (const bad of ["a", "a=", "a=h1", "a=h1:0", "a=h1:70000", "a=h1:1,a=h2:1", "a b=h:1"]) {
    assert.match(errorsOf([`--initial-cluster=${bad}`])[0] ?? "", /--initial-cluster/);
  }
});

test("a node that the initial cluster does not name joins it", () => {
  const founders = "--initial-cluster=a=127.0.0.1:7081,b=127.0.0.1:7082";
  const { join, initialCluster } = configOf([founders, "--node-id=c"]);
  assert.deepEqual(join, ["127.0.0.1:7081", "127.0.0.1:7082"]);
  assert.equal(initialCluster.size, 0, "it must not found a cluster");
  assert.deepEqual(configOf([founders, "--node-id=a"]).join, []);
  assert.match(errorsOf([founders, "--node-id=a", "--join=h:1"])[0] ?? "", /only one of them/);
});

test("a node takes its id from its certificate, and joins an initial cluster without it", async (context) => {
  const { folder } = await newCertificates(context, ["n4"]);
  const flags = [
    "--initial-cluster=n1=127.0.0.1:7081,n2=127.0.0.1:7082",
    `--tls-dir=${join(folder, "n4")}`,
    `--data=${join(folder, "data")}`,
  ];
  const log = createLog({ node: NodeId("new"), level: "error", format: "text" });
  // The second start reads the id from the data directory.
  for (const config of [configOf(flags), configOf(flags)]) {
    const { nodeId, initialCluster, join: joins } = await identify(config, log);
    assert.equal(nodeId, NodeId("n4"));
    assert.equal(initialCluster.size, 0);
    assert.deepEqual(joins, ["127.0.0.1:7081", "127.0.0.1:7082"]);
  }
});

test("a node that joins needs an address that the others can reach", () => {
  assert.equal(configOf(["--join=127.0.0.1:7081"]).data, ".data/port-7080");
  assert.equal(configOf(["--join=127.0.0.1:7081", "--node-id=n4"]).data, ".data/n4");
  assert.match(errorsOf(["--join=10.0.0.1:7080"])[0] ?? "", /try --peer-host=0\.0\.0\.0/);
});

test("all errors are reported at once, each with flag, variable, value and what is allowed", () => {
  const lines = errorsOf(["--http-port=x", "--sards=4", "stray", "--tick-ms"], {
    FLOTILLA_ELECTION_TICKS: "0",
  });
  assert.equal(lines.length, 5);
  const text = lines.join("\n");
  assert.match(text, /--http-port \(FLOTILLA_HTTP_PORT\) is "x"; it must be a whole number from 0/);
  assert.match(text, /--sards is not a flag of this program; did you mean --shards\?/);
  assert.match(text, /"stray" is not a flag/);
  assert.match(text, /--tick-ms has no value/);
  assert.match(text, /FLOTILLA_ELECTION_TICKS \(--election-ticks\) is "0"/);
});

test("bounds are inclusive", () => {
  assert.equal(configOf(["--http-port=65535"]).httpPort, 65_535);
  assert.equal(errorsOf(["--http-port=65536"]).length, 1);
  assert.equal(configOf(["--http-port=0"]).httpPort, 0);
  assert.equal(errorsOf(["--http-port=-1"]).length, 1);
});

test("settings that contradict each other are refused", () => {
  assert.match(errorsOf(["--election-ticks=4", "--heartbeat-ticks=2"])[0] ?? "", /more than twice/);
});

test("connections from nodes on other machines need a cluster secret or --peer-insecure", () => {
  const open = "--peer-host=0.0.0.0";
  assert.match(errorsOf([open]).join(), /--cluster-secret-file .*--peer-insecure/);
  assert.equal(configOf([open, "--cluster-secret-file=f"]).clusterSecretFile, "f");
  assert.equal(configOf([open, "--peer-insecure"]).clusterSecretFile, null);
  for (const host of ["127.0.0.1", "127.1.2.3", "::1", "localhost"]) {
    assert.equal(configOf([`--peer-host=${host}`]).peerHost, host);
  }
});

test("connections from clients on other machines need --insecure", () => {
  for (const flags of [[], ["--tls-dir=x"], ["--peer-insecure"]]) {
    assert.match(errorsOf(["--http-host=0.0.0.0", ...flags]).join(), /--insecure/, flags.join());
  }
  assert.equal(configOf(["--http-host=0.0.0.0", "--insecure"]).httpHost, "0.0.0.0");
  for (const host of ["127.0.0.1", "127.1.2.3", "::1", "localhost"]) {
    assert.equal(configOf([`--http-host=${host}`]).httpHost, host);
  }
});

test("a node must listen on the address that it advertises", () => {
  const founders = "--initial-cluster=n1=n1.peers:7080,n2=n2.peers:7080";
  assert.match(errorsOf([founders]).join(), /does not listen on; try --peer-host=0\.0\.0\.0/);
  assert.equal(
    configOf([founders, "--peer-host=10.0.0.1", "--peer-insecure"]).peerHost,
    "10.0.0.1",
  );
});

test("a node that listens on all addresses never sends others to 0.0.0.0", () => {
  for (const host of ["0.0.0.0", "::"]) {
    // A machine without a network has only its loopback addresses.
    assert.match(advertised(host, 8080), /^((?!0\.0\.0\.0)\d+(\.\d+){3}|\[::1\]):8080$/);
  }
  assert.equal(advertised("::1", 8080), "[::1]:8080");
  assert.equal(advertised("n1.example", 8080), "n1.example:8080");
});

test("a flag that is given twice is an error", () => {
  assert.match(errorsOf(["--shards=1", "--shards=2"])[0] ?? "", /given twice/);
});

test("help has each heading once", () => {
  const headings = printOf(["--help"]).match(/^\S.*:$/gm) ?? assert.fail("no headings");
  assert.deepEqual(headings, [...new Set(headings)]);
});

test("help names every flag, print-config every value and its source", () => {
  assert.match(printOf(["--help"]), /--initial-cluster .*\n/);
  const shown = printOf(["--print-config", "--shards=9"], { FLOTILLA_TICK_MS: "20" });
  assert.match(shown, /^shards = 9 {2}# flag$/m);
  assert.match(shown, /^tick-ms = 20 {2}# environment$/m);
  assert.match(shown, /^zone = default {2}# default$/m);
  assert.equal(printOf(["--version"]), "1.2.3");
});

test("--value-bytes-max limits all values, unless large values have a limit of their own", () => {
  const limitOf = (...flags: string[]) => configOf(flags).largeValueBytesMax;
  assert.equal(limitOf(), 5 * 1024 ** 3);
  assert.equal(limitOf("--value-bytes-max=1MiB"), 0);
  assert.equal(limitOf("--value-bytes-max=1MiB", "--large-value-bytes-max=1GiB"), 1024 ** 3);
});

test("listeners of one node are refused only if they cannot share their port", () => {
  const isRefused = (flags: string): boolean => {
    const reading = readConfig([...flags.split(" "), "--insecure"], {}, "");
    return reading.type === "errors" && /a port of its own/.test(reading.lines.join());
  };
  const colliding = [
    "--etcd-listen=8080",
    "--etcd-listen=a=7080",
    "--http-shared-port=8080",
    "--peer-port=8080",
  ];
  const onLinux = ["--http-port=7080 --http-host=0.0.0.0", "--http-port=7080 --http-host=::"];
  const apart = [
    "--http-port=0 --peer-port=0 --etcd-listen=0",
    "--http-port=7080 --http-host=127.0.0.2",
    "--http-port=7080 --http-host=0.0.0.0 --peer-host=::1",
  ];
  assert.deepEqual([...colliding, ...onLinux, ...apart].filter(isRefused), [
    ...colliding,
    ...(process.platform === "linux" ? onLinux : []),
  ]);
});

test("an allowed origin that no page can have is accepted with a warning", () => {
  const useless = ["https://*.example.com", "https://*", "https://.example.com", "http://a:0"];
  const fine = ["https://example.org", "http://[::1]:3000", "http://10.0.0.1", "http://my_app."];
  const reading = readConfig([`--http-allowed-origins=${[...useless, ...fine].join()}`], {}, "1");
  assert.equal(reading.type, "config");
  const named = reading.warnings.map((it) => /^--http-allowed-origins: (\S+) matches no/.exec(it));
  assert.deepEqual(
    named.map((match) => match?.[1]),
    useless,
  );
});
