// One PostgreSQL server and the Patroni process that manages it.

import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import {
  chownSync,
  closeSync,
  existsSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { parse } from "yaml";
import { guideCode } from "../support/guide.ts";

export interface SpawnOptions {
  readonly uid: number;
  readonly gid: number;
  /** The directory of `patroni`. */
  readonly bin: string;
}

const FIRST_PORT = 15400;
const LOG_TAIL_CHARACTERS = 3000;
const PASSWORD = "secret";

export class Postgres {
  readonly name: string;
  readonly #directory: string;
  readonly #spawnOptions: SpawnOptions;
  readonly #sqlPort: number;
  readonly #restPort: number;
  #patroni: ChildProcess | undefined;

  constructor(
    number: 1 | 2,
    parent: string,
    endpoints: readonly string[],
    spawnOptions: SpawnOptions,
  ) {
    this.name = `pg${number}`;
    this.#spawnOptions = spawnOptions;
    this.#sqlPort = FIRST_PORT + 2 * number;
    this.#restPort = FIRST_PORT + 2 * number + 1;
    this.#directory = join(parent, this.name);
    mkdirSync(this.#directory, { mode: 0o700 });
    chownSync(this.#directory, spawnOptions.uid, spawnOptions.gid);
    writeFileSync(this.#configFile, this.#config(endpoints));
  }

  start(): void {
    const log = openSync(join(this.#directory, "patroni.log"), "a");
    const { uid, gid, bin } = this.#spawnOptions;
    this.#patroni = spawn(join(bin, "patroni"), [this.#configFile], {
      uid,
      gid,
      cwd: this.#directory,
      stdio: ["ignore", log, log],
      env: { PATH: process.env["PATH"], HOME: this.#directory, LC_ALL: "C.UTF-8" },
    });
    closeSync(log);
  }

  /** Stops Patroni, which shuts PostgreSQL down. */
  async stop(): Promise<void> {
    this.#patroni!.kill("SIGTERM");
    await once(this.#patroni!, "exit");
  }

  /** Kills both processes, like a power failure. */
  kill(): void {
    this.#patroni?.kill("SIGKILL");
    try {
      const pid = readFileSync(join(this.#dataDir, "postmaster.pid"), "utf8").split("\n")[0];
      process.kill(Number(pid), "SIGKILL");
    } catch {
      // It was not running.
    }
  }

  isPrimary(): Promise<boolean> {
    return this.#probe("primary");
  }

  /** Reports whether the server is a replica that streams from the primary. */
  async isReplica(): Promise<boolean> {
    return (await this.#probe("replica")) && (await this.#status())["state"] !== "starting";
  }

  async timeline(): Promise<unknown> {
    return (await this.#status())["timeline"];
  }

  async switchover(to: Postgres): Promise<void> {
    const response = await fetch(`${this.#restUrl}/switchover`, {
      method: "POST",
      body: JSON.stringify({ leader: this.name, candidate: to.name }),
    });
    if (!response.ok) throw new Error(`switchover: ${await response.text()}`);
  }

  sql(text: string, options: { mayFail?: boolean } = {}): string {
    const target = ["-h", "127.0.0.1", "-p", String(this.#sqlPort), "-U", "postgres"];
    const result = spawnSync("psql", [...target, "-qtA", "-c", text, "postgres"], {
      env: { PATH: process.env["PATH"], PGPASSWORD: PASSWORD, PGCONNECT_TIMEOUT: "3" },
      encoding: "utf8",
    });
    if (result.status !== 0 && options.mayFail !== true) throw new Error(result.stderr);
    return result.stdout;
  }

  logTail(): string {
    const path = join(this.#directory, "patroni.log");
    return existsSync(path) ? readFileSync(path, "utf8").slice(-LOG_TAIL_CHARACTERS) : "";
  }

  get #restUrl(): string {
    return `http://127.0.0.1:${this.#restPort}`;
  }

  get #dataDir(): string {
    return join(this.#directory, "data");
  }

  get #configFile(): string {
    return join(this.#directory, "patroni.json");
  }

  async #probe(path: string): Promise<boolean> {
    try {
      return (await fetch(`${this.#restUrl}/${path}`, { signal: AbortSignal.timeout(3000) })).ok;
    } catch {
      return false;
    }
  }

  async #status(): Promise<Record<string, unknown>> {
    return (await (await fetch(`${this.#restUrl}/patroni`)).json()) as Record<string, unknown>;
  }

  /** Returns the configuration as JSON, which is valid YAML. */
  #config(endpoints: readonly string[]): string {
    const sql = `127.0.0.1:${this.#sqlPort}`;
    const restAddress = `127.0.0.1:${this.#restPort}`;
    const user = (username: string) => ({ username, password: PASSWORD });
    const binDir = process.env["PG_BIN"] ?? debianBinDir();
    const documented = parse(guideCode("patroni", "Configure Patroni", "yaml"));
    return JSON.stringify({
      ...documented,
      name: this.name,
      restapi: { listen: restAddress, connect_address: restAddress },
      etcd3: { ...documented.etcd3, hosts: endpoints },
      bootstrap: {
        // With a retry_timeout of 3 s, Patroni demotes the primary when the etcd leader is killed,
        // because an election takes one to two seconds. This also happens with stock etcd.
        dcs: { ttl: 20, loop_wait: 2, retry_timeout: 8, maximum_lag_on_failover: 1048576 },
        initdb: [{ encoding: "UTF8" }, "data-checksums"],
      },
      postgresql: {
        listen: sql,
        connect_address: sql,
        data_dir: this.#dataDir,
        ...(binDir === undefined ? {} : { bin_dir: binDir }),
        pgpass: join(this.#directory, "pgpass"),
        authentication: {
          superuser: user("postgres"),
          replication: user("replicator"),
          rewind: user("rewinder"),
        },
        parameters: { unix_socket_directories: this.#directory, shared_buffers: "32MB" },
        pg_hba: ["host all all 127.0.0.1/32 md5", "host replication all 127.0.0.1/32 md5"],
        use_pg_rewind: true,
      },
    });
  }
}

/** Debian does not put the server binaries in PATH. */
function debianBinDir(): string | undefined {
  const versions = "/usr/lib/postgresql";
  if (!existsSync(versions)) return undefined;
  const newest = readdirSync(versions).sort((a, b) => Number(b) - Number(a))[0];
  return newest === undefined ? undefined : join(versions, newest, "bin");
}
