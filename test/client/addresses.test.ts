// Addresses that are frozen or belong to another program, and nodes that take their time.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startServer } from "../server/support.ts";
import { flotillaWith } from "../support/command.ts";
import { listen } from "../support/sockets.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { answers, isSilent, startScriptedNode, type Step } from "./scripted-node.ts";

const calls: Readonly<Record<string, (client: Flotilla) => Promise<unknown>>> = {
  get: (client) => client.get("k"),
  put: (client) => client.put("p", "1"),
  list: (client) => Array.fromAsync(client.list({ prefix: "k" })),
  txn: (client) => client.txn({ success: [{ op: "put", key: "t", value: "1" }] }),
  batch: (client) => client.batch([{ op: "get", key: "k" }]),
  lock: async (client) => (await client.lock("l", { wait: 100 })).release(),
  upload: (client) => client.put("u", new Blob(["1"])),
  download: async (client) => (await client.download("k", { range: { start: 0 } }))?.cancel(),
  watch: (client) => client.watch({ key: "k", initial: true })[Symbol.asyncIterator]().next(),
};

function connect(context: TestContext, endpoints: readonly string[], timeout = 2000): Flotilla {
  const client = new Flotilla({ endpoints, timeout });
  context.after(() => client.close());
  return client;
}

async function startNode(context: TestContext): Promise<string> {
  const server = await startServer();
  context.after(() => server.close());
  return (await server.listen()).url;
}

async function startFrozen(context: TestContext): Promise<string> {
  const server = createServer(isSilent);
  return `http://${await listen(context, server)}`;
}

async function startForeign(context: TestContext, status: number): Promise<string> {
  const server = createServer((_request, response) => {
    response.writeHead(status, { "content-type": "text/html" }).end("<p>Hello");
  });
  return `http://${await listen(context, server)}`;
}

const answersWithValue: Step = (_request, response) => {
  response.writeHead(200, { "flotilla-revision": "1" }).end("value");
};

function late(ms: number, step: Step): Step {
  return (request, response) => void setTimeout(() => step(request, response), ms);
}

test("the command passes a frozen first address with a short timeout", async (context) => {
  const healthy = await startScriptedNode(context, answersWithValue);
  const flotilla = flotillaWith(await temporaryDirectory(context));
  const endpoints = `--endpoints=${await startFrozen(context)},${healthy.url}`;
  const { stdout, stderr } = await flotilla("get", "k", "--timeout=2.4s", endpoints);
  assert.equal(stdout, "value", stderr);
});

test("the command sends no write to a frozen first address", async (context) => {
  const frozen = await startScriptedNode(context, () => {});
  const healthy = await startScriptedNode(context, answers(201, { revision: "1" }));
  const flotilla = flotillaWith(await temporaryDirectory(context));
  const { code, stderr } = await flotilla(
    "put",
    "k",
    "v",
    `--endpoints=${frozen.url},${healthy.url}`,
  );
  assert.equal(code, 0, stderr);
  assert.deepEqual(frozen.keys.filter(Boolean), []);
});

test("a short timeout is not split between slow addresses", async (context) => {
  const first = await startScriptedNode(context, late(750, answersWithValue));
  const second = await startScriptedNode(context, late(750, answersWithValue));
  const endpoints = [first.url, second.url];
  assert.equal((await connect(context, endpoints, 2100).get("k"))?.text(), "value");
  assert.deepEqual(second.keys, []);
});

for (const status of [404, 200]) {
  test(`errors name the address of a foreign server that answers ${status}`, async (context) => {
    const url = await startForeign(context, status);
    // A watch that has got an answer goes on trying, and tells its listener why.
    const ending = Object.entries(calls).filter(([name]) => name !== "watch" || status !== 200);
    for (const [name, call] of ending) {
      await assert.rejects(call(connect(context, [url], 500)), { message: new RegExp(url) }, name);
    }
  });
}

for (const status of [404, 200]) {
  test(`after a foreign server's ${status}, a client turns to its next address`, async (context) => {
    const healthy = await startScriptedNode(context, answersWithValue);
    const client = connect(context, [await startForeign(context, status), healthy.url]);
    await assert.rejects(client.get("k"), { code: "bad_answer" });
    assert.equal((await client.get("k"))?.text(), "value");
  });
}

test("a value that is a page is not taken for a foreign server", async (context) => {
  const client = connect(context, [await startNode(context)]);
  await client.put("page", "<p>Hello", { contentType: "text/html" });
  assert.equal((await client.get("page"))?.text(), "<p>Hello");
});

test("`namespace delete` waits for a node that waits for its target, and warns", async (context) => {
  const unarchived = "the target is away";
  const node = await startScriptedNode(
    context,
    late(2200, answers(200, { deleted: true, unarchived })),
  );
  const flotilla = flotillaWith(await temporaryDirectory(context));
  const words = ["namespace", "delete", "shop", "--yes", "--timeout=1s"];
  const { code, stderr } = await flotilla(...words, `--endpoints=${node.url}`);
  assert.equal(code, 0, stderr);
  assert.match(stderr, /Warning: continuous backup may lack its last changes: the target is away/);
});

test("`get --wait` asks the node to wait, beyond its timeout", async (context) => {
  const node = await startScriptedNode(context, (request, response) => {
    const answer = () => response.writeHead(200, { "flotilla-revision": "1" }).end(request.url);
    setTimeout(answer, 700);
  });
  const flotilla = flotillaWith(await temporaryDirectory(context));
  const words = ["get", "k", "--wait=0.5m", "--timeout=500ms", `--endpoints=${node.url}`];
  const { stdout, stderr } = await flotilla(...words);
  assert.match(stdout, /[?&]wait=30000ms/, stderr);
});
