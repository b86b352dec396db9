import { openTarget } from "../../../storage/backup/targets/open-target.ts";
import { promotionDigest } from "../../../storage/backup/archive/chains.ts";
import { type Caller, callJson } from "../../connection/caller.ts";
import { randomName } from "../../base/encoding.ts";
import { FlotillaError, hasCode, nullOn } from "../../base/errors.ts";
import { now, sleep } from "../../base/time.ts";
import { type Document, paths, pathWith } from "../../connection/http/wire.ts";
import { keysOf, targetOf, asExit } from "../backup/arguments.ts";
import { describeFailure, Exit, refusal } from "../base/failure.ts";
import { Input, UsageError } from "../base/input.ts";
import { note, timeText } from "../base/output.ts";
import { callerFor, type Connection } from "../connect/settings.ts";
import { conclude, type FinalReport, readState } from "../restore/conclusion.ts";
import { Replicator } from "./replicator.ts";
import { roles } from "./replicator-states.ts";
import { pin } from "../restore/pin.ts";
import { post } from "../restore/requests.ts";
import { optionsOf, sourceOf } from "./follow-and-promote.ts";
import {
  type Closing,
  promotionBehindRefusal,
  type Standby,
  StandbyClient,
} from "./standby-client.ts";
import {
  type SourceSide,
  type StandbySide,
  Switchover,
  type SwitchoverOptions,
  unfinished,
} from "./switchover.ts";
import { explainingSignal } from "../restore/interruptions.ts";

const path = `${paths.restores}/switchover`;
const nothing = new Uint8Array(0);
/** Number of segments that a standby may lack, and of intervals that the source may have missed. */
const behindMax = 6;
/** A standby with a younger state may lack more, because its segments are short. */
const lagMsMax = 60_000;
/** Time for the backup to catch up after an election or a slow segment, before the closing. */
const catchUpMs = 10_000;

/** Closes a cluster for writes and promotes its standby, or undoes that. */
export async function switchover(input: Input, connection: Connection): Promise<void> {
  input.refuse(input.has("undo") ? ["dryRun"] : [], "does not go with --undo");
  input.refuse(input.has("undo") ? [] : ["withoutStandby"], "needs --undo");
  input.refuse(
    input.has("overrule") ? ["undo", "dryRun", "to", "toContext"] : [],
    "does not go with --overrule",
  );
  if (input.has("withoutStandby") || input.has("overrule")) {
    const action = input.has("overrule") ? "overrule" : "force_open";
    await pin(connection.caller);
    await explainingSignal("The source may still be closed. Run the command again.", () =>
      post(connection.caller, pathWith(path, { action }), nothing),
    );
    return conclude(input, opened(connection.caller));
  }
  const caller = await callerFor(standbyInputOf(input));
  try {
    const callers = { source: connection.caller, standby: caller };
    const sides = await sidesOf(input, connection, caller);
    const work = input.has("undo") ? undo : input.has("dryRun") ? dryRun : run;
    await conclude(input, await work(sides, callers));
  } catch (error) {
    throw asExit(error);
  } finally {
    await caller.close();
  }
}

type Callers = Readonly<Record<"source" | "standby", Caller>>;

async function sidesOf(
  input: Input,
  connection: Connection,
  caller: Caller,
): Promise<SwitchoverOptions> {
  const source = await sourceSideOf(connection);
  const standby = await pin(caller).then(
    ({ cluster_id: id }) => standbySideOf(input, caller, id, source.id),
    async (error: unknown) =>
      (hasCode(error, "unauthenticated", "forbidden") && (await promotedSideOf(caller, source))) ||
      throwForStandby(error),
  );
  if (standby.id === source.id) {
    throw refusal(
      `the addresses of the source and of the standby lead to the same cluster, ${source.id}`,
    );
  }
  return { source, standby, sleep: (ms) => sleep(ms, caller.closing), note };
}

async function run(sides: SwitchoverOptions, callers: Callers): Promise<FinalReport> {
  const { source, standby } = sides;
  let closedMs: number | null = null;
  const change: SourceSide["change"] = (action, closing) => {
    closedMs ??= action === "close" ? now() : null;
    return source.change(action, closing);
  };
  const steps = new Switchover({ ...sides, source: { ...source, change } });
  const closing = await explainingSignal(unfinished, () => steps.run());
  const time = closedMs === null ? "" : `, after ${timeText(now() - closedMs)}`;
  return {
    document: closing,
    sentence: `The cluster ${standby.id} has every change and takes writes${time}.`,
    facts: [{ caller: callers.standby, states: ["open"] }],
  };
}

async function dryRun(sides: SwitchoverOptions, callers: Callers): Promise<FinalReport> {
  const { id } = sides.standby;
  const document = { standby_id: id };
  if (await new Switchover(sides).check(true)) {
    const sentence = `The cluster ${id} has taken over already. Nothing was changed.`;
    return { document, sentence, facts: [{ caller: callers.standby, states: ["open"] }] };
  }
  return {
    document,
    sentence: `The cluster ${id} can take over. Nothing was changed.`,
    facts: [
      { caller: callers.source, states: ["open", "closed", "switched"] },
      { caller: callers.standby, states: ["standby"] },
    ],
  };
}

async function undo(sides: SwitchoverOptions, callers: Callers): Promise<FinalReport> {
  const { source, standby } = sides;
  await explainingSignal(unfinished, () => new Switchover(sides).undo());
  const { state } = await readState(callers.standby);
  if (state === "closed" || state === "switched") {
    const closing = await readClosing(callers.standby);
    if (closing?.standby_id === source.id) {
      throw new Error(
        `the addresses are swapped: a switchover has closed the cluster ${standby.id} in favour of ${source.id}, and it stays closed`,
      );
    }
  } else if (state === "open" && (await readState(callers.source)).state === "open") {
    throw new Error(`the cluster ${standby.id} is no standby: both clusters take writes`);
  }
  return opened(callers.source);
}

function opened(caller: Caller): FinalReport {
  return {
    document: { phase: "open" },
    sentence: "The source takes writes.",
    facts: [{ caller, states: ["open"] }],
  };
}

async function readClosing(caller: Caller): Promise<Closing | null> {
  return closingIn(await callJson(caller, "GET", path)) ?? null;
}

function closingIn(answer: Document): Closing {
  return answer["switchover"] as Closing;
}

/** Returns the options for the standby. Without a context of its own, it shares the credentials. */
function standbyInputOf(input: Input): Input {
  const endpoints = input.text("to");
  const context = input.text("toContext");
  if (!endpoints && !context) {
    throw new UsageError("name the standby with --to or --to-context");
  }
  const shared = context ? ["timeout"] : ["timeout", "context", "token", "ca", "cert", "key"];
  const options = Object.fromEntries(shared.map((name) => [name, input.text(name)]));
  const token = input.text("toToken") ?? options["token"];
  return new Input([], { context, ...options, endpoints, token });
}

/**
 * Resolves to the standby if its refusal shows that it has opened at the final segment, otherwise
 * to null. The command needs nothing more of it then, and so sends it no other token.
 */
async function promotedSideOf(caller: Caller, source: SourceSide): Promise<StandbySide | null> {
  const digest = await promotionBehindRefusal(caller);
  const closing = await source.read();
  if (!closing?.final || digest !== promotionDigest(closing.standby_id, closing.final)) {
    return null;
  }
  caller.clusterId = closing.standby_id;
  const state = { standby: null, promotedAt: closing.final };
  const refuse = () => Promise.reject(new Error("the standby has been promoted"));
  const read = () => Promise.resolve(state);
  return { id: closing.standby_id, read, check: refuse, promote: refuse, release: refuse };
}

/** The usual advice for these errors names the options for the source. */
function throwForStandby(error: unknown): never {
  if (!(error instanceof FlotillaError)) {
    throw error;
  }
  const advice = hasCode(error, "unauthenticated")
    ? "Give a token of the standby with --to-token, or name its context with --to-context. After a promotion, it has the users of the source."
    : "Check --to or --to-context, and `flotilla status` of the standby.";
  throw new Exit(describeFailure(error).code, `the standby: ${error.message}\n${advice}`);
}

async function sourceSideOf({ caller, client }: Connection): Promise<SourceSide> {
  return {
    id: (await pin(caller)).cluster_id,
    read: () => readClosing(caller),
    change: (action, { standby_id: id, number }) =>
      post(caller, pathWith(path, { action, standby_id: id, number }), nothing).then(closingIn),
    check: async () => {
      for (const endMs = now() + catchUpMs; ; await sleep(500, caller.closing)) {
        const { continuous } = await client.backupStatus();
        const ageMs = continuous?.pointAt ? continuous.ageMs : Infinity;
        if (continuous && ageMs <= Math.max(10_000, behindMax * continuous.intervalMs)) {
          return;
        }
        if (!continuous || now() >= endMs) {
          const why = continuous ? (continuous.waiting ?? "it is behind") : "it is off";
          throw refusal(`the continuous backup of the source does not work: ${why}`);
        }
      }
    },
  };
}

async function standbySideOf(
  input: Input,
  caller: Caller,
  id: string,
  sourceId: string,
): Promise<StandbySide> {
  const keys = input.has("undo") ? [] : await keysOf(input);
  const steps = new StandbyClient(optionsOf(input, caller, keys, roles.free));
  const open = async ({ target }: Standby) => {
    const isNamed = input.args[0] !== undefined;
    const opened = await (isNamed ? targetOf(input, "read") : openTarget(target, note));
    return sourceOf(input, opened, keys, sourceId);
  };
  // No token can have been revoked since the final segment, so all of them stay valid.
  const finish = (query: object, outline: Uint8Array = nothing) =>
    post(caller, pathWith(`${paths.restores}/finish`, { ...query, keep_tokens: true }), outline);
  const check = () => finish({ run: randomName(), dry_run: true });
  return {
    id,
    read: async () => ({ standby: await steps.read(), promotedAt: steps.promotedAt }),
    check: async (standby, isSourceOpen) => {
      await check();
      const plan = await (await open(standby)).planPromotion(standby, false);
      const lacking = plan.type === "segments" ? plan.last - standby.applied : 0;
      const isFar = "reason" in plan || (lacking > behindMax && standby.lag_ms > lagMsMax);
      if (isFar && isSourceOpen) {
        const why = "reason" in plan ? plan.reason : `it lacks ${lacking} segments`;
        throw refusal(
          `the standby is far behind (${why}), so writes would pause for long: let \`flotilla restore --follow\` catch up first`,
        );
      }
    },
    promote: async (confirm) => {
      await new Replicator(optionsOf(input, caller, keys, roles.promotion)).promote({
        ...{ source: open, allowsOlder: false, recoversAdministrator: false, check },
        confirm: async (run) => {
          const standby = await steps.read();
          if (standby?.run !== run) {
            throw new Error("another command has taken the standby over");
          }
          return (await confirm(standby)).number;
        },
        finish: (run, outline) => finish({ run }, outline),
      });
    },
    release: async (standby) => {
      await steps.takeOver(standby).catch(nullOn("cluster_refuses"));
    },
  };
}
