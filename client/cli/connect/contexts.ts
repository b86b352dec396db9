import { resolve } from "node:path";
import { Exit, exitCodes } from "../base/failure.ts";
import { UsageError, type Input } from "../base/input.ts";
import { note, printList, report } from "../base/output.ts";
import { contextMembers, contextPath, readContexts, writeContexts } from "./context-file.ts";

/**
 * With `--endpoints`, saves the connection to a cluster under a name. With only a name, switches to
 * this cluster. Without a name, lists the saved clusters.
 */
export async function context(input: Input): Promise<void> {
  const [name] = input.args;
  input.refuse(["timeout", "context"], "is not saved in a context");
  if (name === undefined) {
    input.refuse(contextMembers, "needs a name: flotilla context NAME");
    return list(input);
  }
  const { contexts } = readContexts();
  const hasEndpoints = Boolean(input.text("endpoints"));
  // A variable that happens to be set must not replace a saved context.
  const isSaving = contextMembers.some((each) => input.isTyped(each)) || !contexts.has(name);
  if (isSaving && hasEndpoints) {
    const given = contextMembers.map((each) => [
      each,
      absolute(each, input.text(each) || undefined),
    ]);
    writeContexts({
      current: name,
      contexts: new Map(contexts).set(name, Object.fromEntries(given)),
    });
    report(input, { name, saved: true }, `${name} is saved in ${contextPath()} and in use`);
  } else if (!contexts.has(name)) {
    throw new Exit(exitCodes.notFound, `there is no context ${name}: save it with --endpoints`);
  } else if (isSaving) {
    throw new UsageError(`to change ${name}, give --endpoints and all of its other settings`);
  } else {
    writeContexts({ current: name, contexts });
    report(input, { name, saved: false }, null);
    if (hasEndpoints) {
      note(`FLOTILLA_ENDPOINTS is set, and takes precedence over ${name}`);
    }
  }
}

/** Returns the absolute path of a file, because a saved context must work in every folder. */
function absolute(
  member: (typeof contextMembers)[number],
  text: string | undefined,
): string | undefined {
  if (text === undefined || member === "endpoints") {
    return text;
  }
  if (member === "token") {
    return text.startsWith("@") ? `@${resolve(text.slice(1))}` : text;
  }
  return resolve(text);
}

/** Lists the saved clusters, without their tokens. */
async function list(input: Input): Promise<void> {
  const { current, contexts } = readContexts();
  const rows = [...contexts].map(([name, { endpoints }]) => ({
    name,
    endpoints: String(endpoints),
    is_current: name === current,
  }));
  await printList(
    input,
    rows,
    ["context", "endpoints", ""],
    rows.map((row) => [row.name, row.endpoints, row.is_current ? "in use" : ""]),
  );
}
