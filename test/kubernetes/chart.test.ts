import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { once } from "node:events";
import { cp, readFile, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { parse, parseAllDocuments } from "yaml";
import { Authority } from "../../scripts/lib/authority.ts";
import { plainManifests, variablesFile } from "../../scripts/manifests.ts";
import { readConfig, settingsTable } from "../../server/base/config/config.ts";
import { variableOf } from "../../server/base/config/setting-kinds.ts";
import { whyMissing } from "../ecosystem/support/programs.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { allValues, helm, helmPath } from "./helm.ts";
import { chart } from "./release.ts";

/** The fields of rendered objects that the tests read. */
interface Rendered {
  readonly kind: string;
  readonly metadata: { readonly name: string };
  readonly data: Readonly<Record<string, string>>;
  readonly rules: readonly object[];
  readonly spec: { readonly template: { readonly spec: PodSpec } };
}

interface PodSpec {
  readonly containers: readonly { readonly env: readonly { name: string; value?: string }[] }[];
}

const skip = whyMissing("kubernetes-helm", "helm");

async function render(kind: string, ...flags: string[]): Promise<readonly Rendered[]> {
  return parseAllDocuments(await helm("template", "flotilla", chart, ...flags))
    .map((document) => document.toJS() as Rendered)
    .filter((object) => object.kind === kind);
}

/** Renders the release `shop`, and returns its objects by `KIND/NAME`. The name becomes `N`. */
async function objectsOf(values: object): Promise<Readonly<Record<string, Rendered>>> {
  const flags = Object.entries(values).map(([at, it]) => `--set-json=${at}=${JSON.stringify(it)}`);
  const text = await helm("template", "shop", chart, "--namespace=sales", ...flags);
  const objects = parseAllDocuments(text.replaceAll("shop-flotilla", "N")).map(
    (document) => document.toJS() as Rendered,
  );
  return Object.fromEntries(objects.map((each) => [`${each.kind}/${each.metadata.name}`, each]));
}

test("helm lint accepts the chart", { skip }, async () => {
  await helm("lint", "--strict", chart);
  await helm("lint", "--strict", chart, allValues, "--set=monitoring.enabled=true");
});

test("voters need separate machines by default, and their pods say so", { skip }, async () => {
  const rulesOf = async (values: object) => {
    const objects = await objectsOf({ "readers.count": 1, ...values });
    return ["N", "N-reader"].map((name) => {
      const text = JSON.stringify(objects[`StatefulSet/${name}`]);
      return text.match(/(required|preferred)(?=DuringScheduling)|Pending/g)?.join();
    });
  };
  assert.deepEqual(await rulesOf({}), ["Pending,required", "preferred"]);
  assert.deepEqual(await rulesOf({ allowSharedMachines: true }), ["preferred", "preferred"]);
});

test("a placed voter does not keep out one that may share its machine", { skip }, async () => {
  const podOf = async (values: object) =>
    Object((await objectsOf(values))["StatefulSet/N"]).spec.template;
  const apart = await podOf({});
  const sharing = await podOf({ allowSharedMachines: true });
  const [rule] = apart.spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution;
  const [{ key, operator }] = rule.labelSelector.matchExpressions;
  assert.deepEqual(
    [operator, key in apart.metadata.labels, key in sharing.metadata.labels],
    ["DoesNotExist", false, true],
  );
});

test("the plain manifests are those that scripts/manifests.ts generates", { skip }, async () => {
  for (const [path, text] of await plainManifests(helmPath)) {
    assert.equal(await readFile(path, "utf8"), text, `run scripts/manifests.ts for ${path}`);
  }
});

test("the chart knows the variables that nodes know", async () => {
  assert.equal(
    await readFile(variablesFile.path, "utf8"),
    variablesFile.text,
    "run scripts/manifests.ts",
  );
});

test("each section of the values is refused by its name if it is empty", { skip }, async () => {
  const values = parse(await readFile(join(chart, "values.yaml"), "utf8")) as object;
  const sections = Object.entries(values).filter(([, value]) => typeof value === "object");
  // The values of --reuse-values can lack these sections, so their absence means their defaults.
  const optional = ["serviceAccount", "standby", "login"];
  for (const [name] of sections.filter(([each]) => !optional.includes(each))) {
    await assert.rejects(render("", `--set=${name}=null`), new RegExp(`\`${name}:\` is empty`));
  }
});

test("newer values may be absent, as with --reuse-values", { skip }, async (t) => {
  const copy = await temporaryDirectory(t);
  await cp(chart, copy, { recursive: true });
  const values = parse(await readFile(join(chart, "values.yaml"), "utf8"));
  ["serviceAccount", "fixedUser", "allowUnknownSettings"].forEach((name) => delete values[name]);
  delete values.standby;
  delete values.awaitRestore;
  delete values.login;
  delete values.rollout.waitSeconds;
  delete values.tls.hasLongNames;
  await writeFile(join(copy, "values.yaml"), JSON.stringify(values));
  const flags = "--set=tls.source=secret,token.existingSecret=own";
  assert.equal(await helm("template", "a", copy, flags), await helm("template", "a", chart, flags));
});

test(
  "other variables are accepted, and unknown ones of Flotilla on request",
  { skip },
  async () => {
    await render("", "--set=settings.AWS_REGION=a,settings.FLOTILLA_TIMEOUT=9s");
    await render("", "--set=settings.FLOTILLA_NEWER=a,allowUnknownSettings=true");
  },
);

test("the ids and the account of the pods can be left to others", { skip }, async () => {
  const objects = await objectsOf({
    fixedUser: false,
    serviceAccount: { create: false, name: "own" },
  });
  assert.doesNotMatch(JSON.stringify(objects["StatefulSet/N"]), /runAsUser|runAsGroup|fsGroup/);
  assert.doesNotMatch(Object.keys(objects).join(), /ServiceAccount/);
  assert.partialDeepStrictEqual(objects, {
    "StatefulSet/N": { spec: { template: { spec: { serviceAccountName: "own" } } } },
    "RoleBinding/N-guard": { subjects: [{ name: "own" }] },
  });
});

test("awaitRestore reaches the nodes", { skip }, async () => {
  for (const awaitRestore of [false, true]) {
    const nodes = JSON.stringify((await objectsOf({ awaitRestore }))["StatefulSet/N"]);
    assert.equal(nodes.includes("FLOTILLA_AWAIT_RESTORE"), awaitRestore);
  }
});

test("without the guard, only the Kubernetes login gives pods a token", { skip }, async () => {
  for (const kubernetes of [false, true]) {
    const login = { audience: "a", kubernetes, issuers: { a: "https://a.test" } };
    const objects = await objectsOf({ login, "rollout.enabled": false });
    assert.partialDeepStrictEqual(objects["StatefulSet/N"]?.spec.template.spec, {
      automountServiceAccountToken: kubernetes,
    });
    // The nodes must reach the API server and the issuers.
    assert.doesNotMatch(JSON.stringify(objects["NetworkPolicy/N"]), /egress/i);
  }
});

test("the chart accepts the same prefixes of queues as a node", { skip }, async () => {
  const prefixes = ["café/", "mail→", "café", "队列", "mail٣", "e\u0301", "mail\t", "mail\u00a0"];
  for (const prefix of prefixes) {
    const isKnown = readConfig([`--queue-metrics=${prefix}`], {}, "").type === "config";
    const rendered = await objectsOf({ "monitoring.queues": [prefix] }).catch(() => null);
    assert.equal(rendered !== null, isKnown, prefix);
  }
});

test("values that cannot work are refused", { skip }, async () => {
  const cases = [
    ["nodes=2", /nodes/],
    ["node=5", /node/],
    ["memory=1G", /memory/],
    ["backups.continuous=true", /need backups.target/],
    ["backups.target=/var/backups/flotilla", /needs backups.existingClaim/],
    ["standby.target=/var/backups/flotilla", /needs standby.existingClaim/],
    ["standby.target=bucket/path", /standby.target/],
    ["standby.target=s3://a/b,standby.discard=42", /standby.discard/],
    ["tls.existingSecret=own", /needs tls.source=secret/],
    ["tls.issuerRef.name=own", /needs tls.source=cert-manager/],
    ["backups.keySecret=own", /need backups.target/],
    ["token.revocationDelayMax=1s", /revocationDelayMax/],
    ["login.kubernetes=true", /need login.audience/],
    ["login.audience=a", /needs login.kubernetes or/],
    ["login.caConfigMap=a", /needs login.issuers/],
    ["login.audience=a,login.issuers.a=http://a.test", /login.issuers.a/],
    ["login.audience=a,login.issuers.kubernetes=https://a.test", /another name/],
    ["login.audience=a,login.issuers.a=https://a.test,login.issuers.b=https://a.test", /twice/],
    ["settings.FLOTILLA_LOGIN_KUBERNETES=true", /chart decides/],
    ["memory=256Mi,requests.memory=128Mi", /at least 512Mi/],
    ["settings.FLOTILLA_HTTP_HOST=127.0.0.1", /Nothing outside/],
    ["settings.FLOTILLA_PEER_HOST=::1", /Nothing outside/],
    ["settings.FLOTILLA_AUDIT_LOG=/var/log/audit.log", /read-only root/],
    ["memory=65Gi", /at most 64Gi/],
    ["requests.memory=2Gi", /lower requests.memory/],
    ["settings.FLOTILLA_BACKUP_TARGT=a", /settings has FLOTILLA_BACKUP_TARGT, which nodes/],
    ["serviceAccount.create=false", /needs serviceAccount.name/],
    ["image.repository=example.test:5000/flotilla:0.3.0", /image.tag/],
    ["settings.FLOTILLA_HTTP_ALLOWED_HOSTS=a.test", /chart decides FLOTILLA_HTTP_ALLOWED_HOSTS/],
    ["settings.FLOTILLA_PROCESSES=2", /A pod runs one node/],
    ["settings.FLOTILLA_HTTP_PORT=9000", /chart decides FLOTILLA_HTTP_PORT/],
    [
      [0, 1].map((at) => `etcd.ports[${at}].namespace=n${at},etcd.ports[${at}].port=2379`).join(),
      /twice/,
    ],
  ] as const;
  for (const [value, message] of cases) {
    await assert.rejects(render("", `--set=${value}`), ({ message: text }: Error) =>
      message.test(text.replace(/.*? ended with/, "")),
    );
  }
  await assert.rejects(helm("template", "my.shop", chart), /must begin with a letter/);
});

test(
  "a lower memory budget, another host and a request in bytes are accepted",
  { skip },
  async () => {
    const settings = "settings.FLOTILLA_MEMORY_BUDGET=700MiB,settings.FLOTILLA_HTTP_HOST=0.0.0.0";
    const [set] = await render("StatefulSet", `--set-string=${settings},requests.memory=536870912`);
    const variables = set?.spec.template.spec.containers[0]?.env ?? [];
    assert.deepEqual(
      variables.filter(({ name }) => /_(BUDGET|HOST)$/.test(name)).map(({ value }) => value),
      ["::", "0.0.0.0", "700MiB"],
    );
  },
);

test("a pod names its machine, unless the settings do", { skip }, async () => {
  const machineWith = async (...values: string[]) => {
    const [set] = await render("StatefulSet", ...values);
    const variables = set?.spec.template.spec.containers[0]?.env ?? [];
    return JSON.stringify(variables.filter(({ name }) => name === "FLOTILLA_MACHINE"));
  };
  assert.match(await machineWith(), /^[^,]*,"valueFrom".*"spec.nodeName"/);
  const own = await machineWith("--set=settings.FLOTILLA_MACHINE=a");
  assert.equal(own, '[{"name":"FLOTILLA_MACHINE","value":"a"}]');
});

test("cert-manager gets an IP address as such", { skip }, async () => {
  const values = "--set=tls.source=cert-manager,tls.extraNames={10.0.0.1,a.test}";
  const text = JSON.stringify((await render("Certificate", values)).at(-1));
  assert.match(
    text,
    /"dnsNames":\[[^\]]*-peers.default.svc","a.test"\],"ipAddresses":\["10.0.0.1"\]/,
  );
});

test("voters and readers get the values as their settings", { skip }, async () => {
  const sets = await render("StatefulSet", allValues);
  assert.equal(sets.length, 2);
  for (const { metadata, spec } of sets) {
    const environment: Record<string, string> = {
      FLOTILLA_NODE_ID: `${metadata.name}-0`,
      NAMESPACE: "default",
    };
    for (const { name, value } of spec.template.spec.containers[0]?.env ?? []) {
      if (value !== undefined) {
        environment[name] = value.replaceAll(/\$\((\w+)\)/g, (_, at) => environment[at] ?? "?");
      }
    }
    const reading = readConfig([], environment, "1.2.3");
    assert.equal(reading.type, "config", JSON.stringify(reading));
    assert.partialDeepStrictEqual(reading.config, {
      role: metadata.name.includes("reader") ? "reader" : null,
      zone: "near",
      logDiskBytes: 2_000_000_000,
      backupTarget: "/var/backups/flotilla/scheduled",
      backupInterval: 6 * 3_600_000,
      backupKeep: 4,
      backupKeyFile: "/run/flotilla/backup/backup-key",
      backupContinuous: true,
      backupContinuousDays: 30,
      revocationDelayMax: 300_000,
      loginAudience: "store",
      loginKubernetes: true,
      loginIssuer: new Map([
        ["ci", "https://ci.example.com/oidc"],
        ["corp", "https://id.example.com"],
      ]),
      loginCaFile: "/run/flotilla/login/ca.crt",
    });
    assert.equal(environment["FLOTILLA_ETCD_LISTEN"], "default=2379,other=2479");
    assert.match(environment["FLOTILLA_HTTP_ALLOWED_HOSTS"] ?? "", /,store\.example\.com$/);
  }
});

test("the chart's authority can issue the certificate of a pod", { skip }, async () => {
  const { data } = (await render("Secret")).find((each) => "ca.key" in each.data) ?? assert.fail();
  const key = createPrivateKey(atob(data["ca.key"] ?? "")).export({ type: "pkcs8", format: "pem" });
  const files = { certificate: atob(data["ca.crt"] ?? ""), key: String(key) };
  const authority = await Authority.open(files);
  const { certificate } = await authority.issue({ names: ["flotilla"], nodes: [], days: 1 });
  const issuer = new X509Certificate(authority.certificate);
  assert.ok(new X509Certificate(certificate).checkIssued(issuer));
});

test("the values of a standby reach its follower, and restart no node", { skip }, async () => {
  const values = {
    "token.existingSecret": "first",
    "backups.environmentSecret": "bucket",
    "networkPolicy.clients": [{ podSelector: {} }],
    settings: { AWS_REGION: "near", FLOTILLA_SHARDS: 2 },
  };
  const standby = { target: "s3://a/b", keySecret: "key", cluster: "c", discard: "changes-c-1/4" };
  const claim = { existingClaim: "source", isClaimWritable: true };
  const [plain, objects, far] = await Promise.all([
    objectsOf(values),
    objectsOf({ ...values, standby }),
    objectsOf({
      ...values,
      standby: { ...standby, ...claim, environmentSecret: "far", tokenSecret: "own" },
    }),
  ]);
  await render("", "--set=standby.target=s3://a/b,backups.target=s3://a/b");
  assert.doesNotMatch(JSON.stringify(plain), /N-follower/);
  assert.deepEqual(objects["StatefulSet/N"], plain["StatefulSet/N"]);
  assert.match(JSON.stringify(objects["NetworkPolicy/N"]), /"N-follower"/);
  const pod = objects["Deployment/N-follower"]?.spec.template.spec;
  assert.partialDeepStrictEqual(pod, {
    containers: [
      {
        args: ["restore", "s3://a/b", "--follow", "--cluster=c", "--discard=changes-c-1/4"],
        envFrom: [{ secretRef: { name: "bucket" } }],
        env: [{ name: "AWS_REGION", value: "near" }],
      },
    ],
    volumes: [
      { secret: { secretName: "first" } },
      { secret: { secretName: "N-ca", items: [{ key: "ca.crt" }] } },
      { secret: { secretName: "key" } },
    ],
  });
  assert.doesNotMatch(JSON.stringify(pod), /FLOTILLA_SHARDS|after-promotion/);
  const other = JSON.stringify(far["Deployment/N-follower"]);
  assert.match(other, /"name":"far".*"secretName":"own"/);
  assert.equal(other.match(/"readOnly":false/g)?.length, 2);
  assert.doesNotMatch(other, /AWS_REGION|"bucket"|"first"/);
});

test("another number of nodes restarts no pod", { skip }, async () => {
  const [three] = await render("StatefulSet");
  const [five] = await render("StatefulSet", "--set=nodes=5,readers.count=1");
  assert.deepEqual(five?.spec.template, three?.spec.template ?? assert.fail());
});

test("each value reaches the objects that it is meant for", { skip }, async () => {
  const placed = (on: string) => ({ nodeSelector: { on }, tolerations: [{ key: on }] });
  const requests = { cpu: "2", memory: "3Gi" };
  const client = { ipBlock: { cidr: "10.0.0.0/8" } };
  const objects = await objectsOf({
    nodes: 5,
    ...placed("voters"),
    readers: { count: 2, ...placed("readers") },
    image: { repository: "own/image", tag: "7", pullPolicy: "Always", pullSecrets: ["pull"] },
    storage: { size: "77Gi", className: "fast" },
    memory: "4Gi",
    requests,
    tls: { source: "secret", existingSecret: "own-tls" },
    token: { existingSecret: "first" },
    backups: { target: "/var/backups/flotilla/a", existingClaim: "claim" },
    "backups.environmentSecret": "cloud",
    "backups.keySecret": "key",
    etcd: { ports: [{ namespace: "a", port: 2479 }] },
    monitoring: { enabled: true, interval: "9s", labels: { team: "a" }, existingSecret: "scrape" },
    networkPolicy: { clients: [client] },
    rollout: { waitSeconds: 100, stepSeconds: 123 },
    serviceAccount: { annotations: { role: "backups" } },
    podAnnotations: { note: "a" },
  });
  const has = (name: string, expected: object) =>
    assert.partialDeepStrictEqual(objects[name], expected);
  const image = { image: "own/image:7", imagePullPolicy: "Always" };
  const imagePullSecrets = [{ name: "pull" }];
  const podsOf = (name: string) => ({ matchLabels: { "app.kubernetes.io/name": name } });

  for (const [name, replicas, place] of [
    ["N", 5, "voters"],
    ["N-reader", 2, "readers"],
  ] as const) {
    const container = {
      ...image,
      ports: [{ name: "etcd-2479", containerPort: 2479 }],
      envFrom: [{ secretRef: { name: "cloud" } }],
      resources: { requests, limits: { memory: "4Gi" } },
      volumeMounts: [
        { name: "backups", mountPath: "/var/backups/flotilla" },
        { name: "backup-key", mountPath: "/run/flotilla/backup" },
      ],
    };
    const volumes = [
      { name: "keys", secret: { secretName: "first" } },
      { name: "tls", secret: { secretName: "own-tls" } },
      { name: "guard", configMap: { name: "N-guard" } },
      { name: "backups", persistentVolumeClaim: { claimName: "claim" } },
      { name: "backup-key", secret: { secretName: "key" } },
    ];
    const guarded = { serviceAccountName: "N", terminationGracePeriodSeconds: 183 };
    const pod = {
      ...placed(place),
      ...guarded,
      imagePullSecrets,
      containers: [container],
      volumes,
    };
    const claim = { storageClassName: "fast", resources: { requests: { storage: "77Gi" } } };
    has(`StatefulSet/${name}`, {
      spec: {
        replicas,
        updateStrategy: { type: "RollingUpdate", rollingUpdate: { partition: 0 } },
        serviceName: `${name}-peers`,
        selector: podsOf(name),
        template: { metadata: { annotations: { note: "a" } }, spec: pod },
        volumeClaimTemplates: [{ spec: claim }],
      },
    });
    const selector = podsOf(name).matchLabels;
    has(`Service/${name}`, {
      spec: { selector, ports: [{ port: 2479, targetPort: "etcd-2479" }] },
    });
    has(`Service/${name}-peers`, { spec: { selector } });
    const own = { podSelector: { matchExpressions: [{ values: ["N", "N-reader"] }] } };
    const peers = ["N", "N-reader"].map((each) => ({ podSelector: podsOf(each) }));
    const ingress = [
      { ports: [{ port: "http" }, { port: "etcd-2479" }], from: [own, client] },
      { ports: [{ port: "peers" }], from: peers },
    ];
    has(`NetworkPolicy/${name}`, { spec: { podSelector: podsOf(name), ingress } });
    const endpoint = {
      interval: "9s",
      authorization: { credentials: { name: "scrape" } },
      tlsConfig: { ca: { secret: { name: "own-tls" } }, serverName: name },
      // The alerts need the same job for voters and readers.
      relabelings: [{ targetLabel: "instance" }, { targetLabel: "job", replacement: "N-peers" }],
    };
    has(`ServiceMonitor/${name}`, {
      metadata: { labels: { team: "a" } },
      spec: { selector: podsOf(name), endpoints: [endpoint] },
    });
  }
  has("PodDisruptionBudget/N", { spec: { maxUnavailable: 1, selector: podsOf("N") } });
  assert.doesNotMatch(Object.keys(objects).join(), /Secret|Certificate|Issuer/);

  has("ServiceAccount/N", { metadata: { annotations: { role: "backups" } } });
  const pods = (set: string) => Array.from({ length: 32 }, (_, at) => `${set}-${at}`);
  const rule = (resource: string, verbs: string[], resourceNames?: string[], group = "") => ({
    ...{ apiGroups: [group], resources: [resource], verbs },
    ...(resourceNames && { resourceNames }),
  });
  // A pod must have no right to volumes, secrets, or the pods of others.
  assert.deepEqual(objects["Role/N-guard"]?.rules, [
    rule("namespaces", ["get"]),
    rule("events", ["create"]),
    rule("configmaps", ["get", "patch"], ["N-turns"]),
    rule("statefulsets", ["get"], ["N", "N-reader"], "apps"),
    rule("pods", ["get"], [...pods("N"), ...pods("N-reader")]),
    rule("pods/eviction", ["create"], pods("N")),
  ]);
});

test("each switch removes only its own objects, and secrets are kept", { skip }, async () => {
  const usual = await objectsOf({});
  for (const [part, gone] of [
    ["networkPolicy", /^NetworkPolicy/],
    ["disruptionBudget", /^PodDisruptionBudget/],
    ["rollout", /-(guard|turns)$/],
  ] as const) {
    const names = Object.keys(usual).filter((name) => !gone.test(name));
    assert.ok(names.length < Object.keys(usual).length, part);
    assert.deepEqual(Object.keys(await objectsOf({ [part]: { enabled: false } })), names);
  }
  const unguarded = (await objectsOf({ rollout: { enabled: false } }))["StatefulSet/N"];
  assert.partialDeepStrictEqual(unguarded?.spec, {
    updateStrategy: { type: "OnDelete" },
    template: { spec: { terminationGracePeriodSeconds: 60, automountServiceAccountToken: false } },
  });
  assert.doesNotMatch(JSON.stringify(usual), /helm.sh\/hook/);
  const kept = { metadata: { annotations: { "helm.sh/resource-policy": "keep" } } };
  assert.partialDeepStrictEqual(usual, { "Secret/N": kept, "Secret/N-ca": kept });
});

test("an upgrade keeps the token and the authority that it finds", { skip }, async (context) => {
  const data = { found: "eWVz" };
  const secrets = { name: "secrets", kind: "Secret", namespaced: true };
  const answers: Readonly<Record<string, object>> = {
    "/version": { major: "1", minor: "34", gitVersion: "v1.34.0" },
    "/api": { kind: "APIVersions", versions: ["v1"] },
    "/apis": { kind: "APIGroupList", groups: [] },
    "/api/v1": { kind: "APIResourceList", groupVersion: "v1", resources: [secrets] },
    "/api/v1/namespaces/default/secrets/flotilla": { kind: "Secret", apiVersion: "v1", data },
    "/api/v1/namespaces/default/secrets/flotilla-ca": { kind: "Secret", apiVersion: "v1", data },
  };
  const kubernetes = createServer((request, response) => {
    const answer = answers[request.url?.split("?")[0] ?? ""];
    response.writeHead(answer ? 200 : 404, { "content-type": "application/json" });
    response.end(JSON.stringify(answer ?? {}));
  }).listen(0, "127.0.0.1");
  context.after(() => kubernetes.close());
  await once(kubernetes, "listening");
  const { port } = kubernetes.address() as AddressInfo;
  // The stand-in for Kubernetes knows only secrets, so the copy of the chart has nothing else.
  const copy = await temporaryDirectory(context);
  const filter = (path: string) => !/templates\/(?!_|secrets)/.test(path);
  await cp(chart, copy, { recursive: true, filter });
  const text = await helm(
    ...["template", "flotilla", copy, "--is-upgrade", "--dry-run=server"],
    ...["--kubeconfig=/dev/null", `--kube-apiserver=http://127.0.0.1:${port}`],
    "--disable-openapi-validation",
  );
  const kept = parseAllDocuments(text).map((document) => (document.toJS() as Rendered).data);
  assert.deepEqual(kept, [data, data]);
});

test("certificates have the names of all pods, from each source", { skip }, async () => {
  const values = { nodes: 4, readers: { count: 1 }, clusterDomain: "own.test" };
  const namesOf = (it: string) =>
    ["", ".sales", ".sales.svc", ".sales.svc.own.test"].map((end) => it + end);
  const issuerRef = { name: "company", kind: "ClusterIssuer" };
  const managed = await objectsOf({ ...values, tls: { source: "cert-manager", issuerRef } });
  assert.doesNotMatch(Object.keys(managed).join(), /Issuer|authority|N-ca/);
  // Pods beyond the numbers in the values may be about to leave.
  const pods = ["N-0", "N-3", "N-31", "N-reader-0", "N-reader-31"];
  assert.partialDeepStrictEqual(managed["Certificate/N-tls"]?.spec, {
    secretName: "N-tls",
    issuerRef,
    dnsNames: [
      ...namesOf("N"),
      "N-3.N-peers",
      "N-3.N-peers.sales.svc",
      ...namesOf("N-reader"),
      "N-reader-0.N-reader-peers",
    ],
    uris: pods.map((pod) => `flotilla://flotilla/node/${pod}`),
  });

  const own = await objectsOf({ ...values, tls: { extraNames: ["a.test"] } });
  for (const set of ["N", "N-reader"]) {
    const names = [...namesOf(set), ...namesOf(`$(POD).${set}-peers`), "a.test"];
    const hosts = `${set},${set}.$(NAMESPACE),.${set}-peers,.svc,.own.test,a.test`;
    assert.partialDeepStrictEqual(own[`StatefulSet/${set}`]?.spec.template.spec, {
      initContainers: [{ env: [{ name: "NAMES", value: names.join() }] }],
      containers: [
        {
          env: [
            {
              name: "FLOTILLA_HTTP_ADVERTISE",
              value: `$(FLOTILLA_NODE_ID).${set}-peers.$(NAMESPACE).svc:8080`,
            },
            { name: "FLOTILLA_HTTP_ALLOWED_HOSTS", value: hosts },
            { name: "FLOTILLA_PEER_ADVERTISE", value: `$(FLOTILLA_NODE_ID).${set}-peers:7080` },
          ],
        },
      ],
    });
  }
  for (const [hasLongNames, end] of [
    [false, ""],
    [true, ".$(NAMESPACE).svc"],
  ] as const) {
    const given = await objectsOf({ tls: { source: "secret", hasLongNames } });
    assert.partialDeepStrictEqual(given["StatefulSet/N"]?.spec.template.spec.containers, [
      { env: [{ value: `$(FLOTILLA_NODE_ID).N-peers${end}:8080` }] },
    ]);
  }
  const seeds = "N-0.N-peers:7080,N-1.N-peers:7080,N-2.N-peers:7080";
  assert.partialDeepStrictEqual(own["StatefulSet/N-reader"]?.spec.template.spec.containers, [
    { env: [{ name: "FLOTILLA_JOIN", value: seeds }] },
  ]);
});

test("choices and switches in the settings are checked as nodes check them", { skip }, async () => {
  for (const [name, { allowed, isSwitch }] of Object.entries(settingsTable)) {
    if (isSwitch || allowed.startsWith("one of ")) {
      const words = allowed.startsWith("one of ") ? `must be ${allowed}` : "true or false";
      const wrong = render("", `--set=settings.${variableOf(name)}=verbose`);
      await assert.rejects(wrong, new RegExp(`${words}|chart decides`), name);
    }
  }
  const settings = { LOG_LEVEL: "$(LEVEL)", LOG_FORMAT: "", AUDIT_DATA: 1, AUDIT_LOG: "-" };
  const entries = Object.entries(settings).map(([name, value]) => [`FLOTILLA_${name}`, value]);
  await objectsOf({ enabled: true, settings: Object.fromEntries(entries) });
});

test("the notes warn of a memory budget above the limit", { skip }, async () => {
  const notesFor = (budget: string): Promise<string> => {
    const flags = ["--dry-run=client", `--set=settings.FLOTILLA_MEMORY_BUDGET=${budget}`];
    return runWell(helmPath, ["install", "a", chart, "--kubeconfig=/dev/null", ...flags], {
      timeoutMs: limits.settleMs,
    });
  };
  assert.match(await notesFor("1025MiB"), /WARNING: FLOTILLA_MEMORY_BUDGET/);
  assert.doesNotMatch(await notesFor("1073741824"), /WARNING/);
});

test("digests, labels and names that look like numbers arrive whole", { skip }, async () => {
  const labels = { "app.kubernetes.io/name": "own" };
  const objects = await objectsOf({
    image: { tag: "sha256:abc" },
    storage: { className: "123" },
    tls: { source: "secret", existingSecret: "123" },
    token: { existingSecret: "123" },
    backups: { target: "s3://a", existingClaim: "123", environmentSecret: "123", keySecret: "123" },
    monitoring: { enabled: true, existingSecret: "123", labels },
  });
  assert.doesNotMatch(JSON.stringify(objects), /":123\b/);
  assert.match(JSON.stringify(objects["StatefulSet/N"]), /"flotilla@sha256:abc"/);
  assert.partialDeepStrictEqual(objects["ServiceMonitor/N"], { metadata: { labels } });
});

test("another role of the account replaces the pods", { skip }, async () => {
  const [first] = await render("StatefulSet", "--set=serviceAccount.annotations.role=a");
  const [second] = await render("StatefulSet", "--set=serviceAccount.annotations.role=b");
  assert.notDeepEqual(first?.spec.template, second?.spec.template);
});

test("the hook starts a guard again that fails, but not for ever", { skip }, async () => {
  const set = (await objectsOf({ readers: { count: 1 } }))["StatefulSet/N-reader"];
  const script: string = Object(set?.spec.template.spec.containers[0]).lifecycle.preStop.exec
    .command[2];
  assert.match(script, /main\.ts stop N 960 /);
  const run = (failures: number): unknown => {
    const stand = `n=0; sleep() { :; }; node() { n=$((n+1)); printf x; [ $n -gt ${failures} ]; }`;
    const { status, stdout } = spawnSync("sh", ["-c", `${stand}; ${script}`]);
    return [status, stdout.length];
  };
  assert.deepEqual(
    [run(2), run(99)],
    [
      [0, 3],
      [1, 10],
    ],
  );
});
