import { type Parsed, parsed, type Setting } from "./setting-kinds.ts";

/** Each prefix costs the cluster a count every few seconds. */
const prefixesMax = 10;

/** Declares the setting with the prefixes of the queues that have gauges. */
export function queueMetricsSetting(section: string): Setting<readonly string[]> {
  return {
    ...parsed({
      section,
      help: "Queues whose jobs /metrics counts. Give all nodes the same",
      default: "",
      allowed: `up to ${prefixesMax} prefixes separated by commas, such as mail/,sms/, that each end with a separator such as /`,
      parse: parsePrefixes,
    }),
    isRepeatable: true,
  };
}

function parsePrefixes(written: string): Parsed<readonly string[]> | null {
  const prefixes = written === "" ? [] : [...new Set(written.split(",").map((it) => it.trim()))];
  return prefixes.length <= prefixesMax && !prefixes.some(lacksSeparator)
    ? { value: prefixes }
    : null;
}

/** Returns whether a prefix is empty or ends within a word. `mail` would include `mailbox/ada`. */
export function lacksSeparator(prefix: string): boolean {
  return /(^|[\p{L}\p{N}\p{M}])$/u.test(prefix);
}
