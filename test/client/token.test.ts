import assert from "node:assert/strict";
import { renameSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test, type TestContext } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { tokenOf } from "../../client/cli/connect/credentials.ts";
import { Flotilla, hasCode, NotDoneError, tokenFile, type WatchEvent } from "../../client/index.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { answers, refuses, startScriptedNode, type Step } from "./scripted-node.ts";

const stored = answers(200, { revision: "7", created: false, version: "2" });

/** Sends events, and ends the stream. */
function streams(...events: readonly (readonly [name: string, id: string, data: object])[]): Step {
  return (_request, response) => {
    response.writeHead(200, { "content-type": "text/event-stream" });
    for (const [name, id, data] of events) {
      response.write(`event: ${name}\nid: ${id}\ndata: ${JSON.stringify(data)}\n\n`);
    }
    response.end();
  };
}

/** Starts a node that follows the script, and collects the tokens that it receives. */
async function startGuard(context: TestContext, ...script: readonly Step[]) {
  const tokens: (string | undefined)[] = [];
  const noting = script.map((step): Step => (request, response) => {
    tokens.push(request.headers.authorization);
    step(request, response);
  });
  return { url: (await startScriptedNode(context, ...noting)).url, tokens };
}

describe("The token of the client", () => {
  test("is asked for before every request when it is a function", async (context) => {
    const { url, tokens } = await startGuard(context, stored);
    let count = 0;
    // Files with a token usually end with a line break.
    await using client = new Flotilla({ endpoints: url, token: async () => `t${++count}\n` });
    await client.put("a", "1");
    await client.put("a", "2");
    const [first, second] = tokens.map((each) => Number(each?.replace("Bearer t", "")));
    assert.ok(Number(first) < Number(second), String(tokens));
  });

  test("fails the call at once when its function fails", async (context) => {
    const { url, tokens } = await startGuard(context, stored);
    const token = (): never => {
      throw new Error("the file is gone");
    };
    await using client = new Flotilla({ endpoints: url, token });
    await assert.rejects(client.put("a", "1"), (error) => {
      assert.ok(error instanceof NotDoneError);
      assert.equal(error.code, "no_token");
      assert.match(error.message, /the file is gone/);
      return true;
    });
    assert.deepEqual(tokens, []);
  });

  for (const [status, code] of [
    [401, "unauthenticated"],
    [403, "forbidden"],
  ] as const) {
    test(`is not sent again after ${status}, not even to another node`, async (context) => {
      const nodes = [
        await startGuard(context, refuses(status, code)),
        await startGuard(context, refuses(status, code)),
      ];
      const endpoints = nodes.map(({ url }) => url);
      await using client = new Flotilla({ endpoints, token: "t" });
      await assert.rejects(client.put("a", "1"), (error) => {
        assert.ok(error instanceof NotDoneError && hasCode(error, code));
        return true;
      });
      assert.equal(nodes.flatMap(({ tokens }) => tokens).length, 1);
    });
  }

  const uses = {
    call: (client: Flotilla) => client.put("a", "1"),
    upload: (client: Flotilla) => client.put("a", new Blob(["1"])),
    download: (client: Flotilla) => client.download("a"),
    watch: (client: Flotilla) => client.watch({ prefix: "a" }).next(),
  };
  for (const [name, use] of Object.entries(uses)) {
    test(`is replaced once in a refused ${name}, if there is a newer one`, async (context) => {
      const { url, tokens } = await startGuard(context, refuses(401, "unauthenticated"));
      await using client = new Flotilla({ endpoints: url, token: () => `t${tokens.length}` });
      await assert.rejects(use(client), { code: "unauthenticated" });
      assert.deepEqual(tokens, ["Bearer t0", "Bearer t1"]);
    });
  }

  const waits = {
    read: (client: Flotilla) => client.get("a", { wait: "9s" }),
    lock: (client: Flotilla) => client.lock("a", { wait: "9s" }),
  };
  for (const [name, use] of Object.entries(waits)) {
    test(`is replaced in a waiting ${name}, which then waits only for the rest`, async (context) => {
      const asked: number[] = [];
      const expires: Step = (request, response) => {
        asked.push(Number(/wait=(\d+)ms/.exec(request.url ?? "")?.[1]));
        void setTimeout(20).then(() => refuses(401, "unauthenticated")(request, response));
      };
      const { url, tokens } = await startGuard(context, stored, expires);
      await using client = new Flotilla({ endpoints: url, token: () => `t${tokens.length}` });
      await client.put("a", "1");
      await assert.rejects(use(client), { code: "unauthenticated" });
      assert.ok(Number(asked[1]) < Number(asked[0]), String(asked));
    });
  }

  test("is replaced each time that it expires during one long wait", async (context) => {
    const expires: Step = (request, response) =>
      void setTimeout(1100).then(() => refuses(401, "unauthenticated")(request, response));
    const { url, tokens } = await startGuard(context, expires, expires, refuses(404, "not_found"));
    await using client = new Flotilla({ endpoints: url, token: () => `t${tokens.length}` });
    assert.equal(await client.get("a", { wait: "9s" }), null);
    assert.deepEqual(tokens, ["Bearer t0", "Bearer t1", "Bearer t2"]);
  });

  test("is renewed when a watch ends because the old one has expired", async (context) => {
    const expired = { code: "unauthenticated", status: 401, retryable: false, applied: "no" };
    const { url, tokens } = await startGuard(
      context,
      streams(["synced", "p1", {}], ["error", "", expired]),
      streams(["delete", "p2", { key: "a", revision: "3" }], ["error", "", expired]),
      refuses(401, "unauthenticated"),
    );
    const token = (): string => (tokens.length === 0 ? "old" : "new");
    await using client = new Flotilla({ endpoints: url, token });
    const events: WatchEvent["type"][] = [];
    const watching = async (): Promise<void> => {
      for await (const event of client.watch({ prefix: "a" })) {
        events.push(event.type);
      }
    };
    await assert.rejects(watching(), (error) => hasCode(error, "unauthenticated"));
    assert.deepEqual(events, ["synced", "delete"]);
    assert.deepEqual(tokens, ["Bearer old", "Bearer new", "Bearer new"]);
  });
});

const readers = {
  client: tokenFile,
  command: (path: string) => tokenOf(`@${path}`) as () => string,
};
for (const [name, open] of Object.entries(readers)) {
  test(`The ${name} follows a token file, and bridges a moment without a token`, async (context) => {
    const folder = await temporaryDirectory(context);
    const path = join(folder, "token");
    let count = 0;
    const swap = (content: string, encoding: BufferEncoding = "utf8"): void => {
      writeFileSync(join(folder, `${++count}`), content, encoding);
      symlinkSync(`${count}`, `${path}.new`);
      renameSync(`${path}.new`, path);
    };
    swap("first\n");
    const token = open(path);
    const next = () => setImmediate().then(token);
    assert.equal(await next(), "first");
    swap("\ufeffsecond\r\n");
    assert.equal(await next(), "second");
    swap("");
    assert.equal(await next(), "second");
    rmSync(path);
    assert.equal(await next(), "second");
    assert.throws(() => open(path), /token/);
    swap("\ufeffthird\r", "utf16le");
    assert.equal(await next(), "third");
    swap("two words");
    await assert.rejects(next(), /one token and nothing else/);
  });
}
