import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, globSync } from "node:fs";
import { chown, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { whyNoProgram } from "../ops/support/debian-program.ts";
import { freePorts } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { Programs } from "./support/programs.ts";
import { startFlotilla } from "./support/servers.ts";

const [binaries = ""] = globSync("/usr/lib/postgresql/*/bin");
const hasAll = existsSync(join(binaries, "initdb")) && (await whyNoProgram("patroni")) === null;
const skip = !hasAll && "run scripts/install-ecosystem.sh patroni";

/** Returns the user for Patroni. PostgreSQL refuses to run as root. */
function user(): { uid?: number; gid?: number } {
  const id = (flag: string) => Number(execFileSync("id", [flag, "postgres"]));
  return process.getuid?.() === 0 ? { uid: id("-u"), gid: id("-g") } : {};
}

async function startPatroni(programs: Programs, endpoints: readonly string[], name: string) {
  const port = await freePorts(2);
  const [api, database] = [`127.0.0.1:${port}`, `127.0.0.1:${port + 1}`];
  const file = join(programs.directory, `${name}.yml`);
  const configuration = {
    scope: "shop",
    name,
    etcd3: { hosts: endpoints },
    restapi: { listen: api, connect_address: api },
    bootstrap: { dcs: { ttl: 20, loop_wait: 2, retry_timeout: 8 }, initdb: ["no-sync"] },
    watchdog: { mode: "off" },
    postgresql: {
      listen: database,
      connect_address: database,
      bin_dir: binaries,
      data_dir: join(programs.directory, name),
      pgpass: join(programs.directory, `${name}.pgpass`),
      authentication: { superuser: { username: "postgres" }, replication: { username: "copier" } },
      parameters: { unix_socket_directories: programs.directory },
      pg_hba: ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
    },
  };
  await writeFile(file, JSON.stringify(configuration));
  const { child } = programs.start("patroni", [file], user());
  const is = async (role: string) => (await fetch(`http://${api}/${role}`, { method: "HEAD" })).ok;
  const sql = (command: string) =>
    runWell(join(binaries, "psql"), [`postgres://postgres@${database}`, "-XAtc", command], {
      env: programs.env,
      timeoutMs: limits.settleMs,
    });
  return { child, is, sql };
}

/** Stops a PostgreSQL server at once. It outlives a Patroni that is killed. */
async function crashPostgres(programs: Programs, name: string) {
  const file = join(programs.directory, name, "postmaster.pid");
  if (existsSync(file)) {
    process.kill(Number.parseInt(await readFile(file, "utf8")), "SIGQUIT");
    await programs.until("the end of PostgreSQL", () => !existsSync(file));
  }
}

test("Patroni promotes the replica when the primary crashes", { skip }, async (t) => {
  const programs: Programs = await Programs.open(t, async () => {
    await Promise.all(["first", "second"].map((name) => crashPostgres(programs, name)));
  });
  const { uid = -1, gid = -1 } = user();
  await chown(programs.directory, uid, gid);
  const { endpoints } = await startFlotilla(t, 3);
  const first = await startPatroni(programs, endpoints, "first");
  await programs.until("the first primary", () => first.is("primary"));
  const second = await startPatroni(programs, endpoints, "second");
  await programs.until("the replica", () => second.is("replica"));
  await first.sql("create table orders as select 1 as id");
  await programs.until("the copy", async () => (await second.sql("table orders")) === "1\n");
  assert.equal(await second.is("primary"), false);

  first.child.kill("SIGKILL");
  await crashPostgres(programs, "first");
  await programs.until("the failover", () => second.is("primary"));
  await programs.until("the promotion", async () => {
    return (await second.sql("select pg_is_in_recovery()")) === "f\n";
  });
  await second.sql("insert into orders values (2)");
  assert.equal(await second.sql("select id from orders order by id"), "1\n2\n");
});
