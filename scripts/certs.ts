import { isIP } from "node:net";
import { parseArgs } from "node:util";
import { messageOf } from "../cluster/errors.ts";
import { processesMax } from "../storage/directory/process-directories.ts";
import { type ClusterCertificates, writeCertificates } from "./lib/certificate-folders.ts";
import { commandLines } from "./lib/command-lines.ts";

const usage = `${commandLines.certs} --out DIR --nodes n1,n2,n3 [options]: certificates for a cluster

  --out DIR        folder for the authority, and for one folder per node (--tls-dir)
  --nodes A,B,C    ids of the nodes
  --processes N    highest --processes with which a node may start    (as before, or 1)
  --names X,Y      further host names and IP addresses of the nodes   (none)
  --clients U,V    users that get a certificate for the etcd ports    (none)
  --cluster NAME   name of the cluster in the certificates            (flotilla)
  --days N         validity of the certificates                       (365)

If DIR already contains an authority, it issues the new certificates. To renew them, run the same
command again. To add nodes, run it with the new ids. Keep DIR/ca.key secret: its owner can act as
any node.`;

const namePattern = /^[A-Za-z0-9._-]{1,64}$/;
function readChoices(): ClusterCertificates | null {
  const { values } = parseArgs({
    options: {
      out: { type: "string", default: "" },
      nodes: { type: "string", default: "" },
      processes: { type: "string" },
      names: { type: "string", default: "" },
      clients: { type: "string", default: "" },
      cluster: { type: "string", default: "flotilla" },
      days: { type: "string", default: "365" },
      help: { type: "boolean", default: false },
    },
  });
  if (values.help) {
    return null;
  }
  const { out, cluster } = values;
  const [nodes, names] = [listOf(values.nodes), listOf(values.names)];
  const days = Number(values.days);
  const clients = listOf(values.clients);
  const owners = [...nodes, ...clients];
  const areNames =
    owners.length > 0 && [...owners, cluster].every((name) => namePattern.test(name));
  if (out === "" || !areNames || !Number.isInteger(days) || days < 1) {
    throw new Error("--out and --nodes are needed, and --days is a whole number; see --help");
  }
  const processes = Number(values.processes ?? 1);
  if (!Number.isInteger(processes) || processes < 1 || processes > processesMax) {
    throw new Error(`--processes is a whole number from 1 to ${processesMax}`);
  }
  return { out, nodes, names, clients, cluster, days, ...(values.processes && { processes }) };
}

function listOf(text: string): readonly string[] {
  return text.split(",").flatMap((each) => (each.trim() === "" ? [] : [each.trim()]));
}

async function main(): Promise<void> {
  const choices = readChoices();
  if (choices === null) {
    console.log(usage);
    return;
  }
  for (const name of choices.names.filter((each) => isIP(each) === 0 && /[^\w.*-]/.test(each))) {
    console.error(`warning: "${name}" is no host name or IP address, so no client will match it`);
  }
  const folders = await writeCertificates(choices);
  for (const folder of folders) {
    console.log(`${folder}: a new certificate, valid for ${choices.days} days`);
  }
}

try {
  await main();
} catch (error) {
  console.error(messageOf(error));
  process.exit(1);
}
