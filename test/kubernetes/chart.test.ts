import assert from "node:assert/strict";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { parseAllDocuments } from "yaml";
import { Authority } from "../../scripts/lib/authority.ts";
import { plainManifests } from "../../scripts/manifests.ts";
import { readConfig } from "../../server/base/config/config.ts";
import { whyMissing } from "../ecosystem/support/programs.ts";
import { allValues, helm, helmPath } from "./helm.ts";
import { chart } from "./release.ts";

/** The fields of rendered objects that the tests read. */
interface Rendered {
  readonly kind: string;
  readonly metadata: { readonly name: string };
  readonly data: Readonly<Record<string, string>>;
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
