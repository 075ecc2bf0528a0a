// Three machines on which the commands of a page in docs/operate run as they are written. A machine
// is a folder and an address of the loopback network, so every member has etcd's usual ports.

import { execFile } from "node:child_process";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";
import { type ProgramName, programPath } from "../programs.ts";
import { findRoot } from "../tidy/source-file.ts";
import { atIntervals, until } from "../until.ts";

/** The addresses that the pages use, by the names of the machines. */
const SHOWN = { n1: "10.0.0.11", n2: "10.0.0.12", n3: "10.0.0.13" } as const;
type HostName = keyof typeof SHOWN;
const HOST_NAMES = Object.keys(SHOWN) as HostName[];
/** Folders of a machine that pages name. */
const FOLDERS = ["/etc/default", "/etc/etcd", "/var/lib/etcd", "/var/backups/etcd"];
/** Short scripts for `systemctl`, `scp` and others, which do what the pages need of them. */
const STAND_INS = join(findRoot(), "test", "operate", "bin");
const BLOCK_TIMEOUT_MS = 240_000;

export class Hosts {
  readonly #root = mkdtempSync(join(tmpdir(), "quorate-operate-"));
  /** The loopback network 127.x.y.0 of this test, so that several can run at the same time. */
  readonly #network =
    `127.${1 + (process.pid % 250)}.${1 + (Math.floor(process.pid / 250) % 250)}.`;

  constructor() {
    const bin = join(this.#root, "bin");
    mkdirSync(bin);
    for (const name of ["etcd", "etcdctl", "etcdutl"] satisfies ProgramName[]) {
      symlinkSync(programPath(name), join(bin, name));
    }
    for (const name of HOST_NAMES) {
      for (const folder of FOLDERS) mkdirSync(join(this.#root, name, folder), { recursive: true });
      for (const file of ["journal", "etc/default/etcd"]) this.write(name, file, "");
    }
    after(() => this.#end());
  }

  /** Returns the text with the addresses and files of this test. */
  #here(host: HostName, text: string): string {
    // `10.0.0.12:/etc/etcd` is a folder of that machine.
    const paths =
      /(?<![\w/.-])(?:10\.0\.0\.1(\d):)?\/(?=(?:etc\/(?:default|etcd)|var\/(?:lib|backups))\b)/g;
    const placed = text.replace(paths, (_, number?: string) => {
      return `${join(this.#root, number === undefined ? host : `n${number}`)}/`;
    });
    return placed.replace(/\b10\.0\.0\.(?=1)/g, this.#network);
  }

  path(host: HostName, file: string): string {
    return join(this.#root, host, file);
  }

  write(host: HostName, file: string, text: string): void {
    writeFileSync(this.path(host, file), this.#here(host, text));
  }

  /** Starts a member that is a cluster of its own. */
  async startAlone(host: HostName): Promise<void> {
    const urls = Object.entries(clusterSettings(host)).filter(([name]) => name.endsWith("_URLS"));
    this.write(host, "etc/default/etcd", urls.map(([name, url]) => `${name}=${url}\n`).join(""));
    await this.run(host, "systemctl start etcd");
  }

  /** Configures and starts a cluster of three members, with further settings for all. */
  async startCluster(settings: Readonly<Record<string, string>> = {}): Promise<void> {
    for (const host of HOST_NAMES) {
      const common = { ...clusterSettings(host), ...settings };
      const lines = Object.entries(common).map(([name, value]) => `${name}="${value}"\n`);
      this.write(host, "etc/default/etcd", lines.join(""));
      await this.run(host, "systemctl start --no-block etcd");
    }
    await this.untilHealthy();
  }

  /** Waits until all members are healthy. */
  async untilHealthy(): Promise<void> {
    const isHealthy = async (): Promise<boolean> => {
      const { code } = await this.#try("n1", "etcdctl endpoint health");
      return code === 0;
    };
    await until(isHealthy, { ...atIntervals, what: "three healthy members" });
  }

  /** Runs commands on a machine. @throws Error with their output if one fails */
  async run(host: HostName, commands: string): Promise<string> {
    const { code, output } = await this.#try(host, commands);
    if (code !== 0) throw new Error(`exit code ${code} on ${host} of\n${commands}\n${output}`);
    return output;
  }

  /**
   * Runs all commands of a page of docs/operate in order, and returns their output. A block's
   * first line names its machine: `# on 10.0.0.12`, `# on each machine`; otherwise it is n1.
   */
  async runPage(page: string): Promise<string> {
    const text = readFileSync(join(findRoot(), "docs", "operate", `${page}.md`), "utf8");
    let output = "";
    for (const [, block] of text.matchAll(/```sh\n(.*?)```/gs)) {
      const [, where = SHOWN.n1] = /^# on (\S+)/.exec(block!) ?? [];
      const hosts = HOST_NAMES.filter((name) => where === "each" || where === SHOWN[name]);
      for (const host of hosts) output += await this.run(host, block!);
    }
    return output;
  }

  #try(host: HostName, commands: string): Promise<{ code: number; output: string }> {
    const endpoints = HOST_NAMES.map((name) => `${SHOWN[name]}:2379`).join(",");
    const env = {
      PATH: [join(this.#root, "bin"), STAND_INS, process.env["PATH"]].join(":"),
      HOST: join(this.#root, host),
      HOST_NAME: host,
      HOST_ADDRESS: this.#here(host, SHOWN[host]),
      HOME: join(this.#root, host),
      ETCDCTL_ENDPOINTS: this.#here(host, endpoints),
    };
    const script = `set -eo pipefail\n${this.#here(host, commands)}`;
    const options = { cwd: env.HOST, env, timeout: BLOCK_TIMEOUT_MS, maxBuffer: 1 << 26 };
    return new Promise((resolve) => {
      execFile("bash", ["-c", script], options, (error, stdout, stderr) => {
        const code = error === null ? 0 : Number(error.code ?? 1);
        resolve({ code, output: `${stdout}${stderr}` });
      });
    });
  }

  async #end(): Promise<void> {
    for (const host of HOST_NAMES) {
      if (existsSync(this.path(host, "pid"))) await this.#try(host, "systemctl kill etcd");
    }
    rmSync(this.#root, { recursive: true, force: true });
  }
}

/** Returns the settings of a member as docs/operate/cluster.md has them, without TLS. */
function clusterSettings(host: HostName): Record<string, string> {
  const peer = (name: HostName): string => `http://${SHOWN[name]}:2380`;
  return {
    ETCD_NAME: host,
    ETCD_LISTEN_CLIENT_URLS: `http://${SHOWN[host]}:2379`,
    ETCD_ADVERTISE_CLIENT_URLS: `http://${SHOWN[host]}:2379`,
    ETCD_LISTEN_PEER_URLS: peer(host),
    ETCD_INITIAL_ADVERTISE_PEER_URLS: peer(host),
    ETCD_INITIAL_CLUSTER: HOST_NAMES.map((name) => `${name}=${peer(name)}`).join(","),
    ETCD_INITIAL_CLUSTER_TOKEN: "main",
    ETCD_INITIAL_CLUSTER_STATE: "new",
  };
}
