import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:http2";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { Etcd3 } from "etcd3";
import { freePorts, startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { callOnce, endOf, frameOf, openCall } from "./raw-calls.ts";

const KiB = 1024;
const times = <T>(count: number, make: (at: number) => T) =>
  Array.from({ length: count }, (_, at) => make(at));
const outcomes = async (calls: Promise<string>[]) => [...new Set(await Promise.all(calls))];
const putOf = (bytes: number) =>
  frameOf("PutRequest", { key: Buffer.from("k"), value: Buffer.alloc(bytes) });

test("with default settings, the limits of a node slow a client of etcd down", async (context) => {
  const etcdBasePorts = { default: await freePorts(1) };
  const { cluster, urls } = await startCluster(context, { nodes: 1, shards: 1, etcdBasePorts });
  const url = cluster.nodes[0]?.etcd["default"] ?? "";
  const client = new Etcd3({ hosts: url });
  context.after(() => client.close());
  await client.put("first").value("");
  const open = async () => {
    const session = connect(url, { maxSessionMemory: 1000 });
    context.after(() => session.destroy());
    await once(session, "remoteSettings");
    return session;
  };
  const session = await open();
  const step = (name: string, run: () => Promise<void>) =>
    context.test(name, { timeout: limits.jobMs }, run);

  await step("100 puts of 256 KiB at once succeed, and so do 40 of 1.4 MiB", async () => {
    for (const [count, frame] of [
      [100, putOf(256 * KiB)],
      [40, putOf(1400 * KiB)],
    ] as const) {
      const calls = times(count, () => callOnce(session, "KV/Put", frame));
      assert.deepEqual(await outcomes(calls), ["0 OK"]);
    }
  });

  await step("large puts succeed when they are compressed or JSON, too", async () => {
    const packed = gzipSync(putOf(512 * KiB).subarray(5));
    const frame = Buffer.concat([Buffer.of(1, 0, 0, packed.length >> 8, packed.length), packed]);
    const gzip = { "grpc-encoding": "gzip" };
    const body = JSON.stringify({ key: "aw==", value: "A".repeat(680 * KiB) });
    const post = async () => {
      const response = await fetch(`${url}/v3/kv/put`, { method: "POST", body });
      return (await response.text()).includes("revision") ? "0 OK" : `${response.status}`;
    };
    const calls = [
      ...times(30, () => callOnce(session, "KV/Put", frame, gzip)),
      ...times(30, post),
    ];
    assert.deepEqual(await outcomes(calls), ["0 OK"]);
  });

  await step("more calls than one address may have in progress wait for their turn", async () => {
    const sessions = await Promise.all(times(6, open));
    // A call is in progress from its headers on.
    const streams = sessions.flatMap((each) => times(500, () => openCall(each, "KV/Put").resume()));
    const ends = streams.map(endOf);
    await Promise.all(sessions.map((each) => new Promise((done) => each.ping(done))));
    streams.forEach((stream) => stream.end(putOf(1)));
    assert.deepEqual(await outcomes(ends), ["0 OK"]);
  });

  await step(
    "half-sent requests delay large ones until their deadline, not small ones",
    async () => {
      const large = putOf(1400 * KiB);
      const stuck = times(20, () => openCall(session, "KV/Put"));
      stuck.forEach((stream) => stream.write(large.subarray(0, KiB)));
      assert.equal(await callOnce(session, "KV/Put", putOf(1)), "0 OK");
      const late = await callOnce(session, "KV/Put", large, { "grpc-timeout": "100m" });
      assert.match(late, /^14 .*nothing was done|^4 /);
      const patient = callOnce(session, "KV/Put", large);
      stuck.forEach((stream) => stream.destroy());
      assert.equal(await patient, "0 OK");
    },
  );

  await step("an event of 1 MiB reaches 100 streams, although only 72 have room", async () => {
    const create = frameOf("WatchRequest", { create_request: { key: Buffer.from("k") } });
    const streams = times(100, () => openCall(session, "Watch/Watch").end(create));
    await Promise.all(streams.map((stream) => once(stream, "data")));
    streams.forEach((stream) => stream.pause());
    for (const bytes of [1024 * KiB, KiB]) {
      assert.equal(await callOnce(session, "KV/Put", putOf(bytes)), "0 OK");
    }
    const receive = async (stream: (typeof streams)[number]) => {
      let bytes = 0;
      for await (const chunk of stream) {
        if ((bytes += chunk.length) > 1025 * KiB) {
          return "both events";
        }
      }
      return "ended";
    };
    assert.deepEqual(await outcomes(streams.map(receive)), ["both events"]);
  });

  await step("5,000 renewals at once over 100 streams are all answered", async () => {
    const { ID } = await client.leaseClient.leaseGrant({ TTL: 600, ID: "7" });
    const renewals = Buffer.concat(times(50, () => frameOf("LeaseRequest", { ID: +ID })));
    const calls = times(100, () => callOnce(session, "Lease/LeaseKeepAlive", renewals));
    assert.deepEqual(await outcomes(calls), ["0 OK"]);
  });

  await step("etcd3 keeps 2,050 leases, each on a stream, and still makes calls", async () => {
    const leases = times(2050, () => client.lease(600));
    try {
      await Promise.all(
        leases.map((lease) => new Promise((done) => lease.on("keepaliveSucceeded", done))),
      );
      assert.equal(await client.get("first").string(), "");
    } finally {
      leases.forEach((lease) => lease.release());
    }
  });

  await step("the calls leave no memory behind", async () => {
    await eventually("only connections count", limits.stepMs, async () => {
      const metrics = await (await fetch(`${urls[0]}/metrics`)).text();
      return Number(/^flotilla_\w*held_bytes\S* (\d+)/m.exec(metrics)?.[1]) < 3000 * KiB || null;
    });
  });
});
