import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { startShell } from "../client/input/shell.ts";
import { Checkout } from "../releases/checkout.ts";
import { untilArchived, writerTo } from "../releases/contents.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const checkout = new Checkout(join(import.meta.dirname, "../.."));

test("Login rules and limits", async (context) => {
  // Rules need only the name of an issuer, so this one never answers.
  const issuer = createServer((socket) => socket.destroy());
  await once(issuer.listen(0, "127.0.0.1"), "listening");
  context.after(() => issuer.close());
  const { port } = issuer.address() as AddressInfo;
  const { folder, run } = await startShell(context, "");
  const flags = [`--login-issuer=corp=https://127.0.0.1:${port}`, "--login-audience=test"];
  flags.push(`--backup-target=${folder}/live`, `--audit-log=${folder}/audit`);
  flags.push("--backup-continuous", "--backup-segment-interval=1s");

  let url = "";
  const attempt = (words: string) => run(`flotilla ${words} --endpoints ${url}`);
  const must = async (words: string) => {
    const { code, stdout, stderr } = await attempt(words);
    assert.equal(code, 0, `${words}: ${stderr}`);
    return stdout + stderr;
  };
  const withNode = async (use: () => Promise<unknown>, more: string[] = []) =>
    checkout.run(await temporaryDirectory(context), (own) => ((url = own), use()), more);
  const users = async (): Promise<unknown> => (await fetch(`${url}/v1/users`)).json();
  const states = new Map<string, unknown>();

  await withNode(async () => {
    await untilArchived(writerTo(url, {}));
    await context.test("are made and shown by the command", async () => {
      await must("user put ann");
      await must("user put bob");
      const added = await must("login add ann corp sub=cn=ann groups=platform");
      assert.match(added, /^rule 3: a JWT of corp with .*sub=cn=ann.* acts for ann/);
      assert.match(await must("login add ann corp groups=platform sub=cn=ann"), /^rule 3:/);
      await must("login add bob corp sub=bob");
      assert.match(await must("user limit ann --operations 9 --bytes 2MiB"), /9 op.*, 2.0 MiB/);
      assert.match(await must("user limit bob --operations 5"), /5 operations\/s, unlimited bytes/);
      assert.match(await must("login list"), /ann +3 +corp +groups=platform sub=cn=ann\nbob +4 /);
      assert.match(await must("user show ann"), /limit on each node: 9 [^]*groups=platform/);
      assert.match(await must("user list"), /bob +0 +1 +5 operations/);
    });

    await context.test("refuse bad input", async () => {
      for (const [words, message] of [
        ["login add ann other sub=ann", /knows no issuer "other", only corp/],
        ["login add ann corp sub", /write NAME=VALUE/],
        ["login add ann corp sub=bob", /user bob has this login rule/],
        ["user limit eve --operations 1", /no user "eve"/],
        ["user limit ann --operations 0", /at least 1/],
        ["user limit ann", /or --remove/],
        ["user limit ann --remove --bytes 1", /cannot be combined/],
      ] as const) {
        const { code, stderr } = await attempt(words);
        assert.notEqual(code, 0, words);
        assert.match(stderr, message);
      }
    });

    assert.match(await must("backup full"), / 0 kept answers, 2 users/);
    states.set("full", await users());
    await untilArchived(writerTo(url, {}));
    await must("login delete bob 4");
    await must("user limit bob --remove");
    await must("user limit ann --bytes 1KiB");
    states.set("live --at latest", await users());
    assert.notDeepEqual(states.get("full"), await users());
    await untilArchived(writerTo(url, {}));
  }, flags);

  await context.test("are in the audit log", async () => {
    const lines = await readFile(join(folder, "audit"), "utf8");
    assert.match(
      lines,
      /"issuer":"corp","claims":\[\{"name":"sub","value":"bob"\}\],"login_id":"4"/,
    );
    assert.match(lines, /"change":\{"operations":5,"bytes":null\}/);
  });

  for (const [source, state] of states) {
    await context.test(`come back with restore ${source}`, () =>
      withNode(async () => {
        await must(`restore ${source} --keep-tokens`);
        assert.deepEqual(await users(), state);
      }),
    );
  }

  await context.test("a restore without --keep-tokens revives no deleted rule", () =>
    withNode(async () => {
      assert.match(await must("restore full"), /login rules in the backup .* `flotilla login add`/);
      assert.doesNotMatch(JSON.stringify(await users()), /corp/);
      assert.match(await must("user show bob"), /5 operations/);
    }),
  );
});
