import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { test, type TestContext } from "node:test";
import { gzipSync } from "node:zlib";
import { readConfig, settingsTable } from "../../server/base/config/config.ts";
import { readSettingsFile } from "../../server/base/config/settings-file.ts";
import { type Environment, libraryVariables } from "../../server/base/config/variables.ts";
import { temporaryDirectory } from "../support/temporary.ts";

async function saved(context: TestContext, content: string | Buffer): Promise<string> {
  const path = join(await temporaryDirectory(context), "flotilla.conf");
  await writeFile(path, content);
  return path;
}

function errorsOf(path: string): string {
  const reading = readConfig(["--config", path], {}, "");
  assert.equal(reading.type, "errors");
  return reading.lines.join("\n");
}

test("flags override the environment, and that overrides the file", async (context) => {
  const lines = ["FLOTILLA_SHARDS=1", "FLOTILLA_ZONE=a", "FLOTILLA_TICK_MS=10", "FLOTILLA_JOIN="];
  const path = await saved(context, [...lines, "AWS_REGION=x1", "AWS_PROFILE=x2"].join("\n"));
  const env: Environment = {
    FLOTILLA_CONFIG: path,
    FLOTILLA_SHARDS: "2",
    FLOTILLA_ZONE: "b",
    FLOTILLA_TICK_MS: "",
    AWS_REGION: "x3",
  };
  const shown = readConfig(["--shards=3", "--print-config"], env, "");
  assert.equal(shown.type, "print");
  assert.deepEqual(shown.text.match(/^.*# (?!default).*/gm), [
    `config = ${path}  # environment`,
    "zone = b  # environment",
    "shards = 3  # flag",
    "tick-ms = 10  # file",
    "AWS_REGION = (not shown)  # environment",
    "AWS_PROFILE = (not shown)  # file",
  ]);
  const reading = readConfig([], env, "");
  assert.equal(reading.type === "config" && reading.config.tickMs, 10);
  assert.deepEqual([env["AWS_REGION"], env["AWS_PROFILE"]], ["x3", "x2"]);
});

test("a file is read as editors and shells save it", async (context) => {
  const plain = "# für n1\nFLOTILLA_ZONE=a\nAWS_PROFILE=ü=\n";
  const utf16 = (): Buffer => Buffer.from(`\ufeff${plain}`, "utf16le");
  for (const content of [
    `\ufeff${plain}`,
    utf16(),
    utf16().swap16(),
    plain.replaceAll("\n", "\r\n"),
    plain.replaceAll("\n", "\r"),
    "; old FLOTILLA_ZONE=b\n#FLOTILLA_ZONE=c\n\texport FLOTILLA_ZONE = a \n\nAWS_PROFILE=ü=\t#it's $5",
    `FLOTILLA_ZONE="a" # "b"\nAWS_PROFILE= 'ü='\nAWS_REGION= # none\nFLOTILLA_DATA=""`,
  ]) {
    assert.deepEqual(readSettingsFile(await saved(context, content), settingsTable), {
      variables: { FLOTILLA_ZONE: "a", AWS_PROFILE: "ü=" },
      errors: [],
    });
  }
});

test("single quotes keep every sign, and relative paths begin at the file", async (context) => {
  const kept = {
    FLOTILLA_AUDIT_LOG: "-",
    FLOTILLA_HTTP_TLS_DIR: "--tls-dir",
    FLOTILLA_BACKUP_KEY_FILE: "none",
    FLOTILLA_BACKUP_TARGET: "s3://b/x",
    AWS_SECRET_ACCESS_KEY: 'a$b #c\\"d;',
  };
  const lines = Object.entries(kept).map(([name, value]) => `${name}='${value}'\n`);
  const path = await saved(context, `${lines.join("")}FLOTILLA_DATA=d\nAWS_CONFIG_FILE=../aws`);
  assert.deepEqual(readSettingsFile(path, settingsTable).variables, {
    ...kept,
    FLOTILLA_DATA: join(dirname(path), "d"),
    AWS_CONFIG_FILE: join(dirname(path), "../aws"),
  });
});

test("a wrong or ambiguous line is refused with its number, and without its value", async (context) => {
  const values = (...texts: string[]) => texts.map((text) => `AWS_SECRET_ACCESS_KEY=${text}`);
  for (const [cause, ...lines] of [
    [/did you mean FLOTILLA_BACKUP_TARGET\?/, "FLOTILLA_BACKUP_TARGT=", "--backup-target=hush"],
    [/did you mean FLOTILLA_DATA\?/, "flotilla_data=hush", "data = hush", "FLOTILA_DATA=hush"],
    [/did you mean AWS_SECRET_ACCESS_KEY\?/, "AWS_SECRET_ACESS_KEY=hush"],
    [/the name in this line is not a setting/, "hushQm9vdHN0cmFw=="],
    [/for the command/, "FLOTILLA_TOKEN=hush"],
    [/in the environment/, "FLOTILLA_CONFIG=hush", "NODE_OPTIONS=hush"],
    [/twice, first in line 1/, "FLOTILLA_ZONE=hush", "FLOTILLA_ZONE="],
    [/NAME=VALUE/, "hush", "[hush]", "FLOTILLA_DATA: hush", "set FLOTILLA_DATA=hush"],
    [/must be/, "FLOTILLA_SHARDS=hush", "FLOTILLA_BACKUP_TARGET=s3://id:hush@b"],
    [/only a shell/, "FLOTILLA_DATA=~/hush", "AWS_CONFIG_FILE='~/hush'"],
    [/is an address/, "FLOTILLA_DATA=s3://hush"],
    [/replaces no variables/, ...values("$hush", '"${hush}"', "`hush`")],
    [/no escapes/, ...values("hush\\", '"hush\\n"')],
    [/may begin a comment/, ...values("hush#x", "#hush", "hush #2")],
    [/do not enclose/, ...values('"hush', "'hush'x", "hush'")],
    [/runs into another/, "FLOTILLA_DATA=/hushFLOTILLA_NODE_ID=n1", ...values("AWS_REGION=hush")],
    [/runs into another/, "#AWS_REGION=FLOTILLA_DATA=hush", "AWS_REGION=a # hushFLOTILLA_DATA=d"],
    [/typographic/, ...values("“hush”", "‘hush’")],
    [/invisible/, ...values("hush\u200b", "hush\u00a0x")],
    [/space/, ...values("hush A=b", "hush;", "hush // x", "=hush", "<hush>", '"hush "')],
  ] as const) {
    for (const line of lines) {
      const path = await saved(context, `FLOTILLA_ZONE=a\r\n\r\n${line}\r\n`);
      const error = errorsOf(path);
      assert.ok(error.startsWith(`${path}:3: `), error);
      assert.match(error, cause, line);
      assert.doesNotMatch(error, /hush/);
    }
  }
});

test("a file that is missing, huge or no text is refused, but does not prevent the help", async (context) => {
  const folder = await temporaryDirectory(context);
  assert.match(errorsOf(folder), /is a folder/);
  assert.match(errorsOf(join(folder, "missing")), /no such file.*missing/);
  assert.equal(readConfig(["--config", folder, "--help"], {}, "").type, "print");
  for (const [content, cause] of [
    ["#".repeat(2 ** 20), /larger than 256 KiB/],
    [gzipSync("FLOTILLA_ZONE=a"), /flotilla.conf: .*UTF-8/],
    [Buffer.from("# a\nFLOTILLA_ZONE=a", "utf16le"), /zero bytes/],
    [Buffer.from("FLOTILLA_DATA=/für", "latin1"), /flotilla.conf: .*UTF-8/],
    ["x\n".repeat(100), /:21: the rest of the file was not checked$/],
    ["NODE_EXTRA_CA_CERTS=flotilla.conf", /has no certificate/],
  ] as const) {
    assert.match(errorsOf(await saved(context, content)), cause);
  }
});

test("a file may have each variable that tracing and the client for S3 name", async () => {
  for (const file of [
    "server/base/tracing/tracing-settings.ts",
    "storage/backup/targets/s3-client.ts",
  ]) {
    const source = await readFile(join(import.meta.dirname, "../..", file), "utf8");
    const names = source.match(/\b(AWS|OTEL)_\w+[A-Z\d]\b/g) ?? assert.fail(file);
    const missing = names.filter((name) => !libraryVariables.includes(name));
    assert.deepEqual(
      missing.filter((name) => !/CA_BUNDLE|SDK_JS/.test(name)),
      [],
    );
  }
});
