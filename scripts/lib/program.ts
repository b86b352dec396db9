import { messageOf } from "../../cluster/errors.ts";

/**
 * Runs the main function of a program, and prints an error as one line. SIGTERM and SIGINT end the
 * program through `process.exit`, so that its `exit` listeners can clean up.
 */
export async function runProgram(main: () => Promise<void>): Promise<void> {
  process.once("SIGTERM", () => process.exit(143));
  process.once("SIGINT", () => process.exit(130));
  try {
    await main();
  } catch (error) {
    console.error(messageOf(error));
    process.exitCode = 1;
  }
}
