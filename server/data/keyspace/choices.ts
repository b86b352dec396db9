import type { IdempotencyKey } from "../../../storage/commands/commands.ts";
import type { Choices } from "../../base/api/service.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import { successOf } from "./results.ts";

/** `Choices` for a caller that sends the commands of a step itself. */
export interface KeyedChoices extends Choices {
  /** Returns the Idempotency-Key for the commands of the present step. */
  key(): IdempotencyKey;
}

/** Returns the steps of a request on a prefix, or null if it has no Idempotency-Key. */
export function choicesOf(
  gatekeeper: Gatekeeper,
  prefix: Uint8Array,
  idempotency: IdempotencyKey | null,
): KeyedChoices | null {
  if (idempotency === null) {
    return null;
  }
  let step = 0;
  // No client can send a key with a line break, so these keys are used for nothing else.
  const named = (name: string) => ({ ...idempotency, key: `${idempotency.key}\n${name}` });
  return {
    async keep(choice, context) {
      const command = { type: "keep_choice", prefix, choice } as const;
      const served = await gatekeeper.execute(command, context, named(`choice ${step}`));
      const { result, replayed } = successOf("keep_choice", served).value;
      return result.choice && { choice: result.choice, replayed };
    },
    async execute(command, context) {
      const served = await gatekeeper.execute(command, context, named(String(step)));
      successOf(command.type, served);
      return served;
    },
    key: () => named(String(step)),
    next: () => void (step += 1),
  };
}
