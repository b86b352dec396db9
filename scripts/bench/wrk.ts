import { spawnSync } from "node:child_process";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import {
  type LoadOptions,
  type LoadResult,
  runGenerator,
  valuesFile,
  writeShareOf,
} from "./load.ts";

/** Returns whether wrk is installed. */
export function hasWrk(): boolean {
  return spawnSync("wrk", ["--version"]).error === undefined;
}

/** Other requests than those of a workload. */
export interface CustomLoad {
  /** Lua that is appended to the usual script, and replaces some of its functions. */
  readonly lua: string;
  readonly threads: number;
}

/** Runs wrk with its connections spread evenly over all nodes. */
export async function runWrk(options: LoadOptions, custom?: CustomLoad): Promise<LoadResult> {
  const file = join(options.directory, `load-${options.dialect}-${options.workload}.lua`);
  // The gateway takes values in base64, so it receives random bytes if the file has text.
  const isBinary = options.dialect !== "gateway" && options.isBinary === true;
  const script = luaScript(options, await valuesFile(options.directory, isBinary));
  await writeFile(file, script + (custom?.lua ?? ""));
  const threads = custom?.threads ?? Math.min(options.urls.length, options.connections);
  return runGenerator("sh", [
    "-c",
    // Raise the limit of open files as far as possible, because each connection needs one.
    'ulimit -n "$(ulimit -Hn)"; exec wrk "$@"',
    "wrk",
    `-t${threads}`,
    `-c${options.connections}`,
    `-d${options.seconds}s`,
    "--timeout=10s",
    "-s",
    file,
    options.urls[0] ?? "",
  ]);
}

/** Returns the Lua script for wrk. Each thread sends requests for random keys to one node. */
function luaScript(options: LoadOptions, values: string): string {
  const { dialect, workload, urls, prefix, keys, valueBytes, batchKeys, countRefusals } = options;
  const addresses = urls.map((url) => `"${new URL(url).host}"`).join(", ");
  return `
local addresses = { ${addresses} }
local count = 0
local threads = {}
function setup(thread)
  local host, port = addresses[count % #addresses + 1]:match("(.+):(%d+)")
  count = count + 1
  thread.addr = wrk.lookup(host, port)[1]
  thread:set("seed", count)
  table.insert(threads, thread)
end
${base64Lua}
function init()
  math.randomseed(os.time() + seed * 7919)
  local file = assert(io.open(${JSON.stringify(values)}, "rb"))
  values = file:read("*a")
  file:close()
end
local valueBytes = ${valueBytes}
local function slice(length)
  local from = math.random(#values - length)
  return values:sub(from, from + length - 1)
end
${dialect === "gateway" ? gatewayLua : kvLua(dialect === "consul" ? "?consistent&raw" : "")}
${countRefusals === true ? refusalsLua : ""}
local function randomKey() return string.format("${prefix}%.0f", math.random(${keys})) end
function request()
  if math.random() < ${writeShareOf(workload)} then return put(randomKey()) else return get(randomKey()) end
end
${batchKeys === undefined ? "" : batchLua(batchKeys)}
function done(summary, latency, requests)
  local e = summary.errors
  local broken = e.connect + e.read + e.write + e.timeout
  local refused, failed = 0, e.status
  for _, thread in ipairs(threads) do
    refused = refused + (thread:get("refused") or 0)
    failed = failed + (thread:get("incomplete") or 0)
  end
  print(string.format('RESULT {"requestsPerSecond":%.1f,"p50Ms":%.3f,"p99Ms":%.3f,"maxMs":%.3f,"requests":%d,"errors":%d,"refused":%d,"broken":%d,"generatorCores":%.3f}',
    (summary.requests - failed) / summary.duration * 1e6, latency:percentile(50) / 1000, latency:percentile(99) / 1000,
    latency.max / 1000, summary.requests, failed + broken, refused, broken, os.clock() / summary.duration * 1e6))
end
`;
}

/** Returns Lua that sends batches. A batch has failed unless every operation has succeeded. */
function batchLua(batchKeys: number): string {
  return `
function request()
  local operations = {}
  for i = 1, ${batchKeys} do
    operations[i] = '{"op":"put","key":"' .. randomKey() .. '","value":"' .. slice(valueBytes) .. '"}'
  end
  local body = '{"operations":[' .. table.concat(operations, ",") .. ']}'
  return wrk.format("POST", "/v1/batch", { ["content-type"] = "application/json" }, body)
end
incomplete = 0
function response(status, _, body)
  local _, stored = body:gsub('"status":20[01]', "")
  if status < 400 and stored ~= ${batchKeys} then incomplete = incomplete + 1 end
end
`;
}

const refusalsLua = `
refused = 0
function response(status) if status == 503 then refused = refused + 1 end end
`;

/** Flotilla and Consul have the same paths. `readQuery` follows the key of a read. */
function kvLua(readQuery: string): string {
  return `
local headers = { ["content-type"] = "application/octet-stream" }
function put(key) return wrk.format("PUT", "/v1/kv/" .. key, headers, slice(valueBytes)) end
function get(key) return wrk.format("GET", "/v1/kv/" .. key .. "${readQuery}") end
`;
}

const gatewayLua = `
local headers = { ["content-type"] = "application/json" }
function put(key)
  local padding = -valueBytes % 3
  local encodedValue = slice(math.ceil(valueBytes / 3) * 4 - padding) .. ("="):rep(padding)
  return wrk.format("POST", "/v3/kv/put", headers, '{"key":"' .. base64(key) .. '","value":"' .. encodedValue .. '"}')
end
function get(key)
  return wrk.format("POST", "/v3/kv/range", headers, '{"key":"' .. base64(key) .. '"}')
end
`;

const base64Lua = `
local alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
function base64(text)
  local out = {}
  for i = 1, #text, 3 do
    local a, b, c = text:byte(i, i + 2)
    local n = a * 65536 + (b or 0) * 256 + (c or 0)
    for j = 3, 0, -1 do
      local d = math.floor(n / 64 ^ j) % 64 + 1
      out[#out + 1] = alphabet:sub(d, d)
    end
    if not b then out[#out] = "=" out[#out - 1] = "=" elseif not c then out[#out] = "=" end
  end
  return table.concat(out)
end
`;
