import assert from "node:assert/strict";
import { test } from "node:test";
import { ApiServer, type Resource } from "./support/api-server.ts";
import { Programs, whyMissing } from "./support/programs.ts";
import { etcdctl, type Served, startFlotilla, untilReadable } from "./support/servers.ts";

const skip =
  whyMissing("kubernetes-server", "kube-apiserver") ||
  whyMissing("kubernetes-client", "kubectl") ||
  whyMissing("etcd", "etcdctl");
const maps = "/api/v1/namespaces/default/configmaps";
const names = Array.from({ length: 1000 }, (_, at) => `map-${String(at).padStart(4, "0")}`);
const namesOf = ({ items }: Resource) => items.map(({ metadata }) => metadata.name);

for (const hasCache of [true, false]) {
  test(`kube-apiserver ${hasCache ? "with" : "without"} its watch cache`, { skip }, async (t) => {
    const programs = await Programs.open(t);
    const served = await startFlotilla(t, 3);
    const api = await ApiServer.start(programs, served.endpoints, [
      `--watch-cache=${hasCache}`,
      "--event-ttl=5s",
      "--lease-reuse-duration-seconds=1",
      "--etcd-compaction-interval=20s",
    ]);
    const first = (await api.must("GET", maps)).metadata.resourceVersion;

    await t.test("create, update, conflict, delete and watch", () => lifeOfAnObject(api));
    await t.test("custom resources", () => customResources(api, programs));
    await t.test("events expire", () => expiringEvent(api, programs));
    await t.test("1,000 ConfigMaps while each node is killed", () => kills(api, programs, served));
    await t.test("a list in pages shows one revision", () => pages(api));
    await t.test("compaction ends old versions", async () => {
      const old = `${maps}?limit=1&resourceVersion=${first}&resourceVersionMatch=Exact`;
      await programs.until("compaction", async () => (await api.send("GET", old)).status === 410);
      const { stderr } = await etcdctl(served.endpoints, "get", "any", `--rev=${first}`);
      assert.match(stderr, /required revision has been compacted/);
      assert.equal((await api.must("GET", maps)).items.length, names.length);
    });
  });
}

async function lifeOfAnObject(api: ApiServer) {
  const { resourceVersion } = (await api.must("GET", maps)).metadata;
  const object = { metadata: { name: "one" }, data: { colour: "red" } };
  const created = await api.must("POST", maps, object);
  assert.equal((await api.send("POST", maps, object)).status, 409);
  await api.must("PUT", `${maps}/one`, { ...created, data: { colour: "green" } });
  const stale = await api.send("PUT", `${maps}/one`, { ...created, data: { colour: "blue" } });
  assert.equal(stale.status, 409);
  assert.equal(await api.kubectl("get", "configmap/one", "-o=jsonpath={.data.colour}"), "green");
  await api.kubectl("delete", "configmap/one");
  assert.equal((await api.send("GET", `${maps}/one`)).status, 404);
  const events = await api.events(maps, resourceVersion, 3);
  assert.deepEqual(events, ["ADDED one", "MODIFIED one", "DELETED one"]);
}

async function customResources(api: ApiServer, programs: Programs) {
  const schema = { openAPIV3Schema: { type: "object", properties: { data: { type: "object" } } } };
  await api.must("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
    metadata: { name: "boats.example.com" },
    spec: {
      group: "example.com",
      scope: "Cluster",
      names: { plural: "boats", kind: "Boat" },
      versions: [{ name: "v1", served: true, storage: true, schema }],
    },
  });
  const boats = "/apis/example.com/v1/boats";
  await programs.until("the new kind", async () => (await api.send("GET", boats)).status === 200);
  const { resourceVersion } = (await api.must("GET", boats)).metadata;
  const boat = { apiVersion: "example.com/v1", kind: "Boat", metadata: { name: "dinghy" } };
  const created = await api.must("POST", boats, boat);
  await api.must("PUT", `${boats}/dinghy`, { ...created, data: {} });
  assert.deepEqual(namesOf(await api.must("GET", boats)), ["dinghy"]);
  assert.deepEqual(await api.events(boats, resourceVersion, 2), [
    "ADDED dinghy",
    "MODIFIED dinghy",
  ]);
}

async function expiringEvent(api: ApiServer, programs: Programs) {
  const events = "/api/v1/namespaces/default/events";
  const involvedObject = { kind: "ConfigMap", namespace: "default", name: "one" };
  await api.must("POST", events, { metadata: { name: "brief" }, involvedObject });
  await api.must("GET", `${events}/brief`);
  await programs.until("the end of the event", async () => {
    return (await api.send("GET", `${events}/brief`)).status === 404;
  });
}

/** Kills and restarts each node in turn, so that one of the kills hits the leader. */
async function kills(api: ApiServer, programs: Programs, { cluster, endpoints }: Served) {
  const { resourceVersion } = (await api.must("GET", maps)).metadata;
  const create = async (name: string) => {
    let isUnknown = false;
    await programs.until(`the creation of ${name}`, async () => {
      const object = { metadata: { name }, data: { name, filler: "x".repeat(1000) } };
      const { status } = await api.send("POST", maps, object);
      isUnknown ||= status >= 500;
      return status === 201 || (status === 409 && isUnknown);
    });
  };
  const createAll = async (waiting: string[]) => {
    const writer = async () => {
      for (let name = waiting.shift(); name !== undefined; name = waiting.shift()) {
        await create(name);
      }
    };
    await Promise.all(Array.from({ length: 8 }, writer));
  };
  const write = async () => {
    for (const [at, { id }] of cluster.nodes.entries()) {
      const waiting = names.filter((_, index) => index % 3 === at);
      const killed = programs.until("some writes", () => waiting.length < 250);
      await Promise.all([createAll(waiting), killed.then(() => cluster.kill(id))]);
      await cluster.restart(id);
      await untilReadable(endpoints[at] ?? "");
    }
  };
  const [events] = await Promise.all([api.events(maps, resourceVersion, names.length), write()]);
  assert.deepEqual(
    events.toSorted(),
    names.map((name) => `ADDED ${name}`),
  );
  const { items } = await api.must("GET", maps);
  assert.deepEqual(
    items.map(({ data }) => data?.["name"]),
    names,
  );
}

async function pages(api: ApiServer) {
  let page = await api.must("GET", `${maps}?limit=300`);
  const { resourceVersion } = page.metadata;
  const listed = namesOf(page);
  await api.must("DELETE", `${maps}/map-0900`);
  await api.must("POST", maps, { metadata: { name: "map-0500-late" } });
  while (page.metadata.continue !== undefined) {
    assert.equal(page.metadata.remainingItemCount, names.length - listed.length);
    page = await api.must("GET", `${maps}?limit=300&continue=${page.metadata.continue}`);
    assert.equal(page.metadata.resourceVersion, resourceVersion);
    listed.push(...namesOf(page));
  }
  assert.deepEqual(listed, names);
}
