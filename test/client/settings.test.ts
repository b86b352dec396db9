import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type AddressInfo } from "node:net";
import { test } from "node:test";
import { firstOpen } from "../../client/cli/settings.ts";
import { stopRealTime } from "../support/fake-timers.ts";

test("the command finds a node of the local cluster although others are down", async (context) => {
  const [down, up] = [createServer(), createServer()];
  for (const server of [down, up]) {
    server.listen(0, "127.0.0.1");
    await once(server, "listening");
  }
  context.after(() => up.close());
  const [first = "", second = ""] = [down, up].map(
    (server) => `127.0.0.1:${(server.address() as AddressInfo).port}`,
  );
  down.close();
  // A probe has 300 ms, which a busy machine can miss.
  stopRealTime(context);
  context.mock.timers.enable({ apis: ["setTimeout"] });
  assert.equal(await firstOpen([first, second]), second);
  assert.equal(await firstOpen([first]), null);
});
