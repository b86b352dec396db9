import assert from "node:assert/strict";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { once } from "node:events";
import { cp, readFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { parseAllDocuments } from "yaml";
import { Authority } from "../../scripts/lib/authority.ts";
import { plainManifests } from "../../scripts/manifests.ts";
import { readConfig } from "../../server/base/config/config.ts";
import { whyMissing } from "../ecosystem/support/programs.ts";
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

test("the plain manifests are those that scripts/manifests.ts generates", { skip }, async () => {
  for (const [path, text] of await plainManifests(helmPath)) {
    assert.equal(await readFile(path, "utf8"), text, `run scripts/manifests.ts for ${path}`);
  }
});

test("values that cannot work are refused", { skip }, async () => {
  const cases = [
    ["nodes=2", /nodes/],
    ["node=5", /node/],
    ["memory=1G", /memory/],
    ["backups.continuous=true", /need backups.target/],
    ["backups.target=/var/backups/flotilla", /needs backups.existingClaim/],
    ["tls.existingSecret=own", /needs tls.source=secret/],
    ["tls.issuerRef.name=own", /needs tls.source=cert-manager/],
    ["backups.keySecret=own", /need backups.target/],
    ["memory=256Mi", /lower requests.memory/],
    ["image.repository=example.test:5000/flotilla:0.3.0", /image.tag/],
    ["settings.FLOTILLA_HTTP_ALLOWED_HOSTS=a.test", /chart decides FLOTILLA_HTTP_ALLOWED_HOSTS/],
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

test("cert-manager gets an IP address as such", { skip }, async () => {
  const values = "--set=tls.source=cert-manager,tls.extraNames={10.0.0.1,a.test}";
  const text = JSON.stringify((await render("Certificate", values)).at(-1));
  assert.match(text, /"dnsNames":\[[^\]]*-peers","a.test"\],"ipAddresses":\["10.0.0.1"\]/);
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
    });
    assert.equal(environment["FLOTILLA_ETCD_LISTEN"], "default=2379,other=2479");
    assert.match(environment["FLOTILLA_HTTP_ALLOWED_HOSTS"] ?? "", /,store\.example\.com$/);
  }
});

test("the chart's authority can issue the certificate of a pod", { skip }, async () => {
  const { data } = (await render("Secret")).find((each) => "ca.key" in each.data) ?? assert.fail();
  const key = createPrivateKey(atob(data["ca.key"] ?? "")).export({ type: "pkcs8", format: "pem" });
  const authority = await Authority.open({ certificate: atob(data["ca.crt"] ?? ""), key });
  const { certificate } = await authority.issue({ names: ["flotilla"], nodes: [], days: 1 });
  const issuer = new X509Certificate(authority.certificate);
  assert.ok(new X509Certificate(certificate).checkIssued(issuer));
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
    token: { existingSecret: "first", adminSecret: "admin" },
    backups: { target: "/var/backups/flotilla/a", existingClaim: "claim" },
    "backups.environmentSecret": "cloud",
    "backups.keySecret": "key",
    etcd: { ports: [{ namespace: "a", port: 2479 }] },
    monitoring: { enabled: true, interval: "9s", labels: { team: "a" }, existingSecret: "scrape" },
    networkPolicy: { clients: [client] },
    rollout: { stepSeconds: 123 },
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
      { name: "backups", persistentVolumeClaim: { claimName: "claim" } },
      { name: "backup-key", secret: { secretName: "key" } },
    ];
    const pod = { ...placed(place), imagePullSecrets, containers: [container], volumes };
    const claim = { storageClassName: "fast", resources: { requests: { storage: "77Gi" } } };
    has(`StatefulSet/${name}`, {
      spec: {
        replicas,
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
    const own = { podSelector: { matchExpressions: [{ values: ["N", "N-reader", "N-hook"] }] } };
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

  const pods = (set: string, from: number, to: number) =>
    Array.from({ length: to - from }, (_, at) => `${set}-${from + at}`);
  const surplus = [...pods("data-N", 5, 32), ...pods("data-N-reader", 2, 32)];
  const staying = [...pods("N", 0, 5), ...pods("N-reader", 0, 2)];
  const evictions = { resources: ["pods/eviction"], verbs: ["create"], resourceNames: staying };
  has("Role/N-roll", { rules: [evictions] });
  for (const [task, when, verbs] of [
    ["drain", "pre", ["patch"]],
    ["roll", "post", ["get", "delete"]],
  ] as const) {
    const phases = `${when}-install,${when}-upgrade,${when}-rollback`;
    const sources = [{ secret: { name: "admin" } }, { secret: { name: "own-tls" } }];
    const pod = {
      ...placed("voters"),
      imagePullSecrets,
      containers: [{ ...image, command: [task, "123", "N=5", "N-reader=2"] }],
      volumes: [{ projected: { sources } }],
    };
    has(`Job/N-${task}`, {
      metadata: { annotations: { "helm.sh/hook": phases } },
      spec: { template: { spec: pod } },
    });
    // A hook must have no right to the volume of a node that stays.
    assert.deepEqual(objects[`Role/N-${task}`]?.rules.at(-1), {
      apiGroups: [""],
      resources: ["persistentvolumeclaims"],
      verbs,
      resourceNames: surplus,
    });
  }
});

test("each switch removes only its own objects, and secrets are kept", { skip }, async () => {
  const usual = await objectsOf({});
  for (const [part, gone] of [
    ["networkPolicy", /^NetworkPolicy/],
    ["disruptionBudget", /^PodDisruptionBudget/],
    ["rollout", /-(drain|roll)$/],
  ] as const) {
    const names = Object.keys(usual).filter((name) => !gone.test(name));
    assert.ok(names.length < Object.keys(usual).length, part);
    assert.deepEqual(Object.keys(await objectsOf({ [part]: { enabled: false } })), names);
  }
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
  const pods = ["N-0", "N-1", "N-2", "N-3", "N-reader-0"];
  assert.partialDeepStrictEqual(managed["Certificate/N-tls"]?.spec, {
    secretName: "N-tls",
    issuerRef,
    dnsNames: [...namesOf("N"), "N-3.N-peers", ...namesOf("N-reader"), "N-reader-0.N-reader-peers"],
    uris: pods.map((pod) => `flotilla://flotilla/node/${pod}`),
  });

  const own = await objectsOf({ ...values, tls: { extraNames: ["a.test"] } });
  for (const set of ["N", "N-reader"]) {
    const names = [...namesOf(set), ...namesOf(`$(POD).${set}-peers`), "a.test"];
    const hosts = `${set},${set}.$(NAMESPACE),.svc,.own.test,a.test`;
    assert.partialDeepStrictEqual(own[`StatefulSet/${set}`]?.spec.template.spec, {
      initContainers: [{ env: [{ name: "NAMES", value: names.join() }] }],
      containers: [
        {
          env: [
            { name: "FLOTILLA_HTTP_ADVERTISE", value: `$(FLOTILLA_NODE_ID).${set}-peers:8080` },
            { name: "FLOTILLA_HTTP_ALLOWED_HOSTS", value: hosts },
            { name: "FLOTILLA_PEER_ADVERTISE", value: `$(FLOTILLA_NODE_ID).${set}-peers:7080` },
          ],
        },
      ],
    });
  }
  const seeds = "N-0.N-peers:7080,N-1.N-peers:7080,N-2.N-peers:7080";
  assert.partialDeepStrictEqual(own["StatefulSet/N-reader"]?.spec.template.spec.containers, [
    { env: [{ name: "FLOTILLA_JOIN", value: seeds }] },
  ]);
});
