/** For each command: its words, and what it does while some shards cannot work. */
import type { Need } from "./outage-table.ts";

/**
 * What a command needs; see `Need`. A command that `reports` prints what it finds, with any exit
 * code. One that `lasts` is meant to outlive an outage, and only prints its cause.
 */
export type CommandNeed = Exclude<Need, "own" | "namespace"> | "reports" | "lasts";

/**
 * The lines by the name of their command. `BAD` is a tag of a lost shard, and `GOOD` that of a
 * working one. A line with `BAD` needs `all`. `NODE` has a vote in the lost `SHARD`.
 */
export const commandCases: Readonly<Record<string, Partial<Record<CommandNeed, string[]>>>> = {
  put: { all: ["BADa 1", "BADa @large"], nothing: ["GOODa 1"], some: ["GOODb @large"] },
  get: { all: ["BADa", "BADa --wait 50s"], nothing: ["BADkept --stale"] },
  ls: { all: ["", "--count"], nothing: ["GOOD"] },
  incr: { all: ["BADa"] },
  cas: { all: ["BADa none 1"] },
  txn: { all: ["txn.json"] },
  watch: { lasts: [""] },
  export: { all: [""], majorities: ["--snapshot"], nothing: ["--stale"] },
  import: { all: ["keys.json --format json"] },
  del: { all: ["BADa", "--prefix wide --yes"] },
  "terraform versions": { some: ["state"] },
  "terraform restore": { some: ["state 1"] },
  lock: { all: ["BADa -- true"] },
  elect: { lasts: ["BADa -- true"] },
  locks: { all: [""] },
  enqueue: { all: ["BADjobs/ job"] },
  work: { lasts: ["BADjobs/ -- true"], nothing: ["jobs/ --count 3 -- true"] },
  queue: { all: ["jobs/"] },
  requeue: { all: ["BADfailed/ GOODjobs/"] },
  status: { reports: [""] },
  shards: { reports: [""] },
  locate: { nothing: ["BADa"] },
  top: { nothing: ["--interval 100ms --count 1"] },
  usage: { nothing: [""] },
  "hot-keys": { nothing: [""] },
  events: { nothing: ["--count 1"] },
  bench: { some: ["--duration 200ms"] },
  doctor: { reports: ["report.json"] },
  backup: { majorities: ["later"] },
  backups: { nothing: ["earlier"] },
  verify: { nothing: ["earlier"] },
  history: { reports: ["a --from earlier"] },
  "can-stop": { reports: ["NODE"] },
  jobs: { nothing: [""] },
  "recover plan": { nothing: [""] },
  "recover apply": { reports: ["0123456789ab"] },
  "recover check": { all: [""] },
  replicas: { nothing: [""] },
  leaders: { nothing: [""] },
  "namespace list": { nothing: [""] },
  "role list": { nothing: [""] },
  "user list": { nothing: [""] },
  "user show": { nothing: ["kept"] },
  "login list": { nothing: [""] },
  whoami: { nothing: [""] },
  context: { nothing: [""] },
  "role put": { meta: ["new metrics"] },
  "role delete": { meta: ["old"] },
  "user put": { meta: ["new"] },
  "user limit": { meta: ["kept --operations 7"] },
  "user delete": { meta: ["old"] },
  "token create": { meta: ["kept"] },
  "token revoke": { change: ["kept 99"] },
  "login add": { meta: ["kept corp sub=a"] },
  "login delete": { change: ["kept 99"] },
  compact: { change: ["NODE"] },
  restore: { all: ["earlier --prefix BAD --on-conflict overwrite"], change: ["earlier"] },
  promote: { change: ["--without-target"] },
  // It changes shard 0 before the others, so it can be done in part.
  switchover: { reports: ["--undo --without-standby"] },
  "namespace create": { change: ["other"] },
  "namespace delete": { change: ["other --yes"] },
  "leaders set": { change: ["default"] },
  "leaders auto": { change: [""] },
  transfer: { change: ["SHARD NODE"] },
  cancel: { change: ["99"] },
  undrain: { change: ["NODE"] },
  // Each of these would go on to follow its job, which waits for the lost shards.
  drain: { nothing: ["NODE --dry-run"] },
  remove: { nothing: ["NODE --dry-run"] },
  "shards add": { change: ["1 --dry-run"] },
  "shards remove": { change: ["SHARD --dry-run"] },
  "replicas set": { change: ["5 --dry-run"] },
};
