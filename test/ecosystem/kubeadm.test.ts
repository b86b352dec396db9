import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { limits } from "../support/limits.ts";
import { run } from "../support/run.ts";
import { listen } from "../support/sockets.ts";
import { pathOf, Programs, whyMissing } from "./support/programs.ts";
import { startFlotilla } from "./support/servers.ts";

const skip = whyMissing("kubernetes-server", "kubeadm");

test("kubeadm accepts a namespace as its external etcd", { skip }, async (t) => {
  const { directory } = await Programs.open(t);
  // Without a PATH, kubeadm cannot run modprobe or systemctl. A dry run pulls no image.
  const env = { PATH: directory, HOME: directory, KUBEADM_INIT_DRYRUN_DIR: directory };
  const kubeadm = (...args: string[]) =>
    run(pathOf("kubernetes-server", "kubeadm"), args, { env, timeoutMs: limits.jobMs });
  const kubernetesVersion = (await kubeadm("version", "-o", "short")).stdout.trim();
  const complaintsAbout = async (endpoint: string) => {
    const apiVersion = "kubeadm.k8s.io/v1beta4";
    const documents = [
      {
        apiVersion,
        kind: "InitConfiguration",
        // kubeadm does not contact this address, and looks up no name that is an address.
        localAPIEndpoint: { advertiseAddress: "192.0.2.1" },
        nodeRegistration: {
          name: "127.0.0.1",
          criSocket: `unix://${directory}/none.sock`,
          imagePullPolicy: "Never",
        },
      },
      {
        apiVersion,
        kind: "ClusterConfiguration",
        kubernetesVersion,
        etcd: { external: { endpoints: [`http://${endpoint}`] } },
      },
    ];
    const config = join(directory, "kubeadm.yaml");
    await writeFile(config, documents.map((each) => JSON.stringify(each)).join("\n---\n"));
    const flags = [`--config=${config}`, "--dry-run", "--ignore-preflight-errors=all"];
    const { code, stdout, stderr } = await kubeadm("init", "phase", "preflight", ...flags);
    assert.equal(code, 0, stderr);
    return `${stdout}\n${stderr}`.split("\n").filter((line) => line.includes("ExternalEtcd"));
  };

  const old = createServer((_, response) => response.end('{"etcdserver":"3.5.16"}'));
  const [complaint = ""] = await complaintsAbout(await listen(t, old));
  assert.match(complaint, /only supports external etcd version/);
  t.diagnostic(complaint);
  assert.deepEqual(await complaintsAbout((await startFlotilla(t, 1)).endpoints.join()), []);
});
