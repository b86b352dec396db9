// Writes the chart's list of variables, and then the plain manifests in deploy/kubernetes from the
// chart. Needs `helm` on the PATH.
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { clientVariables } from "../cluster/daemon/unknown-names.ts";
import { settingsTable } from "../server/base/config/config.ts";
import { variableOf } from "../server/base/config/setting-kinds.ts";
import { formatted } from "./lib/formatted.ts";
import { runProgram } from "./lib/program.ts";

const deploy = join(import.meta.dirname, "../deploy");

/** Without Helm, nothing can create secrets. */
const values = [
  "image.tag=local",
  "tls.source=cert-manager",
  "token.existingSecret=flotilla",
  "monitoring.enabled=true",
];

const manifests = [
  {
    name: "flotilla.yml",
    templates: ["services", "network-policy", "disruption-budget", "stateful-sets", "guard"],
    header: `A three-node cluster with TLS and tokens. Set \`image\` to the image that you have pushed. Then
create the first administrator's token, the certificates (with cert-manager) and the cluster:

  kubectl create secret generic flotilla --from-literal token="$(openssl rand -hex 32)"
  kubectl apply -f deploy/kubernetes/certificates.yml
  kubectl apply -f deploy/kubernetes/flotilla.yml
  kubectl exec flotilla-0 -- flotilla status

Clients use https://flotilla:8080. docs/security.md explains users, roles and renewal.`,
  },
  {
    name: "certificates.yml",
    templates: ["certificates"],
    header: `Creates a private authority and the secret \`flotilla-tls\` with cert-manager, which also renews the
certificate. Nodes use a renewed certificate without a restart. All pods share the certificate, so
it must contain the names and URIs of all nodes. Before you add nodes, add their two names
here. Replace \`default\` if you use another namespace. If you have an authority, use only the last
document of this file, and set its issuer.`,
  },
  {
    name: "service-monitor.yml",
    templates: ["service-monitor"],
    header: `For clusters with the Prometheus operator. The alert rules are in deploy/prometheus/rules.
Prometheus needs a token of its own:

  kubectl exec flotilla-0 -- flotilla role put monitoring metrics
  kubectl exec flotilla-0 -- flotilla user put prometheus monitoring
  kubectl create secret generic flotilla-monitoring \\
    --from-literal token="$(kubectl exec flotilla-0 -- flotilla token create prometheus)"`,
  },
];

/** The file with the FLOTILLA_ variables that the chart accepts: those of nodes and clients. */
export const variablesFile = {
  path: join(deploy, "helm/flotilla/variables.txt"),
  text: `${[...Object.keys(settingsTable).map(variableOf), ...clientVariables].sort().join("\n")}\n`,
};

/** Returns the text of each plain manifest by its path. `helm` is the path of that program. */
export async function plainManifests(helm: string): Promise<ReadonlyMap<string, string>> {
  const chart = join(deploy, "helm/flotilla");
  const flags = ["--namespace=default", "--kube-version=1.34.0", `--set=${values.join()}`];
  const documents = execFileSync(helm, ["template", "flotilla", chart, ...flags], {
    encoding: "utf8",
  }).split(/^---\n/m);
  const texts = new Map<string, string>();
  for (const { name, templates, header } of manifests) {
    const bodies = templates.flatMap((template) => {
      const source = `# Source: flotilla/templates/${template}.yaml\n`;
      return documents
        .filter((document) => document.startsWith(source))
        .map((document) => document.slice(source.length).trim());
    });
    // Helm sorts by kind, which would put certificates before their issuers.
    bodies.sort((a, b) => Number(/^kind: Issuer/m.test(b)) - Number(/^kind: Issuer/m.test(a)));
    const note = "scripts/manifests.ts generates this file from deploy/helm/flotilla.";
    const comment = `${header}\n\n${note}`.replaceAll(/^/gm, "# ");
    const path = join(deploy, "kubernetes", name);
    texts.set(path, await formatted(path, `${comment}\n${bodies.join("\n---\n")}\n`));
  }
  return texts;
}

if (import.meta.main) {
  await runProgram(async () => {
    writeFileSync(variablesFile.path, variablesFile.text);
    for (const [path, text] of await plainManifests("helm")) {
      writeFileSync(path, text);
    }
  });
}
