import { sizeText } from "../output.ts";

/** The size and the state of a namespace. */
export interface NamespaceUsage {
  readonly usedBytes: number;
  readonly quotaBytes: number;
  /** Whether a restore or an import has begun, and has not ended. */
  readonly isLoading: boolean;
}

/** The reason why a namespace refuses clients now (`problem`) or soon (`risk`), and the way out. */
export interface NamespaceTrouble {
  readonly severity: "problem" | "risk";
  readonly detail: string;
  readonly next: string;
}

/** Equals the limit of the alert in deploy/prometheus. */
const riskPercent = 80;

/** The way to free space in a namespace. Deleted values count until they are compacted. */
export const shrinkAdvice =
  "delete keys with `etcdctl del` and then run `etcdctl compact REVISION`";

/** Returns what keeps a namespace from serving clients, or null. */
export function troubleOf(name: string, usage: NamespaceUsage): NamespaceTrouble | null {
  const { usedBytes, quotaBytes, isLoading } = usage;
  if (isLoading) {
    return {
      severity: "problem",
      detail: `The namespace ${name} refuses clients, and backups leave it out: a restore or an import has not ended.`,
      next: `If that was interrupted, run \`flotilla namespace delete ${name}\`, and start it again.`,
    };
  }
  const percent = Math.floor((100 * usedBytes) / quotaBytes);
  if (percent < riskPercent) {
    return null;
  }
  const sizes = `${sizeText(usedBytes)} of ${sizeText(quotaBytes)}`;
  return {
    severity: usedBytes < quotaBytes ? "risk" : "problem",
    detail:
      usedBytes >= quotaBytes
        ? `The namespace ${name} is full (${sizes}), and refuses puts and new leases.`
        : `The namespace ${name} uses ${percent} % of its quota (${sizes}).`,
    next: `Raise the quota with \`flotilla namespace create ${name} --quota SIZE\`, or ${shrinkAdvice}.`,
  };
}
