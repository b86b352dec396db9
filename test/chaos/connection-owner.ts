import { readdirSync, readFileSync, readlinkSync } from "node:fs";

/**
 * Returns a function that finds the process that has opened a connection to a local port, or null
 * if it is none of `pids`. The function knows the connections that exist now. Reads /proc, so it
 * needs Linux.
 */
export function connectionOwners(
  pids: readonly number[],
): (clientPort: number, serverPort: number) => number | null {
  const table = readFileSync("/proc/net/tcp", "latin1");
  const owners = new Map(pids.flatMap((pid) => linksOf(pid).map((link) => [link, pid] as const)));
  return (clientPort, serverPort) => {
    // A line has the local address, the remote address, and the inode seven columns later.
    const at = table.indexOf(`0100007F:${hexOf(clientPort)} 0100007F:${hexOf(serverPort)}`);
    const inode = at < 0 ? null : table.slice(at, table.indexOf("\n", at)).split(/\s+/)[8];
    return owners.get(`socket:[${inode}]`) ?? null;
  };
}

function hexOf(port: number): string {
  return port.toString(16).toUpperCase().padStart(4, "0");
}

/** Returns what each descriptor of a process refers to. */
export function linksOf(pid: number): readonly string[] {
  try {
    const directory = `/proc/${pid}/fd`;
    return readdirSync(directory).flatMap((name) => linkOf(`${directory}/${name}`));
  } catch {
    // The process has ended.
    return [];
  }
}

function linkOf(path: string): readonly string[] {
  try {
    return [readlinkSync(path)];
  } catch {
    // The process has closed this file since the directory was listed.
    return [];
  }
}
