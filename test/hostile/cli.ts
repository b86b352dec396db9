import { parseArgs } from "node:util";
import { runProgram } from "../../scripts/lib/program.ts";
import { caseNamed, hostileCases } from "./cases.ts";
import type { HostileCase } from "./hostile-case.ts";
import { runTrial, type TrialOptions } from "./trial.ts";
import { brokenPromises, type Judged, verdictTable } from "./verdict.ts";

const usage = `npm run test:hostile -- [--cases unread-answers,large-puts] [--seconds 15] [--settle 5]

Lets one bad client do its worst to a fresh cluster of three processes, each of which may use 1 GiB, while other clients write.
Prints a table and fails when a promise was broken. Nothing else should use the machine: times are judged.

--cases LIST   only these; all if not given
--seconds N    how long each attack lasts (15)
--settle N     how long the nodes are watched after the attack (5)
--limit-mib N  memory of each node (1024)
--log          prints what the nodes print
--list         says what each client does`;

const { values } = parseArgs({
  options: {
    cases: { type: "string" },
    seconds: { type: "string", default: "15" },
    settle: { type: "string", default: "5" },
    "limit-mib": { type: "string", default: "1024" },
    log: { type: "boolean", default: false },
    list: { type: "boolean", default: false },
    help: { type: "boolean", default: false },
  },
});

const options: TrialOptions = {
  attackSeconds: Number(values.seconds),
  settleSeconds: Number(values.settle),
  limitMiB: Number(values["limit-mib"]),
  ...(values.log ? { onLine: (line: string) => console.log(line) } : {}),
};

await runProgram(async () => {
  if (values.help) {
    console.log(usage);
  } else if (values.list) {
    hostileCases.forEach(({ name, does }) => console.log(`${name}: the client ${does}`));
  } else {
    await sweep(values.cases?.split(",").map(caseNamed) ?? hostileCases);
  }
});

async function sweep(cases: readonly HostileCase[]): Promise<void> {
  const runs: Judged[] = [];
  for (const each of cases) {
    const { name, stored, lingerSeconds = 0 } = each;
    const settleSeconds = options.settleSeconds + lingerSeconds;
    const result = await runTrial(stored, [each], { ...options, settleSeconds });
    runs.push({ name, result });
    const broken = brokenPromises(result, { isAlone: true });
    console.log(`${name}: ${broken.length === 0 ? "kept" : broken.join("; ")}`);
  }
  console.log(`\n${verdictTable(runs)}`);
  if (runs.some(({ result }) => brokenPromises(result, { isAlone: true }).length > 0)) {
    process.exitCode = 1;
  }
}
