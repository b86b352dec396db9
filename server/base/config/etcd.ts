import { namespaceNamePattern } from "../../../cluster/sharding/namespaces.ts";
import { bytes, type Parsed, parsed, type SettingsTable } from "./setting-kinds.ts";

/** A port that serves one namespace to clients of etcd. */
export interface EtcdPort {
  readonly namespace: string;
  readonly port: number;
}

/** Settings of the ports for clients of etcd; see docs/etcd.md. */
export const etcdSettings = {
  etcdListen: {
    ...parsed({
      section: "This node",
      help: "Port on --http-host that serves a namespace to clients of etcd, as [NAME=]PORT. Without a name, it serves the namespace default. Repeat the flag for more namespaces; see docs/etcd.md",
      default: "",
      allowed: "PORT or NAME=PORT, or several with different ports, separated by commas",
      parse: parsePorts,
    }),
    isRepeatable: true,
  },
  etcdRequestBytesMax: bytes({
    section: "Limits of requests",
    help: "Maximum size of a request of a client of etcd",
    default: "1536KiB",
    min: "16KiB",
    // A restore accepts no larger key with its value.
    max: "2MiB",
  }),
} satisfies SettingsTable;

function parsePorts(written: string): Parsed<readonly EtcdPort[]> | null {
  const ports: EtcdPort[] = [];
  if (written !== "") {
    for (const entry of written.split(",")) {
      const [, namespace = "default", digits] = /^(?:([^=]+)=)?(\d{1,5})$/.exec(entry.trim()) ?? [];
      const port = Number(digits);
      const isTaken = port > 0 && ports.some((other) => other.port === port);
      if (!(port <= 65_535) || isTaken || !namespaceNamePattern.test(namespace)) {
        return null;
      }
      ports.push({ namespace, port });
    }
  }
  return { value: ports };
}
