import { Socket } from "node:net";
import type { TestContext } from "node:test";

/** Stops the real time, which the client also follows while a test has fake timers. */
export function stopRealTime({ mock }: Pick<TestContext, "mock">): void {
  mock.method(process, "uptime", () => 0);
  mock.method(Socket.prototype, "setTimeout", function (this: Socket) {
    return this;
  });
}
