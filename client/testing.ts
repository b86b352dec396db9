/** A node for the tests of a program. It is run by the command `flotilla temporary`. */
import { spawn, type ChildProcessWithoutNullStreams } from "node:child_process";
import { existsSync } from "node:fs";
import type { Socket } from "node:net";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { afterRealTime } from "./base/real-time.ts";
import { checkOptions } from "./calls/shared/checks.ts";
import { Flotilla } from "./index.ts";

/** Options of `startNode`. */
export interface StartNodeOptions {
  /** Further flags of the node, such as `--shards=1`. `flotilla start --help` lists them. */
  readonly flags?: readonly string[] | undefined;
}

/** A running node with an empty store. */
export interface TemporaryNode extends AsyncDisposable {
  readonly client: Flotilla;
  /** The address for further clients, such as `http://127.0.0.1:41234`. */
  readonly url: string;
  /**
   * Closes the client, ends the node and deletes its data. Rejects with the node's log if the node
   * had failed. May be called again.
   */
  stop(this: void): Promise<void>;
}

/** This is longer than the command's own limit, after which it reports the log of the node. */
const startMaxMs = 90_000;
const stopMaxMs = 30_000;
const outputLengthMax = 16_000;

const advice =
  "Install the package flotilla in this project, put its command on the PATH, or set " +
  "FLOTILLA_COMMAND to the path of the command.";

/**
 * Starts a node on free ports of 127.0.0.1, and resolves when it is ready for every call. The node
 * does not keep this process alive. It and its data disappear when this process or thread ends,
 * even by SIGKILL.
 */
export async function startNode(options: StartNodeOptions = {}): Promise<TemporaryNode> {
  const { flags = [] } = checkOptions("startNode", options);
  const command = new TemporaryCommand(flags);
  const url = await command.address();
  const client = new Flotilla({ endpoints: [url] });
  let stopped: Promise<void> | undefined;
  const stop = (): Promise<void> => (stopped ??= client.close().finally(() => command.end()));
  return { client, url, stop, [Symbol.asyncDispose]: stop };
}

/** A running `flotilla temporary`. */
class TemporaryCommand {
  readonly #child: ChildProcessWithoutNullStreams;
  /** Resolves at the end of the command: to null, or to the text of its failure. */
  readonly #ended: Promise<string | null>;

  constructor(flags: readonly string[]) {
    const [program, ...args] = commandLine();
    const kept = Object.entries(process.env).filter(([name]) => !/^(FLOTILLA|NODE)_/i.test(name));
    // Node.js passes NODE_V8_COVERAGE on, unless it is given.
    const env = { ...Object.fromEntries(kept), NODE_V8_COVERAGE: "" };
    // In a process group of its own, the command survives a signal to ours, and can clean up.
    const options = { env, detached: true, windowsHide: true };
    const child = spawn(program, [...args, "temporary", ...flags], options);
    let output = "";
    this.#child = child;
    this.#ended = new Promise((resolve) => {
      child.on("error", ({ message }) => resolve(`${message}. ${advice}`));
      child.on("close", (code, signal) =>
        resolve(code === 0 ? null : output.trim() || `it ended with ${signal ?? code}`),
      );
    });
    child.stderr.setEncoding("utf8").on("data", (text: string) => {
      output = (output + text).slice(-outputLengthMax);
    });
    // The pipe breaks if the command has ended, and `#ended` reports that.
    child.stdin.on("error", () => {});
    // The timers of `#within` keep this process alive while it waits.
    child.unref();
    [child.stdin, child.stdout, child.stderr].forEach((pipe) => (pipe as Socket).unref());
  }

  /** Resolves to the address that the command prints when the node is ready. */
  address(): Promise<string> {
    const printed = new Promise<string>((resolve, reject) => {
      let output = "";
      this.#child.stdout.setEncoding("utf8").on("data", (text: string) => {
        output = (output + text).slice(-outputLengthMax);
        const url = /^\{"url":"([^"]+)"/m.exec(output)?.[1];
        if (url !== undefined) {
          resolve(url);
        }
      });
      void this.#ended.then((failure) =>
        reject(new Error(`flotilla temporary did not start: ${failure ?? "it gave no address"}`)),
      );
    });
    return this.#within(startMaxMs, "start", printed);
  }

  /** Resolves when the node and its data are gone. */
  async end(): Promise<void> {
    this.#child.stdin.end();
    const failure = await this.#within(stopMaxMs, "end", this.#ended);
    if (failure !== null) {
      throw new Error(`flotilla temporary has failed: ${failure}`);
    }
  }

  #within<Result>(ms: number, verb: string, work: Promise<Result>): Promise<Result> {
    return new Promise((resolve, reject) => {
      const cancel = afterRealTime(ms, () => {
        this.#child.stdin.destroy();
        this.#child.kill();
        reject(new Error(`flotilla temporary did not ${verb} within ${ms} ms`));
      });
      void work.then(resolve, reject).finally(cancel);
    });
  }
}

/** Returns the words that run the command `flotilla`. */
function commandLine(): readonly [string, ...string[]] {
  const command = process.env["FLOTILLA_COMMAND"] || installedCommand() || "flotilla";
  return command.endsWith(".mjs") ? [process.execPath, command] : [command];
}

/** Returns the command of this package, or of the package `flotilla` in the user's project. */
function installedCommand(): string | undefined {
  const here = dirname(fileURLToPath(import.meta.url));
  // The command is not compiled, so it lies outside of dist/.
  const own = dirname(here).replace(/[/\\]dist([/\\]cjs)?$/, "");
  const others = [process.cwd(), here].flatMap(upwards);
  return [own, ...others.map((folder) => join(folder, "node_modules/flotilla"))]
    .map((folder) => join(folder, "client/cli/flotilla.mjs"))
    .find((path) => existsSync(path));
}

function upwards(folder: string): readonly string[] {
  return dirname(folder) === folder ? [folder] : [folder, ...upwards(dirname(folder))];
}
