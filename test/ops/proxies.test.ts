import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer, get, type IncomingMessage, request } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { describe, test, type TestContext } from "node:test";
import { chromium } from "playwright-core";
import { sayClosed } from "../../server/protocols/http/kit/closed-cluster.ts";
import { startServer } from "../server/support.ts";
import { freePorts } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { whyNoProgram } from "./support/debian-program.ts";
import {
  proxyAddress,
  type ProxyName,
  shippedConfig,
  startProxy,
  whyNoProxy,
} from "./support/proxies.ts";

async function startNode(context: TestContext) {
  const server = await startServer({ httpTrustedProxies: [{ address: "127.0.0.1", bits: 32 }] });
  context.after(() => {
    server.app.fastify.server.closeAllConnections();
    return server.close();
  });
  return { server, port: (await server.listen()).port };
}

async function startShipped(context: TestContext, name: ProxyName, ports: readonly number[]) {
  return startProxy(context, name, await shippedConfig(name, ports));
}

for (const name of ["nginx", "haproxy"] as const) {
  const skip = (await whyNoProxy(name)) ?? false;
  describe(`The shipped configuration of ${name}`, { skip }, () => {
    test("passes paths, large values, links, streams and addresses", async (context) => {
      const { server, port } = await startNode(context);
      const url = await startShipped(context, name, [port, port, port]);
      const body = "x".repeat(1024 * 1024);
      for (const base of [url, `${url}/flotilla`]) {
        await fetch(`${base}/v1/kv//a//b%2F%2Fc`, { method: "PUT", body });
        assert.equal((await server.request({ url: "/v1/kv//a//b//c" })).body, body);
        await server.request({ method: "DELETE", url: "/v1/kv//a//b//c" });
      }

      const { body: stream } = await fetch(`${url}/flotilla/v1/watch?prefix=k`);
      await server.request({ method: "PUT", url: "/v1/kv/k1", payload: "first" });
      await server.request({ method: "PUT", url: "/v1/kv/k2", payload: "second" });
      let events = "";
      for await (const part of stream ?? []) {
        events += Buffer.from(part).toString();
        if (events.includes("second")) {
          break;
        }
      }
      assert.match(events, /second/);

      const page = await fetch(`${url}/flotilla/v1/kv?prefix=k&limit=1`);
      assert.match(page.headers.get("link") ?? "", /^<\/flotilla\/v1\/kv\?prefix=k&limit=1&cursor/);
      assert.equal((await fetch(`${url}/flotilla`)).url, `${url}/flotilla/`);

      const headers = { "x-forwarded-for": "192.0.2.1" };
      await server.request({ method: "PUT", url: "/v1/kv/q/1", payload: "job" });
      const taking = get(`${url}/v1/queues/q/`, {
        method: "POST",
        localAddress: "127.0.0.2",
        headers,
      });
      const [taken] = (await once(taking, "response")) as [IncomingMessage];
      assert.partialDeepStrictEqual(await json(taken), { owner: "127.0.0.2" });
    });

    test("passes the longest JWT as a password, and beside a long key", async (context) => {
      const node = createServer({ maxHeaderSize: 32 * 1024 }, ({ headers }, response) =>
        response.end(headers.authorization),
      );
      await once(node.listen(0, "127.0.0.1"), "listening");
      context.after(() => node.close().closeAllConnections());
      const { port } = node.address() as AddressInfo;
      const url = await startShipped(context, name, [port, port, port]);
      const jwt = "x".repeat(14 * 1024);
      const path = `/flotilla/v1/kv/${"%C3%A4".repeat(512)}`;
      for (const authorization of [`Bearer ${jwt}`, `Basic ${btoa(`terraform:${jwt}`)}`]) {
        const answer = await fetch(url + path, { headers: { authorization } });
        assert.deepEqual([answer.status, (await answer.text()) === authorization], [200, true]);
      }
    });

    test("ends the connection of a closed cluster's client", async (context) => {
      const node = createServer((_request, response) => {
        sayClosed(response);
        response.writeHead(200, { "content-length": 0 }).end();
      });
      context.after(() => node.close());
      await once(node.listen(0, "127.0.0.1"), "listening");
      const { port } = node.address() as AddressInfo;
      const config = await shippedConfig(name, [port, port, port]);
      const url = await startProxy(context, name, config.replace(/(keepalive_time \d+)s/, "$1ms"));
      await eventually("an answer ends its connection", limits.settleMs, async () => {
        const [answer] = (await once(get(url), "response")) as [IncomingMessage];
        await once(answer.resume(), "end");
        return answer.headers.connection === "close" || null;
      });
    });

    test("sends a write to another node if the first is down", async (context) => {
      const { server, port } = await startNode(context);
      const url = await startShipped(context, name, [await freePorts(1), port, port]);
      for (const key of ["a", "b", "c"]) {
        const answer = await fetch(`${url}/flotilla/v1/kv/${key}`, { method: "PUT", body: key });
        assert.equal(answer.status, 201);
        assert.equal((await server.request({ url: `/v1/kv/${key}` })).body, key);
      }
      const fresh = await startShipped(context, name, [await freePorts(1), port, port]);
      const body = randomBytes(2 * 1024 * 1024);
      assert.equal((await fetch(`${fresh}/v1/kv/big`, { method: "PUT", body })).status, 201);
      assert.ok((await server.request({ url: "/v1/kv/big" })).rawPayload.equals(body));
    });

    test("passes a large value on while it arrives, and a range of it", async (context) => {
      const { server, port } = await startNode(context);
      const url = await startShipped(context, name, [port, port, port]);
      const value = randomBytes(17 * 1024 * 1024);
      for (const headers of [{ "content-length": value.length }, {}]) {
        const isStoring = Promise.withResolvers<void>();
        server.service.intercept = (_context, { type }) => {
          if (type === "chunk_put") {
            isStoring.resolve();
          }
        };
        const upload = request(`${url}/flotilla/v1/kv//big`, { method: "PUT", headers });
        upload.write(value.subarray(0, -1));
        await isStoring.promise;
        const [answer] = (await once(upload.end(value.subarray(-1)), "response")) as [
          IncomingMessage,
        ];
        assert.partialDeepStrictEqual(await json(answer), {
          large: { sha256: hash("sha256", value) },
        });
      }
      const end = await fetch(`${url}/v1/kv//big`, { headers: { range: "bytes=-9" } });
      assert.deepEqual(Buffer.from(await end.bytes()), value.subarray(-9));
    });

    test("does not repeat a write that a node has received", async (context) => {
      const writes: string[] = [];
      const dying = createServer(({ method = "", socket }, response) => {
        if (method === "GET") {
          response.end();
        } else {
          writes.push(method);
          socket.destroy();
        }
      });
      await once(dying.listen(0, "127.0.0.1"), "listening");
      context.after(() => dying.close().closeAllConnections());
      const { port } = dying.address() as AddressInfo;
      const url = await startShipped(context, name, [port, port, port]);
      for (const method of ["PUT", "DELETE"]) {
        assert.equal((await fetch(`${url}/v1/kv/a`, { method })).status, 502);
      }
      for (const body of [Buffer.alloc(1_000_000), new Blob(["short"]).stream()]) {
        // The first proxy has given up on the nodes that failed.
        const fresh = await startShipped(context, name, [port, port, port]);
        // The proxy may close the connection before the client has read the 502.
        await fetch(`${fresh}/v1/kv/a`, { method: "PUT", body, duplex: "half" }).catch(() => {});
      }
      assert.deepEqual(writes, ["PUT", "DELETE", "PUT", "PUT"]);
    });
  });
}

const noHaproxy = (await whyNoProxy("haproxy")) ?? false;

test("the default checks of HAProxy succeed", { skip: noHaproxy }, async (context) => {
  const { port } = await startNode(context);
  const backends = ["", "/readyz", "HEAD /livez"].map(
    (check, at) =>
      `backend b${at}\n option httpchk ${check}\n server n 127.0.0.1:${port} check inter 500ms\n`,
  );
  const config = `defaults\n mode http\n timeout connect 1m\n timeout client 1m\n timeout server 1m
frontend stats\n bind ${proxyAddress}\n stats uri /\n${backends.join("")}`;
  const url = await startProxy(context, "haproxy", config);
  await eventually("all checks have passed", limits.settleMs, async () => {
    const table = await (await fetch(`${url}/;csv`)).text();
    return table.match(/L7OK,200/g)?.length === backends.length || null;
  });
});

const noBrowser = (await whyNoProxy("nginx")) ?? (await whyNoProgram("chromium")) ?? false;

test("the dashboard and /docs work below a path prefix", { skip: noBrowser }, async (context) => {
  const { server, port } = await startNode(context);
  // This proxy changes paths, and does not tell the node about the prefix.
  const pass = `proxy_pass http://127.0.0.1:${port}/;`;
  const config = `server { listen ${proxyAddress}; location /store/ { ${pass} } }`;
  const base = `${await startProxy(context, "nginx", config)}/store/`;
  const args = ["--no-sandbox"];
  const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args });
  context.after(() => browser.close());
  const page = await browser.newPage();
  page.setDefaultTimeout(limits.settleMs);
  const strays: string[] = [];
  page.on("request", (request) => {
    if (request.url().startsWith("http") && !request.url().startsWith(base)) {
      strays.push(request.url());
    }
  });

  const put = { method: "PUT", headers: { "content-type": "text/plain" } } as const;
  await server.request({ ...put, url: "/v1/kv//config", payload: "with a slash" });
  await server.request({ ...put, url: "/v1/kv/config", payload: "without" });
  await page.goto(`${base}#/keys`);
  await page.getByRole("link", { name: "/", exact: true }).click();
  await page.locator('a[href$="key=/config"]').click();
  await page.getByText("with a slash").waitFor();

  await page.getByRole("link", { name: "API", exact: true }).click();
  await page.waitForSelector(".opblock");
  await page.goto(`${base}docs/`);
  const operation = page.locator('.opblock[id$="-putKey"]');
  await operation.locator(".opblock-summary-control").click();
  await operation.locator(".execute").click();
  const status = operation.locator(".live-responses-table td.response-col_status").last();
  await status.getByText(/^20[01]/).waitFor();
  assert.deepEqual(strays, []);
});
