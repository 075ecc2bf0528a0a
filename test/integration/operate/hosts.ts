// Simulated hosts on which the commands of docs/guides and docs/runbooks run as written. A host is
// a directory and a loopback address, so every member can use etcd's standard ports. Paths and
// addresses in the commands are rewritten accordingly, and the scripts in bin/ stand in for
// systemctl, scp and similar tools.

import assert from "node:assert/strict";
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
import type { TestContext } from "node:test";
import { type ProgramName, programPath } from "../../support/programs.ts";
import { findRoot } from "../../support/repository.ts";
import { atIntervals, until } from "../../support/until.ts";

export const HOST_NAMES = ["n1", "n2", "n3"] as const;
export type MemberHost = (typeof HOST_NAMES)[number];
/** The standby of docs/guides/sites.md. It runs only the code blocks that name it. */
const STANDBY = "n4";
export type ServerHost = MemberHost | typeof STANDBY;
const SERVER_HOSTS: readonly ServerHost[] = [...HOST_NAMES, STANDBY];
/** "ca" holds the CA key and runs no member. */
type HostName = ServerHost | "ca";
type Directory = "guides" | "runbooks";

const DIRECTORIES = ["/etc/default", "/etc/etcd", "/var/lib/etcd", "/var/backups/etcd"];
/** An absolute path on a host. A prefix such as `10.0.0.12:` selects another host. */
const HOST_PATH =
  /(?<![\w/.-])(?:10\.0\.0\.1(\d):)?\/(?=(?:etc\/(?:default|etcd|kubernetes)|var\/(?:lib|backups)|usr\/local)\b)/g;
const STAND_INS = join(findRoot(), "test", "integration", "operate", "bin");
/** The time limit of a code block, and how long the documents' retry loops sleep here. */
const PACES = {
  fast: { blockTimeoutMs: 120_000, sleepSeconds: 0.2 },
  slow: { blockTimeoutMs: 600_000, sleepSeconds: 1 },
};

interface HostsOptions {
  /** Whether clients and peers use mutual TLS. If not, `https://` in commands becomes `http://`. */
  readonly tls?: boolean;
  /** Selects which variant of a runbook is run. Default: systemd. */
  readonly deployment?: "systemd" | "kubeadm";
  /** "slow" is for a large database. Default: fast. */
  readonly pace?: keyof typeof PACES;
  /** The paths of additional programs, or of replacements for Quorate's, by name. */
  readonly programs?: Readonly<Record<string, string>>;
  /**
   * Returns a command prefix that enters a host's network namespace, in which the host has the
   * address that the documents give it. Default: the hosts have loopback addresses.
   */
  readonly enter?: (host: ServerHost) => readonly string[];
}

interface CommandResult {
  readonly code: number;
  readonly stdout: string;
  /** stdout followed by stderr. */
  readonly output: string;
}

/** Returns hosts that are cleaned up at the end of the test. */
export function hostsFor(t: TestContext, options?: HostsOptions): Hosts {
  const hosts = new Hosts(options);
  t.after(() => hosts.close());
  return hosts;
}

export class Hosts {
  /** The hosts that play the documents' n1, n2 and n3. Names and addresses are mapped to match. */
  roles: readonly MemberHost[] = HOST_NAMES;
  /** The hosts in ETCDCTL_ENDPOINTS. */
  endpoints: readonly MemberHost[] = HOST_NAMES;
  /**
   * Hosts that the operator cannot reach. They run no code blocks and are omitted from
   * ETCDCTL_ENDPOINTS.
   */
  readonly offline: Set<HostName> = new Set();
  readonly #root = mkdtempSync(join(tmpdir(), "quorate-operate-"));
  /** The loopback network 127.x.y.0 of this process, so that test files can run concurrently. */
  readonly #network: string =
    `127.${1 + (process.pid % 250)}.${1 + (Math.floor(process.pid / 250) % 250)}.`;
  readonly #options: Required<HostsOptions>;

  constructor({
    tls = false,
    deployment = "systemd",
    pace = "fast",
    programs = {},
    enter,
  }: HostsOptions = {}) {
    this.#options = { tls, deployment, pace, programs, enter: enter ?? (() => []) };
    if (enter !== undefined) this.#network = "10.0.0.";
    const bin = join(this.#root, "bin");
    mkdirSync(bin);
    for (const name of ["etcd", "etcdctl", "etcdutl"] satisfies ProgramName[]) {
      if (!(name in programs)) symlinkSync(programPath(name), join(bin, name));
    }
    for (const [name, path] of Object.entries(programs)) symlinkSync(path, join(bin, name));
    mkdirSync(this.path("ca", ""));
    for (const host of SERVER_HOSTS) {
      for (const directory of DIRECTORIES)
        mkdirSync(this.path(host, directory), { recursive: true });
      for (const file of ["journal", "etc/default/etcd"]) this.write(host, file, "");
    }
  }

  /** Kills all processes of the hosts and deletes their files. */
  close(): void {
    for (const host of SERVER_HOSTS) {
      for (const file of ["kubelet.pid", "pid", "side.pid"]) {
        const path = this.path(host, file);
        if (!existsSync(path)) continue;
        const pid = Number(readFileSync(path, "utf8"));
        // Kill the whole process group, whose other processes could keep creating files.
        for (const target of pid > 0 ? [-pid, pid] : []) {
          try {
            process.kill(target, "SIGKILL");
          } catch {
            // It has already exited, or does not lead a group.
          }
        }
      }
    }
    rmSync(this.#root, { recursive: true, force: true, maxRetries: 10 });
  }

  path(host: HostName, file: string): string {
    return join(this.#root, host, file);
  }

  /** Returns the real client URL of a host's member. */
  endpoint(host: ServerHost): string {
    return this.#localize(host, `https://${addressOf(host)}:2379`);
  }

  write(host: HostName, file: string, text: string): void {
    writeFileSync(this.path(host, file), this.#localize(host, text));
  }

  /** Starts a single-member cluster without TLS. */
  async startAlone(host: MemberHost): Promise<void> {
    const urls = Object.entries(clusterSettings(host)).filter(([name]) => name.endsWith("_URLS"));
    const lines = urls.map(([name, url]) => `${name}=${url}\n`);
    this.write(host, "etc/default/etcd", lines.join(""));
    await this.run(host, "systemctl start etcd");
  }

  /** Starts a three-member cluster without TLS. `settings` apply to all members. */
  async startCluster(settings: Readonly<Record<string, string>> = {}): Promise<void> {
    for (const host of HOST_NAMES) {
      const all = { ...clusterSettings(host), ...settings };
      const lines = Object.entries(all).map(([name, value]) => `${name}="${value}"\n`);
      this.write(host, "etc/default/etcd", lines.join(""));
      await this.run(host, "systemctl start --no-block etcd");
    }
    await this.untilHealthy();
  }

  /** Waits until the members on all reachable hosts are healthy. */
  async untilHealthy(): Promise<void> {
    const isHealthy = async (): Promise<boolean> =>
      (await this.tryRun("n1", "etcdctl endpoint health")).code === 0;
    await until(isHealthy, { ...atIntervals, what: "healthy members" });
  }

  /** Runs commands on a host and returns their output. @throws Error if one of them fails */
  run(host: HostName, commands: string): Promise<string> {
    return this.#runChecked(host, `set -eo pipefail\n${commands}`);
  }

  /**
   * Runs a code block as an operator's shell does, which has neither `set -e` nor `pipefail` and
   * continues after an error. Returns the output.
   * @throws Error at the end of the block, if one of its commands has failed
   */
  paste(host: HostName, block: string): Promise<string> {
    return this.#runChecked(host, `trap 'failed=1' ERR\n${block}\nexit $(($? || failed))`);
  }

  async #runChecked(host: HostName, commands: string): Promise<string> {
    const { code, output } = await this.tryRun(host, commands);
    if (code !== 0) throw new Error(`exit code ${code} on ${host} of\n${commands}\n${output}`);
    return output;
  }

  /** Runs commands on a host, continuing after failures. */
  tryRun(host: HostName, commands: string): Promise<CommandResult> {
    const online = this.endpoints.filter((name) => !this.offline.has(name));
    const pki = this.path(host, "etc/etcd/pki");
    const tls = {
      ETCDCTL_CACERT: `${pki}/ca.crt`,
      ETCDCTL_CERT: `${pki}/root.crt`,
      ETCDCTL_KEY: `${pki}/root.key`,
    };
    const env = {
      PATH: [join(this.#root, "bin"), STAND_INS, process.env["PATH"]].join(":"),
      HOST: this.path(host, ""),
      HOST_NAME: host,
      HOST_ADDRESS: host === "ca" ? "" : this.#localize(host, addressOf(host)),
      HOME: this.path(host, ""),
      ETCDCTL_ENDPOINTS: online.map((name) => this.endpoint(name)).join(","),
      ...(this.#options.tls ? tls : {}),
    };
    const { blockTimeoutMs, sleepSeconds } = PACES[this.#options.pace];
    const script = `sleep() { command sleep ${sleepSeconds}; }\n${this.#localize(host, commands)}`;
    const options = { cwd: env.HOST, env, timeout: blockTimeoutMs, maxBuffer: 1 << 26 };
    const prefix = host === "ca" ? [] : this.#options.enter(host);
    const [program, ...args] = [...prefix, "bash", "-c", script];
    return new Promise((resolve) => {
      execFile(program, args, options, (error, stdout, stderr) => {
        const code = error === null ? 0 : Number(error.code ?? 1);
        const note = error?.killed ? `timed out after ${blockTimeoutMs} ms\n` : "";
        resolve({ code, stdout, output: `${stdout}${stderr}${note}` });
      });
    });
  }

  /** Runs all shell code blocks of a guide in docs/guides and returns their output. */
  runGuide(name: string): Promise<string> {
    return this.#runBlocks(readDocument("guides", name), (host, block) => this.paste(host, block));
  }

  /** Runs one section of a guide, after replacing the keys of `placeholders` with their values. */
  runGuideSection(
    name: string,
    heading: string,
    placeholders: Readonly<Record<string, string>> = {},
  ): Promise<string> {
    let text = sectionOf(name, heading, "guides");
    for (const [placeholder, value] of Object.entries(placeholders)) {
      assert.ok(text.includes(placeholder), `"${heading}" does not contain ${placeholder}`);
      text = text.replaceAll(placeholder, value);
    }
    return this.#runBlocks(text, (host, block) => this.paste(host, block));
  }

  /** Runs the named sections of a runbook, by default "Mitigation", and returns their output. */
  runRunbook(name: string, ...headings: string[]): Promise<string> {
    const sections = (headings.length > 0 ? headings : ["Mitigation"]).map((heading) =>
      sectionOf(name, heading),
    );
    return this.#runBlocks(sections.join("\n"), (host, block) => this.paste(host, block));
  }

  /**
   * Runs a runbook's "Diagnosis" section and returns its output. Diagnostic commands may fail on a
   * broken cluster, but not because they are misspelled.
   */
  async diagnose(name: string): Promise<string> {
    const output = await this.#runBlocks(
      sectionOf(name, "Diagnosis"),
      async (host, block) => (await this.tryRun(host, block)).output,
    );
    assert.doesNotMatch(output, /command not found|syntax error|unknown (command|flag|shorthand)/);
    return output;
  }

  /** Runs each block on the hosts that its first line names; see docs/runbooks/README.md. */
  async #runBlocks(
    text: string,
    run: (host: HostName, block: string) => Promise<string>,
  ): Promise<string> {
    let output = "";
    for (const [, written] of text.matchAll(/```sh\n(.*?)```/gs)) {
      const [, deployment, where = "n1"] =
        /^# (?:(systemd|kubeadm)(?:, )?)?(?:on (.*))?\n/.exec(written!) ?? [];
      if (deployment !== undefined && deployment !== this.#options.deployment) continue;
      const named: ServerHost[] = this.roles.filter(
        (_, at) => /^each/.test(where) || where.includes(`n${at + 1}`),
      );
      if (where.includes(STANDBY)) named.push(STANDBY);
      const hosts = where === "the CA host" ? (["ca"] as const) : named;
      assert.ok(hosts.length > 0, `unknown host "${where}"`);
      const block = written!.replace(
        /\b(n|10\.0\.0\.1)([123])\b/g,
        (_, prefix: string, number: string) => prefix + this.roles[Number(number) - 1]!.slice(1),
      );
      for (const host of hosts) if (!this.offline.has(host)) output += await run(host, block);
    }
    return output;
  }

  /** Replaces the documents' paths and addresses with the real ones. */
  #localize(host: HostName, text: string): string {
    return text
      .replace(
        HOST_PATH,
        (_, number?: string) => `${join(this.#root, number ? `n${number}` : host)}/`,
      )
      .replace(/\b10\.0\.0\.(?=1)/g, this.#network)
      .replaceAll("https://", this.#options.tls ? "https://" : "http://");
  }
}

/** Returns a host's address as the documents write it. */
export function addressOf(host: ServerHost): string {
  return `10.0.0.1${host.slice(1)}`;
}

export function readDocument(directory: Directory, name: string): string {
  return readFileSync(join(findRoot(), "docs", directory, `${name}.md`), "utf8");
}

/** Returns the text under a heading, including subsections. */
export function sectionOf(
  name: string,
  heading: string,
  directory: Directory = "runbooks",
): string {
  const text = readDocument(directory, name);
  const match = new RegExp(`^(##+) ${heading}$`, "m").exec(text);
  assert.ok(match !== null, `${name} has no section "${heading}"`);
  const rest = text.slice(match.index + match[0].length);
  return rest.split(new RegExp(`^#{2,${match[1]!.length}} `, "m"))[0]!;
}

/** Returns a member's settings as in docs/guides/cluster.md, without TLS. */
function clusterSettings(host: MemberHost): Record<string, string> {
  const peer = (name: MemberHost): string => `http://${addressOf(name)}:2380`;
  return {
    ETCD_NAME: host,
    ETCD_LISTEN_CLIENT_URLS: `http://${addressOf(host)}:2379`,
    ETCD_ADVERTISE_CLIENT_URLS: `http://${addressOf(host)}:2379`,
    ETCD_LISTEN_PEER_URLS: peer(host),
    ETCD_INITIAL_ADVERTISE_PEER_URLS: peer(host),
    ETCD_INITIAL_CLUSTER: HOST_NAMES.map((name) => `${name}=${peer(name)}`).join(","),
    ETCD_INITIAL_CLUSTER_TOKEN: "main",
    ETCD_INITIAL_CLUSTER_STATE: "new",
  };
}
