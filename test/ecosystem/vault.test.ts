import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { freePorts } from "../support/cluster.ts";
import { pathOf, Programs, whyMissing } from "./support/programs.ts";
import { startFlotilla } from "./support/servers.ts";

async function startVault(programs: Programs, endpoints: readonly string[]) {
  const port = await freePorts(2);
  const url = `http://127.0.0.1:${port}`;
  const file = join(programs.directory, `${port}.hcl`);
  await writeFile(
    file,
    `storage "etcd" {
      address    = "${endpoints.map((endpoint) => `http://${endpoint}`).join(",")}"
      etcd_api   = "v3"
      ha_enabled = "true"
    }
    listener "tcp" {
      address         = "127.0.0.1:${port}"
      cluster_address = "127.0.0.1:${port + 1}"
      tls_disable     = true
    }
    api_addr      = "${url}"
    cluster_addr  = "https://127.0.0.1:${port + 1}"
    disable_mlock = true`,
  );
  const { child } = programs.start(pathOf("vault"), ["server", `-config=${file}`]);
  const ask = async (path: string, token = "", body?: unknown) => {
    const response = await fetch(`${url}/v1/${path}`, {
      headers: { "x-vault-token": token },
      ...(body === undefined ? {} : { method: "POST", body: JSON.stringify(body) }),
    });
    const text = await response.text();
    if (!response.ok) {
      throw new Error(`${path}: ${text}`);
    }
    return JSON.parse(text || "{}") as Record<string, unknown>;
  };
  await programs.until(
    "the start of Vault",
    async () => "sealed" in (await ask("sys/seal-status")),
  );
  return { url, child, ask };
}

test(
  "Vault elects a leader, and another after a crash",
  { skip: whyMissing("vault") },
  async (t) => {
    const programs = await Programs.open(t);
    const { endpoints } = await startFlotilla(t, 3);
    const first = await startVault(programs, endpoints);
    const second = await startVault(programs, endpoints);
    const secrets = await first.ask("sys/init", "", { secret_shares: 1, secret_threshold: 1 });
    const [key] = secrets["keys"] as string[];
    const token = secrets["root_token"] as string;
    for (const vault of [first, second]) {
      await vault.ask("sys/unseal", "", { key });
      await programs.until("the election", async () => {
        return (await vault.ask("sys/leader"))["leader_address"] === first.url;
      });
    }
    await programs.until(
      "the leader's start",
      async () => !(await first.ask("sys/health"))["standby"],
    );
    await first.ask("sys/mounts/secret", token, { type: "kv" });
    await first.ask("secret/door", token, { code: "1234" });
    assert.equal((await second.ask("sys/leader"))["is_self"], false);

    first.child.kill("SIGKILL");
    await programs.until("the takeover", async () => !(await second.ask("sys/health"))["standby"]);
    assert.deepEqual((await second.ask("secret/door", token))["data"], { code: "1234" });
  },
);
