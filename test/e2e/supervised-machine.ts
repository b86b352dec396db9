import { mkdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { freePorts } from "../../scripts/lib/free-ports.ts";
import { isReady } from "../support/cluster-view.ts";
import { type Daemon, type DaemonOptions, type Machine, startDaemon } from "../support/daemon.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { processesUsing } from "../support/temporary.ts";

const portsEach = 4;

/** A machine of a test with room for four processes. It finds them through /proc. */
export type Host = Awaited<ReturnType<typeof newHost>>;

/** Returns a host whose first node is `id`. It starts nothing. */
export async function newHost(machine: Machine, id: string, scheme = "http") {
  const port = await freePorts(2 * portsEach + 1);
  const [data, temporary] = [join(machine.folder, id), join(machine.folder, `tmp-${id}`)];
  await mkdir(temporary);
  const env = {
    TMPDIR: temporary,
    NODE_COMPILE_CACHE: process.env["NODE_COMPILE_CACHE"] ?? join(machine.folder, "cache"),
    FLOTILLA_DATA: data,
    FLOTILLA_HTTP_PORT: String(port),
    FLOTILLA_PEER_PORT: String(port + portsEach),
  };
  const url = (number = 1): string => `${scheme}://127.0.0.1:${port + number - 1}`;
  const pids = (): Promise<readonly number[]> => processesUsing(temporary);
  let latest: Daemon | null = null;
  return {
    ...{ id, data, env, url, pids },
    peer: `127.0.0.1:${port + portsEach}`,
    sharedPort: port + 2 * portsEach,
    start: async (flags: readonly string[], options: DaemonOptions = {}): Promise<Daemon> =>
      (latest = await startDaemon(machine, ["server/main.mjs", ...flags], { ...options, env })),
    /** Waits until the first `count` processes are ready. */
    async ready(count: number): Promise<void> {
      for (let number = 1; number <= count; number++) {
        const ask = async () => (await isReady(url(number))) || null;
        await eventually(`process ${number} of ${id} is ready`, limits.jobMs, ask).catch(
          (cause: unknown) => {
            throw new Error(`${id} has printed:\n${latest?.output().slice(-4000)}`, { cause });
          },
        );
      }
    },
    /** Waits until a process runs, and resolves to its pid. */
    pidOf: (number: number, except = 0): Promise<number> =>
      eventually(`process ${number} of ${id} runs`, limits.settleMs, async () => {
        for (const pid of await pids()) {
          const words = await readFile(`/proc/${pid}/cmdline`, "utf8");
          if (pid !== except && words.includes(`\0--supervised=${number}\0`)) {
            return pid;
          }
        }
        return null;
      }),
    gone: (): Promise<true> =>
      eventually(`no process of ${id} is left`, limits.stepMs, async () =>
        (await pids()).length === 0 ? true : null,
      ),
  };
}
