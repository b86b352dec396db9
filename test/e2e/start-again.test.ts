import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { freePorts } from "../support/cluster.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const script = fileURLToPath(new URL("../../scripts/start.ts", import.meta.url));

test("npm start on existing data warns only of flags that the user has given", async (context) => {
  const directory = await temporaryDirectory(context);
  const port = await freePorts(2);
  const common = [`--data=${directory}`, `--base-port=${port}`, `--peer-base-port=${port + 1}`];
  const outputOf = async (...flags: string[]): Promise<string> => {
    const child = spawn(process.execPath, [script, "--nodes=1", ...common, ...flags]);
    let output = "";
    child.stdout.setEncoding("utf8").on("data", (text: string) => (output += text));
    child.stdin.end("quit\n");
    assert.deepEqual(await once(child, "close"), [0, null], output);
    return output;
  };
  await outputOf("--shards=2", "--replication-factor=1");
  assert.doesNotMatch(await outputOf(), /has no effect/);
  assert.match(await outputOf("--shards=3"), /--shards=3 has no effect/);
});
