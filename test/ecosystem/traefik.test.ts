import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test, type TestContext } from "node:test";
import { freePorts } from "../support/cluster.ts";
import { listen } from "../support/sockets.ts";
import { pathOf, Programs, whyMissing } from "./support/programs.ts";
import { etcdctl, startFlotilla } from "./support/servers.ts";

async function startBackend(context: TestContext, name: string): Promise<string> {
  const server = createServer((_, response) => response.end(name));
  return `http://${await listen(context, server)}`;
}

const skip = whyMissing("traefik") || whyMissing("etcd", "etcdctl");

test("Traefik follows a route that changes", { skip }, async (t) => {
  const programs = await Programs.open(t);
  const { endpoints } = await startFlotilla(t, 3);
  const ctl = async (...args: string[]) => {
    const { code, stderr } = await etcdctl(endpoints, ...args);
    assert.equal(code, 0, stderr);
  };
  const backend = "traefik/http/services/shop/loadbalancer/servers/0/url";
  await ctl("put", "traefik/http/routers/shop/rule", "PathPrefix(`/shop`)");
  await ctl("put", "traefik/http/routers/shop/service", "shop");
  await ctl("put", backend, await startBackend(t, "blue"));
  const port = await freePorts(1);
  programs.start(pathOf("traefik"), [
    `--providers.etcd.endpoints=${endpoints.join(",")}`,
    `--entrypoints.web.address=127.0.0.1:${port}`,
    "--global.checknewversion=false",
    "--global.sendanonymoususage=false",
  ]);
  const answers = (path: string, expected: string) =>
    programs.until(`the answer "${expected}" at ${path}`, async () => {
      return (await (await fetch(`http://127.0.0.1:${port}${path}`)).text()).startsWith(expected);
    });
  await answers("/shop", "blue");
  await ctl("put", backend, await startBackend(t, "green"));
  await answers("/shop", "green");
  await ctl("put", "traefik/http/routers/shop/rule", "PathPrefix(`/store`)");
  await answers("/store", "green");
  await answers("/shop", "404");
});
