import { Command, CommanderError, Option } from "commander";
import { describeFailure, exitCodes, isUnchanged } from "./base/failure.ts";
import { checkEncoding, Input, UsageError } from "./base/input.ts";
import { finishOutput, formatOf, note, print, watchOutput } from "./base/output.ts";
import { commands, commonOptions, families, programs } from "./commands.ts";
import { checkVariables, variableOf } from "./variables.ts";

const introduction = `The command for Flotilla, a replicated key-value store.

Without further settings it uses the node on this machine.
\`flotilla --version\` prints the version.`;

const exitText = `
Exit codes: 0 done, 1 error, 2 wrong usage, 3 not found, 4 condition not met, 5 not available`;

/** The options on the command line, with their values. */
const typed = new Map<string, unknown>();
/** Options that stand only before the command. An alias or a wrapper puts its defaults there. */
const leading = new Set<string>();

/** Creates the parser. `words` are the words that the user typed. */
function createProgram(words: readonly string[]): Command {
  const program = new Command("flotilla").description(introduction).helpCommand(false);
  program.exitOverride();
  program.configureOutput({ writeOut: (text) => print(text.replace(/\n$/, "")) });
  program.configureHelp({ subcommandTerm: signatureOf });
  for (const [flags, text] of Object.entries(commonOptions)) {
    const option = new Option(flags, text).env(variableOf(flags));
    addOption(program, option, countLeading(option, words));
  }
  program.addHelpText("after", exitText);
  // Define only the command that the user typed, which saves time at the start. All commands are
  // needed only for the help and for typing errors.
  const named = commands.filter(({ usage }) => words.includes(usage.split(" ", 1)[0] ?? ""));
  for (const description of named.length > 0 ? named : commands) {
    addCommand(program, description);
  }
  addPrograms(program);
  return program;
}

function addCommand(program: Command, description: (typeof commands)[number]): void {
  const { usage, summary, group, options = {}, examples } = description;
  const [, first, own = usage] = /^([a-z]+) ([a-z].*)$/.exec(usage) ?? [];
  const parent = first === undefined ? program : familyOf(program, first, group);
  const command = parent.command(own).description(summary).helpGroup(`${group}:`);
  addOptions(command, options);
  command.addHelpText("after", `\nExamples:\n${examples.map((line) => `  ${line}`).join("\n")}`);
  command.action(async () => {
    const input = new Input(
      command.processedArgs,
      command.optsWithGlobals(),
      new Set(typed.keys()),
    );
    await runCommand(input, description).catch(async (error: unknown) => {
      const isReplicator = command.name() === "restore" && input.has("follow");
      throw isReplicator
        ? (await import("./standby/replicator-process.ts")).forServiceManager(error)
        : error;
    });
  });
}

async function runCommand(input: Input, description: (typeof commands)[number]): Promise<void> {
  checkVariables(input);
  checkFormat(input, description);
  if ("loadLocal" in description) {
    const run = await description.loadLocal();
    return run(input);
  }
  const { connectTo } = await import("./connect/settings.ts");
  const connection = await connectTo(input);
  try {
    const run = await description.load();
    await run(input, connection);
  } finally {
    await connection.client.close();
  }
}

/** Returns the parent command for all commands with the same first word, such as `user`. */
function familyOf(program: Command, name: string, group: string): Command {
  const known = program.commands.find((command) => command.name() === name);
  return (
    known ??
    program
      .command(name)
      .description(families[name] ?? "")
      .helpGroup(`${group}:`)
      .helpCommand(false)
  );
}

/** Returns a command with its arguments, for the list of all commands. */
function signatureOf(command: Command): string {
  if (command.commands.length > 0) {
    const words = command.commands.map((each) => each.name()).join("|");
    return `${command.name()} ${command.name() in families ? words : `[${words}]`}`;
  }
  return `${command.name()} ${command.usage().replace(/\[options\] ?/, "")}`.trim();
}

function addOptions(command: Command, options: Readonly<Record<string, string>>): void {
  for (const [flags, text] of Object.entries(options)) {
    addOption(command, new Option(flags, text));
  }
}

/** Returns how often a common option stands before the command. Each of them has a value. */
function countLeading({ short, long }: Option, words: readonly string[]): number {
  let count = 0;
  for (let at = 0; words[at]?.startsWith("-") === true; at++) {
    const [flag = ""] = /^(--[^=]*|-.?)/.exec(words[at] ?? "") ?? [];
    count += Number(flag === short || flag === long);
    at += Number(flag === words[at]);
  }
  return count;
}

/**
 * Refuses a second value for an option, because the parser would drop the first. Only a value after
 * the command may replace one of the `leadingCount` before it.
 */
function addOption(command: Command, option: Option, leadingCount = 0): void {
  let count = 0;
  command.addOption(option).on(`option:${option.name()}`, (value: unknown) => {
    const name = option.attributeName();
    if (++count <= leadingCount) {
      leading.add(name);
    } else if (leading.delete(name)) {
      typed.delete(name);
    }
    if (typed.has(name) && typed.get(name) !== value && !option.variadic) {
      throw new UsageError(`--${option.name()} is given twice`);
    }
    typed.set(name, value);
  });
}

/** Checks `-o` before the command changes anything. A default applies only where it can. */
function checkFormat(input: Input, { usage, formats }: (typeof commands)[number]): void {
  if (formats === undefined || leading.has("output")) {
    formatOf(input);
  } else if (!formats.includes(input.text("output") ?? "")) {
    input.refuse(["output"], `must be ${formats.join(" or ")} for ${usage.split(" ", 1)[0]}`);
  }
}

/** Lists the programs in the help. `main` starts them before the options are parsed. */
function addPrograms(program: Command): void {
  for (const [name, { summary }] of Object.entries(programs)) {
    program
      .command(`${name} [options...]`)
      .description(summary)
      .helpGroup("This machine:")
      .allowUnknownOption()
      .action(() => {
        throw new UsageError(`${name} must be the first word: see flotilla ${name} --help`);
      });
  }
}

async function main(): Promise<void> {
  const words = process.argv.slice(2);
  // This is no option of the parser, which would also find it among the arguments of a command.
  if (words.join(" ") === "--version") {
    const { packageVersion } = await import("./programs.ts");
    return print(packageVersion());
  }
  const isCompletion = words[0] === "completion" || words[0] === "complete";
  const program = createProgram(isCompletion ? [] : words);
  if (isCompletion) {
    const { default: addCompletion } = await import("@bomb.sh/tab/commander");
    addCompletion(program, { completionCommandName: "completion" });
  }
  const started = programs[words[0] ?? ""];
  if (started !== undefined) {
    const { execProgram: become } = await import("./programs.ts");
    await become(started, words.slice(1));
  }
  checkEncoding(words);
  await program.parseAsync();
}

/** Reports an error, and returns its text. */
function fail(error: unknown): string {
  if (error instanceof CommanderError) {
    process.exitCode = error.exitCode === 0 ? exitCodes.ok : exitCodes.usage;
    return "";
  }
  const { code, text } = describeFailure(error);
  if (text !== "") {
    note(`flotilla: ${text}${isUnchanged(error) ? "\nNothing was changed." : ""}`);
  }
  // A closed pipe must not hide the exit code that the command has set.
  process.exitCode = code === exitCodes.ok ? process.exitCode : code;
  return text;
}

watchOutput();
const reported = await main().then(() => "", fail);
// The completion script is printed with `console.log`, whose errors arrive a moment later.
await new Promise((resolve) => process.nextTick(resolve));
await finishOutput().catch((error: Error) => {
  if (!reported.includes(error.message)) {
    fail(error);
  }
});
