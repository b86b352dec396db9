/**
 * The watchdog: a process that ends the program of `lock`, `elect` or `work`, also when `flotilla`
 * itself is killed or stopped. It has its own session, so signals of the terminal do not reach it.
 */
import { Supervisor, type WatchdogOrder, type WatchdogReport } from "./supervisor.ts";

// A command that kills processes by name must not kill the watchdog together with `flotilla`.
process.title = "claim-guard";
// The watchdog ends after `flotilla` and the program, even if a service manager signals them all.
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT"]) {
  process.on(signal, () => {});
}

function report(message: WatchdogReport): void {
  // An error means that `flotilla` has ended, which the event `disconnect` handles.
  process.send?.(message, () => {});
}

let supervisor: Supervisor | null = null;
process.on("message", (order: WatchdogOrder) => {
  if (order.type === "begin") {
    supervisor = new Supervisor(order.marks, order.graceMs, report);
  } else {
    supervisor?.handle(order);
  }
});
process.on("disconnect", () => {
  supervisor?.handle({ type: "lost" });
  supervisor?.handle({ type: "exited" });
});
report({ type: "ready" });
