// A resolver for tests, which knows only loopback addresses. Importing this file installs it, so a
// node can load it with `--import`.
import dns, { type LookupAddress, type LookupOptions } from "node:dns";
import { setTimeout as delay } from "node:timers/promises";

type Answer = () => Promise<readonly string[]>;

const both = ["::1", "127.0.0.1"];

/** Answers for the names in the domain `test`. An empty list means that a name does not exist. */
export const names = new Map<string, Answer>([
  ["ipv4.test", () => Promise.resolve(["127.0.0.1"])],
  ["dual.test", () => Promise.resolve(both)],
  ["slow.test", () => delay(1_200, both)],
]);

async function resolveName(host: string): Promise<LookupAddress[]> {
  const found = (await names.get(host)?.()) ?? [];
  if (found.length === 0) {
    throw Object.assign(new Error(`getaddrinfo ENOTFOUND ${host}`), { code: "ENOTFOUND" });
  }
  return found.map((address) => ({ address, family: address.includes(":") ? 6 : 4 }));
}

const { lookup } = dns;
const { lookup: lookupAsync } = dns.promises;

Object.assign(dns, {
  lookup(host: string, options: LookupOptions, answer: (...result: unknown[]) => void): void {
    if (host.endsWith(".test")) {
      resolveName(host).then(
        (all) => (options.all ? answer(null, all) : answer(null, all[0]?.address, all[0]?.family)),
        answer,
      );
    } else {
      lookup(host, options, answer);
    }
  },
});
Object.assign(dns.promises, {
  lookup: (host: string, options: LookupOptions) =>
    host.endsWith(".test") ? resolveName(host) : lookupAsync(host, options),
});
