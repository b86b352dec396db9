import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { type Api, httpsApi } from "../../deploy/helm/flotilla/hooks/api.ts";
import { pathOf, type Programs } from "../ecosystem/support/programs.ts";
import { type Ended, run, runWell } from "../ops/support/run.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { root } from "../tiers.ts";

export const chart = join(root, "deploy/helm/flotilla");

/** What the scenarios want to know about a pod. */
export interface Pod {
  readonly name: string;
  readonly uid: string;
  readonly image: string;
  readonly isReady: boolean;
}

/** One cluster of Flotilla in Kubernetes, and the commands of its operator. */
export class Release {
  readonly name: string;
  readonly namespace: string;
  readonly #options: Parameters<typeof run>[2];

  constructor(programs: Programs, name: string, namespace: string) {
    this.name = name;
    this.namespace = namespace;
    const env = {
      ...programs.env,
      PATH: `${dirname(pathOf("kubernetes-client", "kubectl"))}:${programs.env["PATH"]}`,
      KUBECONFIG: join(programs.directory, "kubeconfig"),
    };
    this.#options = { env, cwd: programs.directory, timeoutMs: 4 * limits.jobMs };
  }

  run(program: string, ...args: string[]): Promise<string> {
    return runWell(program, args, this.#options);
  }

  kubectl(...args: string[]): Promise<string> {
    return this.run("kubectl", `--namespace=${this.namespace}`, ...args);
  }

  /** Runs the command `flotilla` in the first pod. */
  flotilla(...args: string[]): Promise<string> {
    return this.kubectl("exec", `${this.name}-0`, "-c", "flotilla", "--", "flotilla", ...args);
  }

  /** Installs or upgrades the chart, and keeps earlier values. Resolves also after a failure. */
  tryHelm(...flags: string[]): Promise<Ended> {
    const upgrade = ["upgrade", "--install", "--reuse-values", this.name, chart];
    // Seven nodes must fit on two cores, and no image comes from a registry.
    const values = "--set=requests.cpu=100m,image.pullPolicy=Never";
    const args = [...upgrade, `--namespace=${this.namespace}`, values, ...flags];
    return run(pathOf("kubernetes-helm", "helm"), args, this.#options);
  }

  async helm(...flags: string[]): Promise<void> {
    const { code, stderr } = await this.tryHelm(...flags);
    assert.equal(code, 0, stderr);
  }

  /** Returns the pods of the voters. */
  async pods(): Promise<readonly Pod[]> {
    const fields = [
      "{.metadata.name} {.metadata.uid} {.spec.containers[0].image}",
      "{.metadata.deletionTimestamp}{.status.conditions[?(@.type=='Ready')].status}",
    ];
    const output = `--output=jsonpath={range .items[*]}${fields.join(" ")}{"\\n"}{end}`;
    const lines = await this.kubectl("get", "pods", this.selector, output);
    return (lines.match(/.+/g) ?? []).map((line) => {
      const [name = "", uid = "", image = "", ready] = line.split(" ");
      return { name, uid, image, isReady: ready === "True" };
    });
  }

  get selector(): string {
    return `--selector=app.kubernetes.io/name=${this.name}`;
  }

  /** Waits until there are exactly `count` pods, all of them ready. */
  async untilReady(count: number): Promise<void> {
    await eventually(`${count} ready pods`, limits.jobMs, async () => {
      await this.kubectl("wait", "pods", this.selector, "--for=condition=Ready", "--timeout=5s");
      const pods = await this.pods();
      return pods.length === count && pods.every((pod) => pod.isReady) ? true : null;
    });
  }

  /** Also waits until every shard has all its replicas. The command of 0.2.0 cannot do that. */
  async untilHealthy(count: number): Promise<void> {
    await this.untilReady(count);
    await this.flotilla("status", "--wait=healthy", "--timeout=3m");
  }

  /** Returns a client that verifies the certificate, and calls a port of a service. */
  async client(tlsSecret: string, service = this.name, port = 8080): Promise<Api> {
    const entry = async (secret: string, key: string): Promise<string> =>
      atob(await this.kubectl("get", "secret", secret, `--output=jsonpath={.data.${key}}`));
    const [ca, token] = [await entry(tlsSecret, "ca\\.crt"), await entry(this.name, "token")];
    const url = `https://${service}.${this.namespace}.svc.cluster.local:${port}`;
    return httpsApi(
      url,
      () => ca,
      () => token,
    );
  }

  /** Returns the state and the logs of all pods, to explain a failure. */
  async report(): Promise<string> {
    const logs = "logs --selector=app.kubernetes.io/name --prefix --ignore-errors --tail=25";
    const commands = ["get pods,pvc", "events --types=Warning", `${logs} --all-containers`];
    const outputs = commands.map((each) => this.kubectl(...each.split(" ")).catch(String));
    return (await Promise.all(outputs)).join("\n");
  }
}
