import { join } from "node:path";
import { expectEqual, run } from "./programs.ts";
import type { Release } from "./release.ts";

/** Returns the path of a Python that has the tools for the build, and httpx. */
async function installPython(source: string): Promise<string> {
  return join(await run(source, "scripts/install-python.sh"), "python");
}

/** Builds the client for Python, and returns the path of its wheel. */
export async function buildWheel({ source, out, version }: Release): Promise<string> {
  const options = ["--no-index", "--no-deps", "--no-build-isolation", `--wheel-dir=${out}`];
  await run(
    source,
    await installPython(source),
    "-m",
    "pip",
    "wheel",
    ...options,
    "./client/python",
  );
  return join(out, `flotilla_client-${version}-py3-none-any.whl`);
}

/** Installs the wheel in a new virtual environment, and writes and reads a key with it. */
export async function tryWheel(release: Release, wheel: string, url: string): Promise<void> {
  const { source, scratch, version } = release;
  // The environment shares httpx and pip with the tools, so it needs no package index.
  await run(
    scratch,
    await installPython(source),
    "-m",
    "venv",
    "--without-pip",
    "--system-site-packages",
    "venv",
  );
  const python = join(scratch, "venv/bin/python");
  await run(scratch, python, "-I", "-m", "pip", "install", "--no-index", wheel);
  const program = [
    "import importlib.metadata, sys, flotilla",
    "with flotilla.Client(sys.argv[1]) as client:",
    "    client.put('python', 'stored')",
    "    print(client.get('python').text, importlib.metadata.version('flotilla-client'))",
  ].join("\n");
  const printed = await run(scratch, python, "-I", "-c", program, url);
  expectEqual("the value and the version in Python", printed, `stored ${version}`);
}
