// One PostgreSQL server and the Patroni process that manages it.

import { type ChildProcess, execFileSync, spawn, spawnSync } from "node:child_process";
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
import { userInfo } from "node:os";
import { join } from "node:path";
import { parse } from "yaml";
import { guideCode } from "../support/guide.ts";

interface PostgresOptions {
  /** The server's directory is created in this one. */
  readonly parent: string;
  /** The directory of `patroni`. */
  readonly bin: string;
  /** Overrides the settings in docs/guides/patroni.md. */
  readonly etcd3: object;
  /** Overrides Patroni's defaults for the cluster-wide settings. */
  readonly dcs?: object;
  /** Gives the servers their own Patroni scope, and with `index`, their own ports. */
  readonly scope?: { readonly name: string; readonly index: number };
  /** The server's address, and an nsenter command that enters its namespace. Default: loopback. */
  readonly host?: { readonly address: string; readonly nsenter: readonly string[] };
}

export const NEWEST_PATRONI = "5.0.0";
const FIRST_PORT = 15400;
const PORTS_PER_SCOPE = 10;
const LOG_TAIL_CHARACTERS = 3000;
export const PASSWORD = "secret";

export class Postgres {
  readonly name: string;
  readonly address: string;
  readonly sqlPort: number;
  readonly #directory: string;
  readonly #options: PostgresOptions;
  readonly #user = databaseUser();
  readonly #restPort: number;
  #patroni: ChildProcess | undefined;

  constructor(number: 1 | 2, options: PostgresOptions) {
    this.name = `pg${number}`;
    this.address = options.host?.address ?? "127.0.0.1";
    this.#options = options;
    this.sqlPort = FIRST_PORT + PORTS_PER_SCOPE * (options.scope?.index ?? 0) + 2 * number;
    this.#restPort = this.sqlPort + 1;
    this.#directory = join(options.parent, this.name);
    mkdirSync(this.#directory, { mode: 0o700 });
    chownSync(this.#directory, this.#user.uid, this.#user.gid);
    writeFileSync(this.configFile, this.#config());
  }

  start(): void {
    const log = openSync(join(this.#directory, "patroni.log"), "a");
    const { bin, host } = this.#options;
    const { uid, gid } = this.#user;
    // Only root can enter a namespace, so nsenter changes the user afterward.
    const prefix = host === undefined ? [] : [...host.nsenter, `-S${uid}`, `-G${gid}`];
    const [program, ...args] = [...prefix, join(bin, "patroni"), this.configFile];
    this.#patroni = spawn(program, args, {
      ...(host === undefined ? { uid, gid } : {}),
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

  /** Reports whether the server is a running replica. */
  async isReplica(): Promise<boolean> {
    return (await this.#probe("replica")) && (await this.#status())["state"] !== "starting";
  }

  /** Unlike `isReplica`, this is false for a replica that cannot follow the primary. */
  async isStreaming(): Promise<boolean> {
    if (!(await this.#probe("replica"))) return false;
    return (await this.#status())["replication_state"] === "streaming";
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
    const target = ["-h", this.address, "-p", String(this.sqlPort), "-U", "postgres"];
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

  get configFile(): string {
    return join(this.#directory, "patroni.json");
  }

  get #restUrl(): string {
    return `http://${this.address}:${this.#restPort}`;
  }

  get #dataDir(): string {
    return join(this.#directory, "data");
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
  #config(): string {
    const sql = `${this.address}:${this.sqlPort}`;
    const restAddress = `${this.address}:${this.#restPort}`;
    const user = (username: string) => ({ username, password: PASSWORD });
    const binDir = process.env["PG_BIN"] ?? debianBinDir();
    const documented = parse(guideCode("patroni", "Configure Patroni", "yaml"));
    return JSON.stringify({
      ...documented,
      scope: this.#options.scope?.name ?? documented.scope,
      name: this.name,
      restapi: { listen: restAddress, connect_address: restAddress },
      etcd3: { ...documented.etcd3, ...this.#options.etcd3 },
      bootstrap: {
        dcs: { maximum_lag_on_failover: 1048576, ...this.#options.dcs },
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
        pg_hba: ["host all all all md5", "host replication all all md5"],
        use_pg_rewind: true,
      },
    });
  }
}

/** PostgreSQL refuses to run as root. */
function databaseUser(): { readonly uid: number; readonly gid: number } {
  if (userInfo().uid !== 0) return { uid: userInfo().uid, gid: userInfo().gid };
  const id = (flag: string): number => Number(execFileSync("id", [flag, "postgres"]));
  return { uid: id("-u"), gid: id("-g") };
}

/** Returns the directory of `patroni`, after installing it in `directory` if necessary. */
export function patroniBin(directory: string, version: string = NEWEST_PATRONI): string {
  const isNewest = version === NEWEST_PATRONI;
  const given = process.env["PATRONI_BIN"];
  if (given !== undefined && isNewest) return given;
  const venv = join(directory, `venv-${version}`);
  // Use the system's Python, because the database user may not be able to read one in a home
  // directory.
  execFileSync("/usr/bin/python3", ["-m", "venv", venv]);
  // The older releases predate urllib3 2.
  const packages = [
    `patroni[etcd3]==${version}`,
    "psycopg2-binary",
    isNewest ? "urllib3" : "urllib3<2",
  ];
  const pip = spawnSync(join(venv, "bin", "pip"), ["install", "-q", ...packages], {
    stdio: "inherit",
  });
  if (pip.status !== 0) throw new Error("Patroni cannot be installed");
  return join(venv, "bin");
}

/** Debian does not put the server binaries in PATH. */
function debianBinDir(): string | undefined {
  const versions = "/usr/lib/postgresql";
  if (!existsSync(versions)) return undefined;
  const newest = readdirSync(versions).sort((a, b) => Number(b) - Number(a))[0];
  return newest === undefined ? undefined : join(versions, newest, "bin");
}
