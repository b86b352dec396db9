import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { ApiServer } from "../ecosystem/support/api-server.ts";
import { pathOf, Programs } from "../ecosystem/support/programs.ts";
import { startEtcd } from "../ecosystem/support/servers.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { tags } from "./images.ts";

/** Where Debian has the plugins for the networks of pods. */
export const cniFolder = "/usr/lib/cni";

/** The address of the bridge that isolate.sh has created. */
export const address = "10.244.0.1";
const podNetwork = "10.244.0.0/24";

/** Starts a Kubernetes of one machine with the images of an archive. */
async function startKubernetes(programs: Programs, images: string, cgroup: string): Promise<void> {
  const flags = [
    "--endpoint-reconciler-type=lease",
    "--kubelet-preferred-address-types=InternalIP",
  ];
  const api = await ApiServer.start(programs, [await startEtcd(programs)], flags, address);
  await writeFile(join(programs.directory, "kubeconfig"), api.kubeconfig);
  await startContainerd(programs, images);
  await startKubelet(programs, cgroup);
  await startControllers(programs);
  await programs.until("a machine that takes pods", async () => {
    const template = "{.status.conditions[?(@.type=='Ready')].status}{.spec.taints}";
    await api.kubectl("get", "serviceaccount/default");
    return (await api.kubectl("get", "node/machine", `--output=jsonpath=${template}`)) === "True";
  });
}

async function startContainerd(programs: Programs, images: string): Promise<void> {
  const { directory } = programs;
  const ipam = { type: "host-local", subnet: podNetwork, routes: [{ dst: "0.0.0.0/0" }] };
  const bridge = { type: "bridge", bridge: "pods", isGateway: true, hairpinMode: true, ipam };
  await mkdir(join(directory, "cni"));
  await writeFile(
    join(directory, "cni/pods.conflist"),
    JSON.stringify({ cniVersion: "0.4.0", name: "pods", plugins: [bridge] }),
  );
  await writeFile(
    join(directory, "containerd.toml"),
    `version = 2
root = "${directory}/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "flotilla:${tags.pause}"
restrict_oom_score_adj = true
cni = { bin_dir = "${cniFolder}", conf_dir = "${directory}/cni" }
`,
  );
  programs.start("containerd", ["--config=containerd.toml", "--log-level=warn"]);
  const ctr = (...args: string[]): Promise<string> =>
    runWell("ctr", ["--namespace=k8s.io", ...args], { timeoutMs: limits.jobMs });
  await programs.until("the start of containerd", async () => (await ctr("version")) !== "");
  await ctr("images", "import", images);
}

async function startKubelet(programs: Programs, cgroup: string): Promise<void> {
  const config = {
    apiVersion: "kubelet.config.k8s.io/v1beta1",
    kind: "KubeletConfiguration",
    address,
    authentication: { anonymous: { enabled: true }, webhook: { enabled: false } },
    authorization: { mode: "AlwaysAllow" },
    cgroupRoot: cgroup,
    clusterDNS: [address],
    clusterDomain: "cluster.local",
    resolvConf: "",
    failSwapOn: false,
    failCgroupV1: false,
    oomScoreAdj: 0,
    volumePluginDir: "/var/lib/kubelet/volume-plugins",
    // A full disk must not make the kubelet evict pods, or delete images that it cannot pull again.
    evictionHard: { "memory.available": "100Mi" },
    imageGCHighThresholdPercent: 100,
  };
  await writeFile(join(programs.directory, "kubelet.json"), JSON.stringify(config));
  programs.start(pathOf("kubernetes-server", "kubelet"), [
    "--config=kubelet.json",
    "--kubeconfig=kubeconfig",
    `--node-ip=${address}`,
  ]);
}

async function startControllers(programs: Programs): Promise<void> {
  const common = ["--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false"];
  programs.start(pathOf("kubernetes-server", "kube-scheduler"), [
    ...common,
    // The scheduler can miss that a claim has been bound, and would look again after five minutes.
    "--pod-max-in-unschedulable-pods-duration=5s",
  ]);
  programs.start(pathOf("kubernetes-server", "kube-controller-manager"), [
    ...common,
    "--service-account-private-key-file=accounts.key",
    "--root-ca-file=apiserver.crt",
    "--flex-volume-plugin-dir=volumes",
  ]);
  programs.start(pathOf("kubernetes-server", "kube-proxy"), [
    "--kubeconfig=kubeconfig",
    `--cluster-cidr=${podNetwork}`,
    // The limit of tracked connections belongs to the whole machine.
    "--conntrack-max-per-core=0",
    "--oom-score-adj=0",
  ]);
  await writeFile(
    join(programs.directory, "Corefile"),
    `.:53 {\n bind ${address}\n kubernetes cluster.local {\n  kubeconfig kubeconfig own\n }\n}\n`,
  );
  programs.start(pathOf("coredns"), ["-conf", "Corefile"]);
}

// The program that cli.ts runs in new namespaces: machine.ts DIRECTORY CGROUP. When Kubernetes
// takes pods, the file `ready` names the folder of its kubeconfig.
if (import.meta.main) {
  assert.equal(process.ppid, 1, "run `npm run test:kubernetes`, which isolates this program");
  const [directory = "", cgroup = ""] = process.argv.slice(2);
  // cli.ts removes the directory, when the mounts in it have ended together with their namespace.
  const programs = await Programs.open({ after: () => {} });
  await startKubernetes(programs, join(directory, "images.tar"), cgroup);
  await writeFile(join(directory, "ready"), programs.directory);
}
