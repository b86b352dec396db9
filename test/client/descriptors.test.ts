// Paths such as /dev/fd/4. Node.js opens descriptors of its own at the numbers that are free.
import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { environmentIn, launcher } from "../support/command.ts";
import { run } from "../support/run.ts";

const options = { skip: process.platform !== "linux" && "needs /proc" };

test(
  "the command uses only the descriptors that its caller has opened",
  options,
  async (context) => {
    const { urls, directory } = await startCluster(context, { nodes: 1 });
    const env = { ...process.env, ...environmentIn(directory), FLOTILLA_ENDPOINTS: urls.join() };
    const shell = (line: string) => {
      const script = `flotilla() { "$0" '${launcher}' "$@"; }; ${line}`;
      return run("bash", ["-c", script, process.execPath], {
        env,
        cwd: directory,
        timeoutMs: 60_000,
      });
    };
    const given = await shell("flotilla put k @/dev/fd/5 5< <(printf precious)");
    assert.equal(given.code, 0, given.stderr);
    const lines = [
      "flotilla put k @/dev/fd/5",
      "ln -s /proc/self/fd/5 link; flotilla put k @link",
      "flotilla import /dev/fd/5",
      "flotilla txn /dev/fd/5",
      "flotilla get k --token @/dev/fd/5",
      "flotilla backup b --key-file /dev/fd/5",
      "FLOTILLA_BACKUP_KEY_FILE=/dev/fd/5 flotilla backup b",
      "flotilla doctor /dev/fd/6",
      "flotilla start --print-config --audit-log=/dev/fd/6",
      "FLOTILLA_AUDIT_LOG=/dev/fd/6 flotilla start --print-config",
    ];
    const answers = await Promise.all(lines.map((line) => shell(line)));
    for (const { code, stderr } of answers) {
      assert.equal(code, 1, stderr);
      assert.match(stderr, /descriptor [56] was not opened/);
    }
    const closed = await shell("flotilla start --print-config --audit-log /dev/fd/6 6>audit");
    assert.match(closed.stderr, /does not pass \/dev\/fd\/6 on/);
    const works = [
      "flotilla start --print-config --audit-log /dev/fd/100 100>audit",
      // These programs do not read these variables.
      "FLOTILLA_CA=/dev/fd/63 flotilla start --print-config",
      "FLOTILLA_AUDIT_LOG=/dev/fd/63 flotilla certs --help",
      "FLOTILLA_AUDIT_LOG=/dev/fd/63 flotilla temporary --help",
      // Both ends of one pipe.
      "exec 5< <(:) 6>/dev/fd/5; cat <&5 6>&- >/dev/null & flotilla doctor /dev/fd/6; exit",
    ];
    for (const { code, stderr } of await Promise.all(works.map((line) => shell(line)))) {
      assert.equal(code, 0, stderr);
    }
    assert.equal(await (await fetch(`${urls[0]}/v1/kv/k`)).text(), "precious");
  },
);
