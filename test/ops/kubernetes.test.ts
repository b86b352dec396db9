import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { StatefulSet } from "kubernetes-models/apps/v1/StatefulSet";
import { NetworkPolicy } from "kubernetes-models/networking.k8s.io/v1/NetworkPolicy";
import { PodDisruptionBudget } from "kubernetes-models/policy/v1/PodDisruptionBudget";
import { Role } from "kubernetes-models/rbac.authorization.k8s.io/v1/Role";
import { RoleBinding } from "kubernetes-models/rbac.authorization.k8s.io/v1/RoleBinding";
import { ConfigMap } from "kubernetes-models/v1/ConfigMap";
import { Service } from "kubernetes-models/v1/Service";
import { ServiceAccount } from "kubernetes-models/v1/ServiceAccount";
import ts from "typescript";
import { parseAllDocuments } from "yaml";
import { readConfig } from "../../server/base/config/config.ts";

const path = new URL("../../deploy/kubernetes/flotilla.yml", import.meta.url);

/** The fields that all manifests have. The schemas check the others. */
interface Manifest {
  apiVersion: string;
  kind: string;
  metadata: { name: string };
}

const manifests = parseAllDocuments(readFileSync(path, "utf8")).map((document) => {
  assert.deepEqual(document.errors, []);
  return document.toJS() as Manifest;
});

/** Parsed files of declarations, which all manifests share. */
const declarations = new Map<string, ts.SourceFile | undefined>();

const models = {
  Service: { Model: Service, module: "kubernetes-models/v1/Service" },
  ServiceAccount: { Model: ServiceAccount, module: "kubernetes-models/v1/ServiceAccount" },
  ConfigMap: { Model: ConfigMap, module: "kubernetes-models/v1/ConfigMap" },
  Role: { Model: Role, module: "kubernetes-models/rbac.authorization.k8s.io/v1/Role" },
  RoleBinding: {
    Model: RoleBinding,
    module: "kubernetes-models/rbac.authorization.k8s.io/v1/RoleBinding",
  },
  StatefulSet: { Model: StatefulSet, module: "kubernetes-models/apps/v1/StatefulSet" },
  NetworkPolicy: {
    Model: NetworkPolicy,
    module: "kubernetes-models/networking.k8s.io/v1/NetworkPolicy",
  },
  PodDisruptionBudget: {
    Model: PodDisruptionBudget,
    module: "kubernetes-models/policy/v1/PodDisruptionBudget",
  },
};

function modelOf(kind: string): (typeof models)[keyof typeof models] {
  const model = Object.entries(models).find(([name]) => name === kind)?.[1];
  assert.ok(model !== undefined, `no schema for ${kind}`);
  return model;
}

/**
 * Returns the errors that the TypeScript compiler reports for a manifest. This finds unknown
 * fields, which the schemas accept.
 */
function unknownFields(kind: string, manifest: unknown): string[] {
  const fileName = fileURLToPath(new URL(`./manifest-${kind}.ts`, import.meta.url));
  const source = `import type { I${kind} } from "${modelOf(kind).module}";
export const manifest: I${kind} = ${JSON.stringify(manifest, null, 2)};`;
  const options: ts.CompilerOptions = {
    module: ts.ModuleKind.NodeNext,
    strict: true,
    noEmit: true,
    skipLibCheck: true,
    types: [],
  };
  const host = ts.createCompilerHost(options);
  const { fileExists, readFile, getSourceFile } = host;
  host.fileExists = (name) => name === fileName || fileExists.call(host, name);
  host.readFile = (name) => (name === fileName ? source : readFile.call(host, name));
  host.getSourceFile = (name, target, ...rest) => {
    if (name === fileName) {
      return ts.createSourceFile(name, source, target);
    }
    const file = declarations.get(name) ?? getSourceFile.call(host, name, target, ...rest);
    declarations.set(name, file);
    return file;
  };
  return ts
    .getPreEmitDiagnostics(ts.createProgram([fileName], options, host))
    .map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, " "));
}

function manifest(kind: string, name: string): Manifest {
  const found = manifests.find((each) => each.kind === kind && each.metadata.name === name);
  assert.ok(found !== undefined, `${kind} ${name}`);
  return found;
}

test("every manifest fits Kubernetes' schema of its kind", () => {
  for (const each of manifests) {
    const { Model } = modelOf(each.kind);
    // TypeScript cannot know that the parsed YAML has the type that the constructor requires.
    // `validate` checks it.
    const instance = new (Model as new (data: unknown) => { validate(): void })(each);
    instance.validate();
  }
});

test("no manifest has a field that Kubernetes does not know", () => {
  for (const each of manifests) {
    assert.deepEqual(unknownFields(each.kind, each), [], `${each.kind} ${each.metadata.name}`);
  }
});

test("a misspelt field would be found", () => {
  const set = manifest("StatefulSet", "flotilla") as Manifest & { spec: object };
  const misspelt = { ...set, spec: { ...set.spec, podManagementPolicies: "Parallel" } };
  assert.match(unknownFields("StatefulSet", misspelt).join(), /podManagementPolicies/);
});

test("nodes can find each other before they are ready, and start together", () => {
  const peers = manifest("Service", "flotilla-peers") as Manifest & {
    spec: { clusterIP: string; publishNotReadyAddresses: boolean };
  };
  assert.equal(peers.spec.clusterIP, "None");
  assert.equal(peers.spec.publishNotReadyAddresses, true);
  const set = manifest("StatefulSet", "flotilla") as Manifest & {
    spec: { serviceName: string; podManagementPolicy: string; replicas: number };
  };
  assert.equal(set.spec.serviceName, "flotilla-peers");
  assert.equal(set.spec.podManagementPolicy, "Parallel");
});

test("every replica of the set is a founder under the name that its pod will have", () => {
  const set = manifest("StatefulSet", "flotilla") as Manifest & {
    spec: {
      replicas: number;
      template: { spec: { containers: { env: { name: string; value?: string }[] }[] } };
    };
  };
  const env = set.spec.template.spec.containers[0]?.env ?? [];
  const founders = Array.from(
    { length: set.spec.replicas },
    (_, at) => `flotilla-${at}=flotilla-${at}.flotilla-peers:7080`,
  );
  assert.equal(
    env.find(({ name }) => name === "FLOTILLA_INITIAL_CLUSTER")?.value,
    founders.join(","),
  );
});

test("the certificate names every replica of the set", () => {
  const set = manifest("StatefulSet", "flotilla") as Manifest & { spec: { replicas: number } };
  const certificates = new URL("../../deploy/kubernetes/certificates.yml", import.meta.url);
  const documents = parseAllDocuments(readFileSync(certificates, "utf8"));
  const { spec } = documents.at(-1)?.toJS() as { spec: { dnsNames: string[]; uris: string[] } };
  for (let at = 0; at < set.spec.replicas; at += 1) {
    assert.ok(spec.dnsNames.includes(`flotilla-${at}.flotilla-peers`));
    assert.ok(spec.uris.includes(`flotilla://flotilla/node/flotilla-${at}`));
  }
});

test("a node starts with the command and the variables of its pod in another container engine", () => {
  const set = manifest("StatefulSet", "flotilla") as Manifest & {
    spec: {
      template: {
        spec: {
          enableServiceLinks: boolean;
          containers: {
            command?: string[];
            args?: string[];
            env: {
              name: string;
              value?: string;
              valueFrom?: {
                fieldRef?: { fieldPath: string };
                resourceFieldRef?: { resource: string };
              };
            }[];
          }[];
        };
      };
    };
  };
  const { containers, enableServiceLinks } = set.spec.template.spec;
  const [container] = containers;
  assert.ok(container !== undefined);
  assert.equal(container.command, undefined, "the container must use the command of the image");
  assert.equal(container.args, undefined);
  assert.equal(enableServiceLinks, false);
  const fields: Readonly<Record<string, string>> = {
    "metadata.name": "flotilla-0",
    "metadata.namespace": "default",
    "spec.nodeName": "worker-1.example",
    "metadata.labels['topology.kubernetes.io/zone']": "",
    "limits.memory": "1073741824",
  };
  const environment: Record<string, string> = { FLOTILLA_HTTP_HOST: "0.0.0.0" };
  for (const { name, value, valueFrom } of container.env) {
    const field = valueFrom?.fieldRef?.fieldPath ?? valueFrom?.resourceFieldRef?.resource;
    const written = value ?? fields[field ?? ""];
    assert.ok(written !== undefined, `${name} has no value`);
    environment[name] = written.replaceAll(/\$\((\w+)\)/g, (_, other: string) => {
      assert.ok(environment[other] !== undefined, `${name} needs ${other}, which must come before`);
      return environment[other];
    });
  }
  const reading = readConfig([], environment, "1.2.3");
  assert.equal(reading.type, "config", JSON.stringify(reading));
});

test("the disruption budget leaves a majority", () => {
  const budget = manifest("PodDisruptionBudget", "flotilla") as Manifest & {
    spec: { maxUnavailable: number };
  };
  assert.equal(budget.spec.maxUnavailable, 1);
});
