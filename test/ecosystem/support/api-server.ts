import assert from "node:assert/strict";
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { readFile, writeFile } from "node:fs/promises";
import type { IncomingMessage } from "node:http";
import { Agent, request } from "node:https";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { endChild } from "../../../scripts/lib/end-child.ts";
import { freePorts } from "../../support/cluster.ts";
import { limits } from "../../support/limits.ts";
import { runWell } from "../../support/run.ts";
import { pathOf, type Programs, type Started } from "./programs.ts";

/** The fields of Kubernetes objects and lists that the tests look at. */
export interface Resource {
  readonly metadata: {
    readonly name: string;
    readonly resourceVersion: string;
    readonly continue?: string;
    readonly remainingItemCount?: number;
  };
  readonly data?: Record<string, string>;
  readonly items: readonly Resource[];
  readonly status?: { readonly conditions?: readonly { readonly reason?: string }[] };
  readonly code?: number;
}

/** A running kube-apiserver, and a client for it. */
export class ApiServer {
  readonly #programs: Programs;
  readonly #url: string;
  readonly #token = randomUUID();
  #agent: Agent | undefined;
  /** Until then, the file of the certificate may be incomplete. */
  #hasConnected = false;
  #flags: readonly string[] = [];
  #started: Started | undefined;

  private constructor(programs: Programs, host: string, port: number) {
    this.#programs = programs;
    this.#url = `https://${host}:${port}`;
  }

  /** Starts a server that keeps its objects at `endpoints`, and waits until it is ready. */
  static async start(
    programs: Programs,
    endpoints: readonly string[],
    flags: readonly string[],
    host = "127.0.0.1",
  ) {
    const port = await freePorts(1);
    const server = new ApiServer(programs, host, port);
    const file = (name: string) => join(programs.directory, name);
    const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
    await writeFile(file("accounts.key"), privateKey.export({ type: "pkcs1", format: "pem" }));
    await writeFile(file("tokens.csv"), `${server.#token},admin,1,system:masters\n`);
    server.#flags = [
      `--etcd-servers=${endpoints.map((endpoint) => `http://${endpoint}`).join(",")}`,
      `--bind-address=${host}`,
      `--advertise-address=${host}`,
      `--secure-port=${port}`,
      "--endpoint-reconciler-type=none",
      "--cert-dir=.",
      "--token-auth-file=tokens.csv",
      "--authorization-mode=RBAC",
      "--service-account-key-file=accounts.key",
      "--service-account-signing-key-file=accounts.key",
      `--service-account-issuer=${server.#url}`,
      "--service-cluster-ip-range=10.0.0.0/24",
      ...flags,
    ];
    await server.run();
    return server;
  }

  async kill(): Promise<void> {
    await endChild(this.#started?.child ?? assert.fail(), "SIGKILL");
  }

  /** Starts the process, also after `kill`, and waits until it is ready. */
  async run(limitMs = limits.jobMs): Promise<void> {
    const programs = this.#programs;
    this.#started = programs.start(pathOf("kubernetes-server", "kube-apiserver"), this.#flags);
    const isReady = async () => {
      if (!this.#hasConnected) {
        const ca = await readFile(join(programs.directory, "apiserver.crt"));
        this.#agent = new Agent({ ca, keepAlive: true });
      }
      const checks = await text(await this.#open("GET", "/readyz"));
      if (checks !== "ok") {
        throw new Error(checks);
      }
      return (await this.send("GET", "/api/v1/namespaces/default")).status === 200;
    };
    await programs.until("the start of kube-apiserver", isReady, limitMs);
    this.#hasConnected = true;
  }

  get url(): string {
    return this.#url;
  }

  /** Returns a kubeconfig for programs that run in the same directory. */
  get kubeconfig(): string {
    const cluster = { server: this.#url, "certificate-authority": "apiserver.crt" };
    return JSON.stringify({
      apiVersion: "v1",
      kind: "Config",
      clusters: [{ name: "own", cluster }],
      users: [{ name: "admin", user: { token: this.#token } }],
      contexts: [{ name: "own", context: { cluster: "own", user: "admin" } }],
      "current-context": "own",
    });
  }

  async send(method: string, path: string, body?: unknown) {
    const response = await this.#open(method, path, body);
    return { status: response.statusCode ?? 0, body: JSON.parse(await text(response)) as Resource };
  }

  /** Sends a request that must succeed, and returns the body of its answer. */
  async must(method: string, path: string, body?: unknown): Promise<Resource> {
    const answer = await this.send(method, path, body);
    assert.ok(answer.status < 300, `${method} ${path}: ${JSON.stringify(answer.body)}`);
    return answer.body;
  }

  /**
   * Returns the next `count` events after a version, each as its type and the object's name. If
   * the server ends the watch, continues after the last event, as Kubernetes' own clients do.
   */
  async events(path: string, after: string, count: number): Promise<string[]> {
    const events: string[] = [];
    for (let version = after; events.length < count;) {
      const input = await this.#open("GET", `${path}?watch=1&resourceVersion=${version}`);
      assert.equal(input.statusCode, 200);
      for await (const line of createInterface({ input })) {
        const { type, object } = JSON.parse(line) as { type: string; object: Resource };
        if (type === "ERROR") {
          assert.notEqual(object.code, 410, line);
          break;
        }
        version = object.metadata.resourceVersion;
        if (events.push(`${type} ${object.metadata.name}`) === count) {
          break;
        }
      }
      input.on("error", () => undefined).destroy();
    }
    return events;
  }

  /** Runs kubectl, and returns its output. */
  kubectl(...args: string[]): Promise<string> {
    const flags = [`--server=${this.#url}`, `--token=${this.#token}`];
    return runWell(
      pathOf("kubernetes-client", "kubectl"),
      [...flags, "--certificate-authority=apiserver.crt", ...args],
      { cwd: this.#programs.directory, env: this.#programs.env, timeoutMs: limits.jobMs },
    );
  }

  #open(method: string, path: string, body?: unknown): Promise<IncomingMessage> {
    const headers = { authorization: `Bearer ${this.#token}`, "content-type": "application/json" };
    return new Promise((resolve, reject) => {
      request(`${this.#url}${path}`, { method, headers, agent: this.#agent }, resolve)
        .on("error", reject)
        .end(body === undefined ? undefined : JSON.stringify(body));
    });
  }
}
