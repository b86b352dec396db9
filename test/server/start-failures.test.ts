import assert from "node:assert/strict";
import { test } from "node:test";
import { defaultConfig } from "../../server/base/config/config.ts";
import { blame } from "../../server/base/config/paths.ts";
import { isLasting } from "../../server/node/process/start-failures.ts";

test("the code of an error decides whether a failure lasts, not the name of a file", async () => {
  const lasts = (error: Error) =>
    Promise.reject(error)
      .catch(blame("tlsDir"))
      .catch((wrong) => isLasting(wrong, defaultConfig()));
  const passing = Object.assign(new Error("too many open files"), { code: "EMFILE" });
  assert.equal(await lasts(passing), false);
  assert.equal(await lasts(new Error("unreadable", { cause: passing })), false);
  assert.equal(await lasts(new Error("/etc/EIO/node.crt has expired")), true);
});
