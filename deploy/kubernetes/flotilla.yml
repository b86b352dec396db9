# A three-node cluster with TLS and tokens. Set `image` to the image that you have pushed. Then
# create the first administrator's token, the certificates (with cert-manager) and the cluster:
#
#   kubectl create secret generic flotilla --from-literal token="$(openssl rand -hex 32)"
#   kubectl apply -f deploy/kubernetes/certificates.yml
#   kubectl apply -f deploy/kubernetes/flotilla.yml
#   kubectl exec flotilla-0 -- flotilla status
#
# Clients use https://flotilla:8080. docs/security.md explains users, roles and renewal.
#
# scripts/manifests.ts generates this file from deploy/helm/flotilla.
apiVersion: v1
kind: Service
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  # This service contains only nodes that are ready.
  selector: { app.kubernetes.io/name: flotilla }
  ports:
    - { name: http, port: 8080, targetPort: http }
---
apiVersion: v1
kind: Service
metadata:
  name: flotilla-peers
  labels: { app.kubernetes.io/name: flotilla, app.kubernetes.io/component: peers }
spec:
  clusterIP: None
  # A node becomes ready only after it has found its peers, so the names of nodes that are not ready
  # must resolve, too.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: flotilla }
  ports:
    - { name: http, port: 8080, targetPort: http }
    - { name: peers, port: 7080, targetPort: peers }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: flotilla }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: http }]
    # Only nodes may call the peer port. The last reader still needs it when it leaves.
    - ports: [{ port: peers }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: flotilla }
        - podSelector:
            matchLabels: { app.kubernetes.io/name: flotilla-reader }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  # Two of three replicas are a majority, so only one node may be unavailable at a time.
  maxUnavailable: 1
  # A pod that is not ready can always be evicted, for example to repair its settings.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: flotilla }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla
  labels: { app.kubernetes.io/name: flotilla }
spec:
  serviceName: flotilla-peers
  replicas: 3
  # Start all nodes at once. A node becomes ready only when a majority runs, so the default order,
  # one node after another, would never get past the first node.
  podManagementPolicy: Parallel
  # With `Parallel`, a rolling update can delete a working pod while another one is down, whatever
  # the disruption budget says. The hook `preStop` then keeps that pod running. Without a partition,
  # a broken pod that is replaced out of order would get the old settings again.
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
  minReadySeconds: 5
  # Keep the data of a node when its pod is deleted, because it contains acknowledged writes.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: { app.kubernetes.io/name: flotilla }
  template:
    metadata:
      labels: { app.kubernetes.io/name: flotilla }
      annotations:
        {
          "flotilla/placement": "Each voter needs a machine of its own, and is Pending without one. Add a machine, or see allowSharedMachines in docs/kubernetes.md.",
        }
    spec:
      # The longest wait of the guard, and a minute to hand over leaderships and finish requests.
      terminationGracePeriodSeconds: 960
      serviceAccountName: "flotilla"
      # Kubernetes fills in this older field, too. A rollback removes it only if it stands here.
      serviceAccount: "flotilla"
      automountServiceAccountToken: true
      # Otherwise, Kubernetes sets variables for each service. For a service called `flotilla-http`,
      # these include FLOTILLA_HTTP_PORT, which nodes read as a setting.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          # One machine with two voters could take a majority with it. A pod stays `Pending` until
          # a machine without a voter has room for it. To try Flotilla on fewer machines, leave out
          # `affinity` from the start, or set `allowSharedMachines` in the chart.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: flotilla }
                # The rule of a placed pod also binds new pods, so spare those that may share.
                matchExpressions: [{ key: flotilla/may-share-machine, operator: DoesNotExist }]
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: flotilla }
      containers:
        - name: flotilla
          image: "flotilla:local"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: peers, containerPort: 7080 }
          # The variables of this secret are for scheduled backups; see docs/kubernetes.md.
          envFrom:
            - secretRef: { name: flotilla-backups, optional: true }
          env:
            - name: FLOTILLA_NODE_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Kubernetes 1.35 and later copy this label from the machine to its pods. Without it,
            # all nodes are in the same zone.
            - name: FLOTILLA_ZONE
              valueFrom:
                { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # Pods may share a machine. A shard then has as few voters there as possible.
            - name: FLOTILLA_MACHINE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # The certificate must have this name.
            - name: FLOTILLA_HTTP_ADVERTISE
              value: $(FLOTILLA_NODE_ID).flotilla-peers.$(NAMESPACE).svc:8080
            # Additional host names that clients may use: those of the services. If you use an
            # ingress, add its host names.
            - name: FLOTILLA_HTTP_ALLOWED_HOSTS
              value: flotilla,flotilla.$(NAMESPACE),.flotilla-peers,.svc,.cluster.local
            # All addresses of the pod, whether they are IPv6 or IPv4.
            - name: FLOTILLA_HTTP_HOST
              value: "::"
            - name: FLOTILLA_PEER_HOST
              value: "::"
            - name: FLOTILLA_TLS_DIR
              value: /run/flotilla/tls
            - name: FLOTILLA_BOOTSTRAP_TOKEN_FILE
              value: /run/flotilla/keys/token
            # The guard asks its node with this token.
            - name: FLOTILLA_NODE_TOKEN_FILE
              value: /tmp/node-token
            # A later pod joins as a new node, although its volume remains.
            - name: FLOTILLA_REJOIN_WHEN_REMOVED
              value: "true"
            # For the command `flotilla` in this container.
            - name: FLOTILLA_CA
              value: /run/flotilla/tls/ca.crt
            - name: FLOTILLA_TOKEN
              value: "@/run/flotilla/keys/token"
            - name: FLOTILLA_PEER_ADVERTISE
              value: $(FLOTILLA_NODE_ID).flotilla-peers:7080
            # These nodes create the cluster. Pods with higher numbers join it.
            - name: FLOTILLA_INITIAL_CLUSTER
              value: flotilla-0=flotilla-0.flotilla-peers:7080,flotilla-1=flotilla-1.flotilla-peers:7080,flotilla-2=flotilla-2.flotilla-peers:7080
            - name: FLOTILLA_MEMORY_BUDGET
              valueFrom: { resourceFieldRef: { resource: limits.memory, divisor: "1" } }
          # A node answers /livez while it checks its data, so this limit does not depend on the
          # size of the volume. The node is not ready until the check has ended.
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 150
            terminationGracePeriodSeconds: 60
          # This check must not depend on a quorum, because a restart does not help a node that
          # cannot reach its peers.
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: HTTPS }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 5
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # If the node keeps running with its settings, it repairs a cluster of broken pods,
            # and takes back the drain of a pod that was killed.
            postStart:
              exec:
                command:
                  - sh
                  - -c
                  - (sleep 30; node --max-old-space-size=32 --max-semi-space-size=1 /run/flotilla/guard/main.ts start flotilla) >/dev/null 2>&1 &
            # Waits until the shards can do without this node; see docs/kubernetes.md. Kubernetes
            # stops the node as soon as this hook fails, so a guard that crashes is started again.
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    for try in 1 2 3 4 5 6 7 8 9 10; do
                      node --max-old-space-size=32 --max-semi-space-size=1 /run/flotilla/guard/main.ts stop flotilla 960 && exit
                      sleep 2
                    done
                    exit 1
          resources:
            requests: { "cpu": "500m", "memory": "512Mi" }
            limits: { memory: 1Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/flotilla }
            - { name: keys, mountPath: /run/flotilla/keys, readOnly: true }
            - { name: tls, mountPath: /run/flotilla/tls, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            - { name: guard, mountPath: /run/flotilla/guard, readOnly: true }
      volumes:
        # Pods wait until the secrets exist.
        - name: keys
          secret: { secretName: "flotilla", defaultMode: 0440 }
        - name: tls
          secret: { secretName: "flotilla-tls", defaultMode: 0440 }
        - name: tmp
          emptyDir: {}
        - name: guard
          configMap: { name: flotilla-guard }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "flotilla"
  labels: { app.kubernetes.io/name: flotilla }
---
# Pods that are about to stop record that here, so that each counts the others as stopped.
apiVersion: v1
kind: ConfigMap
metadata:
  name: flotilla-turns
  labels: { app.kubernetes.io/name: flotilla }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: flotilla-guard
  labels: { app.kubernetes.io/name: flotilla }
data:
  api.ts: |
    import type { IncomingMessage } from "node:http";
    import { request, type RequestOptions } from "node:https";
    import { text } from "node:stream/consumers";

    /** The answer to an HTTP request. */
    export interface Answer {
      readonly status: number;
      readonly body: string;
    }

    /** Sends a request to Kubernetes or to Flotilla. Rejects if no answer arrives. */
    export type Api = (method: string, path: string, body?: object) => Promise<Answer>;

    /** Thrown if a server does not accept the token of a request. */
    export class Denial extends Error {}

    const requestMs = 15_000;

    /**
     * Returns an API that asks for its token before each request, because the file may change. The
     * kubelet renews the token of the account only until the pod is deleted.
     */
    export function httpsApi(url: string, tls: RequestOptions, bearer: () => string): Api {
      return async (method, path, body) => {
        const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
        const headers = {
          authorization: `Bearer ${bearer().trim()}`,
          accept: "application/json",
          ...(body === undefined ? {} : { "content-type": type }),
        };
        const signal = AbortSignal.timeout(requestMs);
        const options = { ...tls, method, headers, agent: false, signal };
        const response = await new Promise<IncomingMessage>((resolve, reject) => {
          request(`${url}${path}`, options, resolve)
            .on("error", reject)
            .end(body === undefined ? undefined : JSON.stringify(body));
        });
        return { status: response.statusCode ?? 0, body: await text(response) };
      };
    }

    /** Returns the JSON of an answer, or null for 404. Throws for other failures. */
    export function bodyOf<Body>(answer: Answer): Body | null {
      return answer.status === 404 ? null : successOf<Body>(answer);
    }

    /** Returns whether a token is refused. Without a majority, a node says so with 503. */
    export function refusesToken({ status, body }: Answer): boolean {
      return status === 401 || (status === 503 && body.includes('"unconfirmed":"unauthenticated"'));
    }

    /** Returns the JSON of an answer. Throws for every failure. */
    export function successOf<Body>({ status, body }: Answer): Body {
      if (status >= 300) {
        throw new (status === 403 || refusesToken({ status, body }) ? Denial : Error)(
          `status ${status}: ${body}`,
        );
      }
      return JSON.parse(body) as Body;
    }
  guard.ts: |
    import { bodyOf, Denial, refusesToken, successOf } from "./api.ts";
    import { Kubernetes, ordinalOf, type Pod, setOf, type ReleaseState } from "./kubernetes.ts";
    import { replaceBroken, undrain } from "./repair.ts";
    import { failuresOf, pauses, type World } from "./world.ts";

    type Verdict = { readonly stopsAs: string } | { readonly waitsFor: string };

    interface Cluster {
      readonly nodes: readonly { readonly node_id: string; readonly role?: string }[];
      readonly shards: readonly {
        readonly shard: number;
        readonly voters: readonly string[];
        readonly leader: string | null;
      }[];
    }

    interface Job {
      readonly job_id: number;
      readonly state: string;
      readonly waiting?: string | null;
    }

    /** Pauses in which Kubernetes removes the pod from its service. Clients still send requests. */
    const firstPauses = 3;
    /** Rounds after which a failure of a shard, the node or Kubernetes counts as lasting. */
    const lastingRounds = 10;
    /** The end of the grace period, which the node needs to stop in order. */
    const shutdownMs = 30_000;
    /** These pods create the cluster, and could not join it again. */
    const founderCount = 3;
    /** Without Kubernetes, nodes take turns by the clock, and stop only early in their turn. */
    const clockTurn = { lengthMs: 15_000, openMs: 4000 };
    /** Least time between two reports of a wait, and the time after which one is repeated. */
    const reports = { apartMs: 10_000, againMs: 600_000 };

    /**
     * Delays the stop of a pod until no shard loses its majority by it, and first removes the node
     * of a pod that will not return. The node keeps working meanwhile.
     */
    export class Guard {
      readonly #world: World;
      readonly #id: string;
      readonly #kubernetes: Kubernetes;
      #release: ReleaseState | null = null;
      /** The end of the grace period, as far as it is known. */
      #endMs: number;
      #roundsWithoutKubernetes = 0;
      #brokenRounds = 0;
      #leaderlessRounds = new Map<number, number>();
      #hasTurn = false;
      #drain: number | null = null;

      constructor(world: World) {
        this.#world = world;
        this.#id = world.identity.pod;
        this.#endMs = world.now() + world.graceMs;
        this.#kubernetes = new Kubernetes(world.kubernetes, world.identity);
      }

      /** Resolves when the node may stop. */
      async beforeStop(): Promise<void> {
        const world = this.#world;
        await pauses(world, firstPauses);
        let last = { line: "", atMs: -Infinity };
        for (;;) {
          const verdict = await this.#round().catch((error: unknown): Verdict => ({
            waitsFor: `an answer (${String(error)})`,
          }));
          if ("stopsAs" in verdict) {
            await this.#announceStop();
            // An event would take time, in which the verdict could become wrong.
            world.log(`Stopping, because ${verdict.stopsAs}`);
            return;
          }
          const line = `Waiting for ${verdict.waitsFor}`;
          if (world.now() - last.atMs >= (line === last.line ? reports.againMs : reports.apartMs)) {
            last = { line, atMs: world.now() };
            world.log(line);
            if (this.#own !== null) {
              await this.#kubernetes.report(this.#own, line, world.now());
            }
          }
          await world.pause();
        }
      }

      /** Lets other pods wait for a voter that stops out of turn. */
      async #announceStop(): Promise<void> {
        if (this.#own !== null && !this.#hasTurn && !this.#isReader) {
          await this.#kubernetes.takeTurn(this.#own).catch(() => {});
        }
      }

      async #round(): Promise<Verdict> {
        const release = await this.#kubernetes.readRelease().catch(String);
        const lacksKubernetes = typeof release === "string";
        this.#roundsWithoutKubernetes = lacksKubernetes ? this.#roundsWithoutKubernetes + 1 : 0;
        this.#release = lacksKubernetes ? this.#release : release;
        this.#endMs = this.#own?.endMs ?? this.#endMs;
        if (this.#isDue(this.#endMs)) {
          return { stopsAs: "the grace period ends. Shards may lack a majority until the pod returns" };
        }
        if (lacksKubernetes) {
          return this.#withoutKubernetes(release);
        }
        const { own } = release;
        if (release.isEnding) {
          return { stopsAs: "all pods are meant to stop" };
        }
        if (own === null || own.endMs === null) {
          return { stopsAs: "the kubelet ends the container, for example after a failed probe" };
        }
        if (release.isSurplus) {
          return this.#leave();
        }
        this.#drain = null;
        const verdict = await this.#ifNotNeeded();
        if (verdict !== null) {
          return verdict;
        }
        // After a failure, the record of the drain remains for the next pod.
        await undrain(this.#world, this.#kubernetes, release).catch(() => {});
        return this.#inTurn(release, own);
      }

      /** Returns the verdict for a reader or a broken node, and null for a voter that works. */
      async #ifNotNeeded(): Promise<Verdict | null> {
        if (this.#isReader) {
          return { stopsAs: "a reader has no vote" };
        }
        // A node that still catches up may already be needed by some of its shards.
        const failure = (await failuresOf(this.#world)).find((name) => name !== "start");
        const isBroken = failure !== undefined && failure !== "directory";
        this.#brokenRounds = isBroken ? this.#brokenRounds + 1 : 0;
        if (this.#brokenRounds >= lastingRounds) {
          return { stopsAs: `the node does not serve (check "${failure}")` };
        }
        return failure === undefined ? null : { waitsFor: `the node, whose check "${failure}" fails` };
      }

      /**
       * Stops if the shards can do without this node, those that have got their turn before or
       * cannot wait, and those that are not ready. The turn is taken only if no other pod took one
       * meanwhile.
       */
      async #inTurn(release: ReleaseState, own: Pod): Promise<Verdict> {
        const down = [...release.others]
          .filter(
            ([, pod]) => pod === null || (pod.endMs === null ? !pod.isReady : this.#isDue(pod.endMs)),
          )
          .map(([name]) => name);
        const absent = [...new Set([...down, ...release.stopping])];
        const objection = await this.#objection(absent).catch((error: unknown) => {
          if (!(error instanceof Denial)) {
            throw error;
          }
          // The node of an older image may accept no token. Then all other pods must be ready.
          const areReady = [...release.others.values()].every((pod) => pod?.isReady);
          return areReady && absent.length === 0 ? null : "the node accepts no token to tell more";
        });
        if (objection === null) {
          this.#hasTurn = await this.#kubernetes.takeTurn(own, release.version);
          return this.#hasTurn
            ? { stopsAs: "every shard keeps its majority" }
            : { waitsFor: "another pod that stops" };
        }
        // An updated pod that is not ready may have values with which no node works.
        if (down.every((name) => release.others.get(name)?.isOutdated)) {
          await replaceBroken(this.#world, this.#kubernetes, release);
        }
        return { waitsFor: `${absent.join(", ") || "the other nodes"}: ${objection}` };
      }

      /** Returns why this node must not stop while `absent` are away, or null. */
      async #objection(absent: readonly string[]): Promise<string | null> {
        const { node } = this.#world;
        const { nodes, shards } = successOf<Cluster>(await node("GET", "/v1/cluster"));
        const members = absent.filter((id) => nodes.some((each) => each.node_id === id));
        const query = [this.#id, ...members].map((id) => `id=${id}`).join("&");
        const { objections } = successOf<{ objections: { shard: number; detail: string }[] }>(
          await node("GET", `/v1/nodes/can-stop?${query}`),
        );
        const before = this.#leaderlessRounds;
        this.#leaderlessRounds = new Map(
          shards.map(({ shard, leader }) => [
            shard,
            leader === null ? (before.get(shard) ?? 0) + 1 : 0,
          ]),
        );
        const isLost = (shard: number): boolean => (before.get(shard) ?? 0) >= lastingRounds;
        // No wait helps a shard with one or two replicas, or one that has lost its majority.
        const beyondHelp = shards
          .filter(({ shard, voters, leader }) => voters.length < 3 || (!leader && isLost(shard)))
          .map(({ shard }) => shard);
        const first = objections.find(({ shard }) => !beyondHelp.includes(shard));
        return first === undefined ? null : `shard ${first.shard}: ${first.detail}`;
      }

      /** Drains and removes the node. A broken node waits, too: no new pod gets its data. */
      async #leave(): Promise<Verdict> {
        if (!this.#isReader && ordinalOf(this.#id) < founderCount) {
          return { waitsFor: `a StatefulSet of at least ${founderCount} replicas: scale it up again` };
        }
        this.#brokenRounds = (await failuresOf(this.#world)).includes("map")
          ? this.#brokenRounds + 1
          : 0;
        if (this.#brokenRounds >= lastingRounds) {
          return { stopsAs: "the node has not joined the cluster" };
        }
        try {
          const obstacle = this.#isReader ? null : await this.#drainStep();
          if (obstacle !== null) {
            return { waitsFor: obstacle };
          }
          bodyOf(await this.#world.node("DELETE", `/v1/nodes/${this.#id}`));
          return { stopsAs: "the node has left the cluster" };
        } catch (error) {
          if (error instanceof Denial) {
            return { waitsFor: `an administrator to run \`flotilla remove ${this.#id}\`` };
          }
          throw error;
        }
      }

      /** Begins or follows the drain. Returns what it waits for, or null when it is done. */
      async #drainStep(): Promise<string | null> {
        const { node } = this.#world;
        const path = `/v1/nodes/${this.#id}/drain`;
        const job =
          this.#drain === null ? null : bodyOf<Job>(await node("GET", `/v1/jobs/${this.#drain}`));
        if (job?.state === "done") {
          return null;
        }
        if (job?.state === "running") {
          return `its replicas to move (job ${job.job_id}${job.waiting ? `: ${job.waiting}` : ""})`;
        }
        const { waiting } = successOf<Job>(await node("POST", `${path}?dry_run=1`));
        if (typeof waiting === "string") {
          return `a place for its replicas: ${waiting}`;
        }
        // The request may take effect although it fails.
        await this.#kubernetes.recordDrain();
        this.#drain = successOf<Job>(await node("POST", path)).job_id;
        return `its replicas to move (job ${this.#drain})`;
      }

      /** Decides while Kubernetes does not answer, or no longer knows the account of this pod. */
      async #withoutKubernetes(failure: string): Promise<Verdict> {
        const world = this.#world;
        if (await world.isNameGone()) {
          return { stopsAs: "its service or its pod no longer exists" };
        }
        // A surplus pod may be wanted again by now, so its node neither leaves nor stops.
        if (this.#roundsWithoutKubernetes < lastingRounds || this.#release?.isSurplus === true) {
          return { waitsFor: `an answer of Kubernetes (${failure})` };
        }
        return (await this.#ifNotNeeded()) ?? this.#byClock();
      }

      async #byClock(): Promise<Verdict> {
        const answer = await this.#world.node("GET", "/v1/cluster");
        if (refusesToken(answer)) {
          return { stopsAs: "neither Kubernetes nor the node accepts a token" };
        }
        const voters = successOf<Cluster>(answer).nodes.filter(({ role }) => role !== "reader");
        const ids = voters.map((each) => each.node_id).sort();
        const objection = await this.#objection([]);
        const nowMs = this.#world.now();
        const isOwnTurn =
          ids[Math.floor(nowMs / clockTurn.lengthMs) % ids.length] === this.#id &&
          nowMs % clockTurn.lengthMs < clockTurn.openMs;
        return objection === null && isOwnTurn
          ? { stopsAs: "every shard keeps its majority" }
          : { waitsFor: objection === null ? "its turn" : `the other nodes: ${objection}` };
      }

      /** Returns whether a pod must stop now, because its grace period ends at `endMs`. */
      #isDue(endMs: number): boolean {
        return this.#world.now() >= endMs - shutdownMs;
      }

      /** This pod, or null if Kubernetes has not shown it in this round. */
      get #own(): Pod | null {
        return this.#roundsWithoutKubernetes === 0 ? (this.#release?.own ?? null) : null;
      }

      get #isReader(): boolean {
        return setOf(this.#id) !== this.#world.identity.voters;
      }
    }
  kubernetes.ts: |
    import { type Api, bodyOf, successOf } from "./api.ts";

    /** The names of the pod in which the guard runs. */
    export interface PodIdentity {
      readonly namespace: string;
      /** The StatefulSet of the voters. A reader's pod belongs to another set. */
      readonly voters: string;
      readonly pod: string;
    }

    /** A pod of the release. */
    export interface Pod {
      readonly name: string;
      readonly uid: string;
      /** Identifies one run of the node's container. */
      readonly run: string;
      readonly isReady: boolean;
      /** Whether it finds no machine, or a container crashes or cannot be started. */
      readonly isFailing: boolean;
      /** The time at which its readiness last changed, or its node started if that is later. */
      readonly changedMs: number;
      /** Whether its replacement would get other settings or another image. */
      readonly isOutdated: boolean;
      /** The time at which its grace period ends. Null unless it is being deleted. */
      readonly endMs: number | null;
    }

    /** The state of the release at one moment. */
    export interface ReleaseState {
      /** Whether all pods are meant to stop. */
      readonly isEnding: boolean;
      /** Whether the StatefulSet has become too small for this pod. */
      readonly isSurplus: boolean;
      /** Whether a pod of this name has begun a drain that was not taken back. */
      readonly hasBegunDrain: boolean;
      readonly own: Pod | null;
      /** The other voters by name, with null for a pod that should exist and does not. */
      readonly others: ReadonlyMap<string, Pod | null>;
      /** The other pods that have got their turn to stop, and have not started again. */
      readonly stopping: readonly string[];
      /** The version of the list of turns. */
      readonly version: string;
    }

    interface Metadata {
      readonly uid: string;
      readonly generation?: number;
      readonly resourceVersion: string;
      readonly labels?: Readonly<Record<string, string>>;
      readonly creationTimestamp: string;
      readonly deletionTimestamp?: string;
    }

    interface Container {
      readonly name: string;
      readonly containerID?: string;
      readonly state?: {
        readonly waiting?: { readonly reason?: string };
        readonly running?: { readonly startedAt?: string };
      };
    }

    interface Resource {
      readonly metadata: Metadata;
      readonly data?: Readonly<Record<string, string>>;
      readonly spec?: {
        readonly replicas?: number;
        readonly updateStrategy?: { readonly rollingUpdate?: { readonly partition?: number } };
      };
      readonly status?: {
        readonly observedGeneration?: number;
        readonly updateRevision?: string;
        readonly conditions?: readonly Readonly<
          Record<"type" | "status" | "lastTransitionTime", string>
        >[];
        readonly initContainerStatuses?: readonly Container[];
        readonly containerStatuses?: readonly Container[];
      };
    }

    /** The reasons for which containers wait during every start. */
    const usualWaits = ["ContainerCreating", "PodInitializing"];
    const drainSuffix = ".drain";

    /** Returns the name of a pod's StatefulSet. */
    export function setOf(pod: string): string {
      return pod.slice(0, pod.lastIndexOf("-"));
    }

    /** Returns the number of a pod in its StatefulSet. */
    export function ordinalOf(pod: string): number {
      return Number(pod.slice(pod.lastIndexOf("-") + 1));
    }

    /** The requests of one pod to the API of Kubernetes. */
    export class Kubernetes {
      readonly #api: Api;
      readonly #identity: PodIdentity;
      readonly #core: string;
      /**
       * A ConfigMap. The entry POD has the unique id that the pod had when it last got its turn to
       * stop, or its run if only the container stopped. POD.drain says that it has begun a drain.
       */
      readonly #turns: string;

      constructor(api: Api, identity: PodIdentity) {
        this.#api = api;
        this.#identity = identity;
        this.#core = `/api/v1/namespaces/${identity.namespace}`;
        this.#turns = `${this.#core}/configmaps/${identity.voters}-turns`;
      }

      /** Reads the state of the release. */
      async readRelease(): Promise<ReleaseState> {
        const { namespace, voters, pod } = this.#identity;
        const sets = `/apis/apps/v1/namespaces/${namespace}/statefulsets`;
        const main = await this.#get(`${sets}/${voters}`);
        // Kubernetes deletes the pods of a namespace first, and only then its other objects.
        const count = isLive(await this.#get(this.#core)) ? countOf(main) : 0;
        if (count === 0) {
          const nothing = { own: null, others: new Map(), stopping: [], version: "" };
          return { isEnding: true, isSurplus: false, hasBegunDrain: false, ...nothing };
        }
        const set = setOf(pod) === voters ? main : await this.#get(`${sets}/${setOf(pod)}`);
        const { data: turns = {}, metadata } = successOf<Resource>(await this.#api("GET", this.#turns));
        const wanted = Array.from({ length: count }, (_, at) => `${voters}-${at}`);
        const named = Object.keys(turns).filter((key) => !key.endsWith(drainSuffix));
        const others = new Map<string, Pod | null>();
        for (const name of new Set([...wanted, ...named])) {
          const other = name === pod ? null : await this.#pod(name, main);
          if (name !== pod && (other !== null || wanted.includes(name))) {
            others.set(name, other);
          }
        }
        return {
          isEnding: false,
          isSurplus: ordinalOf(pod) >= countOf(set),
          hasBegunDrain: pod + drainSuffix in turns,
          own: await this.#pod(pod, set),
          others,
          stopping: named.filter((name) =>
            [others.get(name)?.uid, others.get(name)?.run].includes(turns[name]),
          ),
          version: metadata.resourceVersion,
        };
      }

      /** Records that a pod stops. Resolves to false if the list has changed since `version`. */
      takeTurn({ name, uid, run, endMs }: Pod, version?: string): Promise<boolean> {
        return this.#record({ [name]: endMs === null ? run : uid }, version);
      }

      /** Records that this pod begins a drain, so that a later pod can take it back. */
      async recordDrain(): Promise<void> {
        if (!(await this.#record({ [this.#identity.pod + drainSuffix]: "begun" }))) {
          throw new Error("the drain could not be recorded");
        }
      }

      /** Deletes that record. Resolves to false if the list has changed since `version`. */
      forgetDrain(version: string): Promise<boolean> {
        return this.#record({ [this.#identity.pod + drainSuffix]: null }, version);
      }

      /** Lets the StatefulSet replace a pod. The disruption budget and its own guard apply. */
      async evict({ name, uid }: Pod): Promise<void> {
        const answer = await this.#api("POST", `${this.#core}/pods/${name}/eviction`, {
          apiVersion: "policy/v1",
          kind: "Eviction",
          metadata: { name },
          deleteOptions: { preconditions: { uid } },
        });
        successOf(answer);
      }

      /** Adds an event to this pod, which `kubectl describe` shows. Ignores failures. */
      async report(own: Pod | null, message: string, nowMs: number): Promise<void> {
        const { namespace, pod: name } = this.#identity;
        const time = new Date(nowMs).toISOString();
        await this.#api("POST", `${this.#core}/events`, {
          metadata: { generateName: `${name}.guard-` },
          involvedObject: { apiVersion: "v1", kind: "Pod", namespace, name, uid: own?.uid },
          source: { component: "flotilla-guard" },
          type: "Normal",
          reason: "Guard",
          message,
          firstTimestamp: time,
          lastTimestamp: time,
        }).catch(() => {});
      }

      async #record(data: object, resourceVersion?: string): Promise<boolean> {
        const metadata = resourceVersion === undefined ? {} : { resourceVersion };
        const answer = await this.#api("PATCH", this.#turns, { metadata, data });
        return answer.status !== 409 && successOf(answer) !== null;
      }

      async #get(path: string): Promise<Resource | null> {
        return bodyOf<Resource>(await this.#api("GET", path));
      }

      async #pod(name: string, set: Resource | null): Promise<Pod | null> {
        const pod = await this.#get(`${this.#core}/pods/${name}`);
        if (pod === null) {
          return null;
        }
        const { uid, labels, creationTimestamp, deletionTimestamp } = pod.metadata;
        const ready = pod.status?.conditions?.find(({ type }) => type === "Ready");
        const isOutdated =
          set?.status?.observedGeneration === set?.metadata.generation &&
          set?.status?.updateRevision !== labels?.["controller-revision-hash"] &&
          ordinalOf(name) >= (set?.spec?.updateStrategy?.rollingUpdate?.partition ?? 0);
        const endMs = deletionTimestamp === undefined ? null : Date.parse(deletionTimestamp);
        const { initContainerStatuses = [], containerStatuses = [] } = pod.status ?? {};
        const placed = pod.status?.conditions?.find(({ type }) => type === "PodScheduled");
        const isFailing =
          placed?.status === "False" ||
          [...initContainerStatuses, ...containerStatuses].some(
            ({ state }) =>
              state?.waiting?.reason !== undefined && !usualWaits.includes(state.waiting.reason),
          );
        const node = containerStatuses.find((each) => each.name === "flotilla");
        const times = [ready?.lastTransitionTime, node?.state?.running?.startedAt];
        const changedMs = Math.max(...times.map((time) => Date.parse(time ?? creationTimestamp)));
        const run = `${uid} ${node?.containerID ?? ""}`;
        const isReady = ready?.status === "True";
        return { name, uid, run, isReady, isFailing, changedMs, isOutdated, endMs };
      }
    }

    function isLive(object: Resource | null): boolean {
      return object !== null && object.metadata.deletionTimestamp === undefined;
    }

    function countOf(set: Resource | null): number {
      return isLive(set) ? (set?.spec?.replicas ?? 0) : 0;
    }
  main.ts: |
    // The hooks of a pod: main.ts start VOTERS, and main.ts stop VOTERS SECONDS. VOTERS is the
    // voters' StatefulSet, and SECONDS the grace period of its pods.
    // The program needs only Node.js, so it runs in the image of any release.
    import { resolve4, resolve6 } from "node:dns/promises";
    import { appendFileSync, readFileSync } from "node:fs";
    import { isIPv6 } from "node:net";
    import { networkInterfaces } from "node:os";
    import { setTimeout as delay } from "node:timers/promises";
    import { httpsApi } from "./api.ts";
    import { Guard } from "./guard.ts";
    import { setOf } from "./kubernetes.ts";
    import { afterStart } from "./repair.ts";
    import type { World } from "./world.ts";

    const account = "/var/run/secrets/kubernetes.io/serviceaccount";
    const [task, voters = "", graceSeconds = "Infinity"] = process.argv.slice(2);
    const { env } = process;
    const { FLOTILLA_NODE_ID: pod = "", NAMESPACE: namespace = "" } = env;
    const { KUBERNETES_SERVICE_HOST: host = "", KUBERNETES_SERVICE_PORT: port } = env;

    function readNodeToken(): string {
      return readFileSync(env["FLOTILLA_NODE_TOKEN_FILE"] ?? "", "utf8");
    }

    /** Asks the DNS directly, because /etc/hosts keeps the name as long as the pod runs. */
    async function isNameGone(): Promise<boolean> {
      const [, domain] = /^search +(\S+)/m.exec(readFileSync("/etc/resolv.conf", "utf8")) ?? [];
      if (domain?.startsWith(`${namespace}.svc.`) !== true) {
        return false;
      }
      const name = `${pod}.${setOf(pod)}-peers.${domain}`;
      const answers = await Promise.allSettled([resolve4(name), resolve6(name)]);
      const found = answers.flatMap((each) => (each.status === "fulfilled" ? each.value : []));
      const own = Object.values(networkInterfaces()).flatMap((each) => each ?? []);
      return found.length > 0
        ? !own.some(({ address }) => found.includes(address))
        : answers.every((each) => each.status === "rejected" && each.reason.code === "ENOTFOUND");
    }

    /** Writes to the log of the container, because Kubernetes drops the output of a hook. */
    function log(line: string): void {
      const [time, msg] = [new Date().toISOString(), `guard: ${line}`];
      const json = JSON.stringify({ level: "info", time, node: pod, msg });
      const text = env["FLOTILLA_LOG_FORMAT"] === "json" ? json : `${time} INFO  ${pod}: ${msg}`;
      try {
        appendFileSync("/proc/1/fd/1", `${text}\n`);
      } catch {
        // The guard must go on without its log.
      }
    }

    const world: World = {
      identity: { namespace, voters, pod },
      graceMs: Number(graceSeconds) * 1000,
      kubernetes: (...request) =>
        httpsApi(
          `https://${isIPv6(host) ? `[${host}]` : host}:${port}`,
          { ca: readFileSync(`${account}/ca.crt`) },
          () => readFileSync(`${account}/token`, "utf8"),
        )(...request),
      // The request stays inside the pod, and the certificate need not be valid for this address.
      node: httpsApi("https://127.0.0.1:8080", { rejectUnauthorized: false }, readNodeToken),
      isNameGone,
      now: Date.now,
      pause: () => delay(1000),
      log,
    };
    await (task === "start" ? afterStart(world) : new Guard(world).beforeStop());
  repair.ts: |
    import { successOf } from "./api.ts";
    import { Kubernetes, type ReleaseState } from "./kubernetes.ts";
    import { failuresOf, pauses, type World } from "./world.ts";

    /** Time for which a pod whose containers do not fail may be unready, as during a start. */
    const startMs = 300_000;
    const pausesPerRound = 5;
    /** Failed rounds after which the program ends if its node works, and frees its memory. */
    const failedRoundsMax = 120;

    /**
     * Runs until the pod is ready, and then takes back a drain that an earlier pod began. While no
     * pod is ready, it replaces the broken ones: a rolling update would wait for this pod, which
     * needs a majority. Call this when the node has run for a while.
     */
    export async function afterStart(world: World): Promise<void> {
      const kubernetes = new Kubernetes(world.kubernetes, world.identity);
      let lastLine = "";
      for (let failedRounds = 0; ; await pauses(world, pausesPerRound)) {
        try {
          if (await startRound(world, kubernetes)) {
            return;
          }
        } catch (error) {
          const line = `The repairs after the start failed (${String(error)})`;
          failedRounds += 1;
          if (failedRounds >= failedRoundsMax && (await failuresOf(world)).length === 0) {
            world.log(`${line}. Giving up: see \`flotilla status\``);
            return;
          }
          if (line !== lastLine) {
            world.log(`${line}. Trying again`);
          }
          lastLine = line;
        }
      }
    }

    /** Resolves to true if nothing is left to do. */
    async function startRound(world: World, kubernetes: Kubernetes): Promise<boolean> {
      const release = await kubernetes.readRelease();
      const { own, others } = release;
      if (own === null || own.endMs !== null || release.isSurplus) {
        return true;
      }
      if (own.isReady) {
        return undrain(world, kubernetes, release);
      }
      const hasOpened = !(await failuresOf(world)).some((it) => it === "directory" || it === "answer");
      if (hasOpened && !own.isOutdated && ![...others.values()].some((pod) => pod?.isReady)) {
        await replaceBroken(world, kubernetes, release);
      }
      return false;
    }

    /** Takes back the drain that a guard began, if any. Resolves to false if its record remains. */
    export async function undrain(
      world: World,
      kubernetes: Kubernetes,
      release: ReleaseState,
    ): Promise<boolean> {
      if (!release.hasBegunDrain) {
        return true;
      }
      successOf(await world.node("POST", `/v1/nodes/${world.identity.pod}/undrain`));
      world.log("The node may have replicas, because its pod is wanted again");
      return kubernetes.forgetDrain(release.version);
    }

    /** Evicts outdated pods that are broken, which a rolling update might never reach. */
    export async function replaceBroken(
      world: World,
      kubernetes: Kubernetes,
      { own, others }: ReleaseState,
    ): Promise<void> {
      for (const pod of others.values()) {
        if (pod === null || !pod.isOutdated || pod.isReady || pod.endMs !== null) {
          continue;
        }
        if (pod.isFailing || world.now() - pod.changedMs >= startMs) {
          await kubernetes.evict(pod);
          const line = `Replacing ${pod.name}, which is outdated and broken`;
          world.log(line);
          await kubernetes.report(own, line, world.now());
        }
      }
    }
  world.ts: |
    import type { Api } from "./api.ts";
    import type { PodIdentity } from "./kubernetes.ts";

    /** Everything outside the process that the hooks of a pod use. Tests replace it. */
    export interface World {
      readonly identity: PodIdentity;
      /** The grace period of a deletion that names none. */
      readonly graceMs: number;
      readonly kubernetes: Api;
      /** The node in the same pod. */
      readonly node: Api;
      /** Resolves to true if the DNS says that the name of this pod no longer leads to it. */
      isNameGone(): Promise<boolean>;
      /** Returns the time of day in milliseconds. */
      now(): number;
      /** Waits for a second. */
      pause(): Promise<void>;
      log(line: string): void;
    }

    interface Readiness {
      readonly checks: readonly { name: string; ok: boolean; required: boolean }[];
    }

    /** Waits for a number of seconds. */
    export async function pauses(world: World, count: number): Promise<void> {
      for (let left = count; left > 0; left -= 1) {
        await world.pause();
      }
    }

    /**
     * Returns the names of the checks because of which the node is not ready: `directory` while it
     * checks its data, and `answer` if it gives none.
     */
    export async function failuresOf({ node }: World): Promise<readonly string[]> {
      try {
        const { body } = await node("GET", "/readyz?verbose");
        const { checks } = JSON.parse(body) as Readiness;
        return checks.filter(({ ok, required }) => required && !ok).map(({ name }) => name);
      } catch {
        return ["answer"];
      }
    }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: flotilla-guard
  labels: { app.kubernetes.io/name: flotilla }
rules:
  # A role can allow this only for its own namespace.
  - { apiGroups: [""], resources: [namespaces], verbs: [get] }
  - { apiGroups: [""], resources: [events], verbs: [create] }
  - {
      apiGroups: [""],
      resources: [configmaps],
      verbs: [get, patch],
      resourceNames: [flotilla-turns],
    }
  - {
      apiGroups: [apps],
      resources: [statefulsets],
      verbs: [get],
      resourceNames: [flotilla, flotilla-reader],
    }
  - {
      apiGroups: [""],
      resources: [pods],
      verbs: [get],
      resourceNames:
        [
          "flotilla-0",
          "flotilla-1",
          "flotilla-2",
          "flotilla-3",
          "flotilla-4",
          "flotilla-5",
          "flotilla-6",
          "flotilla-7",
          "flotilla-8",
          "flotilla-9",
          "flotilla-10",
          "flotilla-11",
          "flotilla-12",
          "flotilla-13",
          "flotilla-14",
          "flotilla-15",
          "flotilla-16",
          "flotilla-17",
          "flotilla-18",
          "flotilla-19",
          "flotilla-20",
          "flotilla-21",
          "flotilla-22",
          "flotilla-23",
          "flotilla-24",
          "flotilla-25",
          "flotilla-26",
          "flotilla-27",
          "flotilla-28",
          "flotilla-29",
          "flotilla-30",
          "flotilla-31",
          "flotilla-reader-0",
          "flotilla-reader-1",
          "flotilla-reader-2",
          "flotilla-reader-3",
          "flotilla-reader-4",
          "flotilla-reader-5",
          "flotilla-reader-6",
          "flotilla-reader-7",
          "flotilla-reader-8",
          "flotilla-reader-9",
          "flotilla-reader-10",
          "flotilla-reader-11",
          "flotilla-reader-12",
          "flotilla-reader-13",
          "flotilla-reader-14",
          "flotilla-reader-15",
          "flotilla-reader-16",
          "flotilla-reader-17",
          "flotilla-reader-18",
          "flotilla-reader-19",
          "flotilla-reader-20",
          "flotilla-reader-21",
          "flotilla-reader-22",
          "flotilla-reader-23",
          "flotilla-reader-24",
          "flotilla-reader-25",
          "flotilla-reader-26",
          "flotilla-reader-27",
          "flotilla-reader-28",
          "flotilla-reader-29",
          "flotilla-reader-30",
          "flotilla-reader-31",
        ],
    }
  - {
      apiGroups: [""],
      resources: [pods/eviction],
      verbs: [create],
      resourceNames:
        [
          "flotilla-0",
          "flotilla-1",
          "flotilla-2",
          "flotilla-3",
          "flotilla-4",
          "flotilla-5",
          "flotilla-6",
          "flotilla-7",
          "flotilla-8",
          "flotilla-9",
          "flotilla-10",
          "flotilla-11",
          "flotilla-12",
          "flotilla-13",
          "flotilla-14",
          "flotilla-15",
          "flotilla-16",
          "flotilla-17",
          "flotilla-18",
          "flotilla-19",
          "flotilla-20",
          "flotilla-21",
          "flotilla-22",
          "flotilla-23",
          "flotilla-24",
          "flotilla-25",
          "flotilla-26",
          "flotilla-27",
          "flotilla-28",
          "flotilla-29",
          "flotilla-30",
          "flotilla-31",
        ],
    }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: flotilla-guard
  labels: { app.kubernetes.io/name: flotilla }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: flotilla-guard }
subjects: [{ kind: ServiceAccount, name: "flotilla" }]
