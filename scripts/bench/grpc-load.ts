import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import {
  type LoadOptions,
  type LoadResult,
  runGenerator,
  valuesFile,
  writeShareOf,
} from "./load.ts";

/** Loads etcd over gRPC with the program grpc-load.c, in the same way as `runWrk` loads HTTP. */
export async function runGrpcLoad(options: LoadOptions): Promise<LoadResult> {
  const { directory, connections, seconds, workload, prefix, keys, valueBytes } = options;
  const { batchKeys = 0, isBinary = false, urls } = options;
  const load = [connections, seconds, writeShareOf(workload), prefix, keys, valueBytes, batchKeys];
  return runGenerator(compileGrpcLoad(directory), [
    ...load.map(String),
    await valuesFile(directory, isBinary),
    ...urls.map((url) => new URL(url).port),
  ]);
}

/** Compiles the load generator into `directory`, unless it is there. Returns its path. */
export function compileGrpcLoad(directory: string): string {
  const program = join(directory, "grpc-load");
  if (!existsSync(program)) {
    const source = fileURLToPath(new URL("grpc-load.c", import.meta.url));
    const args = ["-O2", "-Wall", "-o", program, source, "-lnghttp2"];
    if (spawnSync("cc", args, { stdio: "inherit" }).status !== 0) {
      throw new Error(
        "cannot compile the load generator for etcd: use --no-etcd, or install a C compiler and libnghttp2 (Debian: apt-get install gcc libc6-dev libnghttp2-dev)",
      );
    }
  }
  return program;
}
