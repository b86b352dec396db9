import { writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { type Api, httpsApi } from "../../deploy/helm/flotilla/guard/api.ts";
import { pathOf, type Programs } from "../ecosystem/support/programs.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { root } from "../tiers.ts";
import { previousCommit } from "./images.ts";

export const chart = join(root, "deploy/helm/flotilla");

/** Six nodes must fit on two cores, and no image comes from a registry. */
const fitting = "--set=requests.cpu=100m,image.pullPolicy=Never";
/** All pods run on one machine. The charts of earlier releases refuse this value. */
const sharing = "--set=allowSharedMachines=true";

/** The state of a pod, as far as the scenarios need it. */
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
  /** The content of the operator's values file, by paths such as `image.tag`. */
  readonly values = new Map<string, unknown>();
  /** The token of the operator. Null stands for the first token. */
  token: string | null = null;
  readonly #programs: Pick<Programs, "directory" | "env">;
  readonly #options: Parameters<typeof runWell>[2];

  constructor(programs: Pick<Programs, "directory" | "env">, name: string, namespace: string) {
    this.#programs = programs;
    this.name = name;
    this.namespace = namespace;
    const env = {
      ...programs.env,
      PATH: `${dirname(pathOf("kubernetes-client", "kubectl"))}:${programs.env["PATH"]}`,
      KUBECONFIG: join(programs.directory, "kubeconfig"),
    };
    this.#options = { env, cwd: programs.directory, timeoutMs: 4 * limits.jobMs };
  }

  /** Returns another release in the same namespace. */
  beside(name: string): Release {
    return new Release(this.#programs, name, this.namespace);
  }

  run(program: string, ...args: string[]): Promise<string> {
    return runWell(program, args, this.#options);
  }

  kubectl(...args: string[]): Promise<string> {
    return this.run("kubectl", `--namespace=${this.namespace}`, ...args);
  }

  /** Runs the command `flotilla` in the first pod. */
  flotilla(...args: string[]): Promise<string> {
    const command = [
      "flotilla",
      ...args,
      ...(this.token === null ? [] : [`--token=${this.token}`]),
    ];
    return this.kubectl("exec", `${this.name}-0`, "-c", "flotilla", "--", ...command);
  }

  /** Applies objects in YAML or JSON. A warning counts as a failure. */
  async apply(text: string): Promise<void> {
    const file = join(this.#programs.directory, `${this.namespace}.yml`);
    await writeFile(file, text);
    await this.kubectl("apply", "--warnings-as-errors", `--filename=${file}`);
  }

  async createSecret(name: string, entries: Readonly<Record<string, string>>): Promise<void> {
    const flags = Object.entries(entries).map((entry) => `--from-literal=${entry.join("=")}`);
    await this.kubectl("create", "secret", "generic", name, ...flags);
  }

  async secret(name: string, key: string): Promise<string> {
    return atob(await this.kubectl("get", "secret", name, `--output=jsonpath={.data.${key}}`));
  }

  helm(...args: string[]): Promise<string> {
    return this.run(pathOf("kubernetes-helm", "helm"), `--namespace=${this.namespace}`, ...args);
  }

  /** Unpacks the chart of an earlier release into a folder, and returns its path. */
  async previousChart(folder: string): Promise<string> {
    const script = 'git -C "$0" archive "$1" deploy/helm | tar -x -C "$2"';
    await this.run("sh", "-c", script, root, previousCommit, folder);
    return join(folder, "deploy/helm/flotilla");
  }

  /** Installs or upgrades the chart with these flags, and without the values file. */
  install(...flags: string[]): Promise<string> {
    return this.helm("upgrade", "--install", this.name, chart, fitting, sharing, ...flags);
  }

  /** Changes the values file, and returns the arguments with which Helm installs it. */
  async flagsFor(changes: object, folder = chart): Promise<readonly string[]> {
    Object.entries(changes).forEach(([path, value]) => this.values.set(path, value));
    const tree: Record<string, object> = {};
    for (const [path, value] of this.values) {
      const [section = "", name = ""] = path.split(".");
      tree[section] = { ...tree[section], [name]: value };
    }
    const file = join(this.#programs.directory, `${this.namespace}-${this.name}.json`);
    await writeFile(file, JSON.stringify(tree));
    const fitted = folder === chart ? [fitting, sharing] : [fitting];
    return ["upgrade", "--install", this.name, folder, ...fitted, `--values=${file}`];
  }

  /** Changes the values file and upgrades, as the manual says. */
  async upgrade(changes: object, folder = chart): Promise<void> {
    await this.helm(...(await this.flagsFor(changes, folder)));
    await this.untilRolled(this.name);
  }

  /** Unlike Helm's `--wait`, this does not give up while a pod crashes. */
  async untilRolled(set: string): Promise<void> {
    await this.kubectl("rollout", "status", `sts/${set}`, `--timeout=${2 * limits.jobMs}ms`);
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

  /** Also waits until every shard has all its replicas. */
  async untilHealthy(count: number): Promise<void> {
    await this.untilReady(count);
    await this.flotilla("status", "--wait=healthy", "--timeout=3m");
  }

  /** Returns a client that verifies the certificate, and calls a port of a service. */
  async client(tlsSecret: string, service = this.name, port = 8080): Promise<Api> {
    const ca = await this.secret(tlsSecret, "ca\\.crt");
    const token = this.token ?? (await this.secret(this.name, "token"));
    const url = `https://${service}.${this.namespace}.svc.cluster.local:${port}`;
    return httpsApi(url, { ca }, () => token);
  }

  /** Returns the state and the logs of all pods, to explain a failure. */
  async report(): Promise<string> {
    const logs = "logs --selector=app.kubernetes.io/name --prefix --ignore-errors --tail=15";
    const commands = ["get pods,pvc", "events", `${logs} --all-containers`];
    const outputs = commands.map((each) => this.kubectl(...each.split(" ")).catch(String));
    return (await Promise.all(outputs)).join("\n");
  }
}
