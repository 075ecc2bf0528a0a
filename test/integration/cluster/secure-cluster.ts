// A cluster of Quorate or stock etcd processes with TLS on the client, peer and metrics ports.

import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, copyFileSync, openSync, readFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { get } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { Client } from "../../../src/client/rpc/client.ts";
import type { ClientTls } from "../../../src/net/grpc/client-tls.ts";
import { BARE_ENVIRONMENT } from "../../support/member-process.ts";
import type { CertificateAuthority, Identity } from "../../support/net/authority.ts";
import { freePort } from "../../support/ports.ts";
import { within } from "../../support/until.ts";
import { RELAXED_TIMEOUT_FLAGS } from "./process-cluster.ts";

const LOG_TAIL_CHARACTERS = 3000;

/** The certificate files that a process presents. Tests replace their contents. */
interface CertFiles {
  readonly certFile: string;
  readonly keyFile: string;
}

interface SecurePorts {
  readonly client: number;
  readonly peer: number;
  readonly metrics: number;
}

export class SecureMember {
  readonly name: string;
  readonly program: string;
  readonly ports: SecurePorts;
  readonly certFiles: CertFiles;
  readonly #directory: string;
  #child: ChildProcess | undefined;

  constructor(directory: string, name: string, program: string, ports: SecurePorts) {
    this.#directory = directory;
    this.name = name;
    this.program = program;
    this.ports = ports;
    this.certFiles = certFilesIn(directory, name);
  }

  get endpoint(): string {
    return `https://127.0.0.1:${this.ports.client}`;
  }

  get peerUrl(): string {
    return `https://127.0.0.1:${this.ports.peer}`;
  }

  get log(): string {
    return readFileSync(join(this.#directory, `${this.name}.log`), "utf8");
  }

  start(initialCluster: string, flags: readonly string[]): void {
    const { certFile, keyFile } = this.certFiles;
    const log = openSync(join(this.#directory, `${this.name}.log`), "a");
    const args = [
      `--name=${this.name}`,
      `--data-dir=${join(this.#directory, this.name)}`,
      `--listen-client-urls=${this.endpoint}`,
      `--advertise-client-urls=${this.endpoint}`,
      `--listen-peer-urls=${this.peerUrl}`,
      `--initial-advertise-peer-urls=${this.peerUrl}`,
      `--listen-metrics-urls=https://127.0.0.1:${this.ports.metrics}`,
      `--initial-cluster=${initialCluster}`,
      `--cert-file=${certFile}`,
      `--key-file=${keyFile}`,
      `--peer-cert-file=${certFile}`,
      `--peer-key-file=${keyFile}`,
      ...flags,
    ];
    const options = { stdio: ["ignore", log, log] as const, env: BARE_ENVIRONMENT };
    this.#child = spawn(this.program, args, { ...options, stdio: ["ignore", log, log] });
    closeSync(log);
  }

  async stop(signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    const child = this.#child;
    if (child === undefined || child.exitCode !== null || child.signalCode !== null) return;
    const exited = new Promise((resolve) => child.once("exit", resolve));
    child.kill(signal);
    await within(exited, `the exit of ${this.name} after ${signal}`);
  }
}

export class SecureCluster {
  readonly members: readonly SecureMember[];
  readonly trustedFile: string;
  /** The certificate files of the clients. */
  readonly certFiles: CertFiles;
  readonly #flags: readonly string[];

  /**
   * Starts one member per binary in `programs`, with certificates from `ca`, and waits for them.
   */
  static async start(
    directory: string,
    programs: readonly string[],
    ca: CertificateAuthority,
    flags: readonly string[] = [],
  ): Promise<SecureCluster> {
    const members: SecureMember[] = [];
    for (const program of programs) {
      const ports = { client: await freePort(), peer: await freePort(), metrics: await freePort() };
      members.push(new SecureMember(directory, `m${members.length + 1}`, program, ports));
    }
    const cluster = new SecureCluster(directory, members, flags);
    copyFileSync(ca.certFile, cluster.trustedFile);
    cluster.installCertificates(ca);
    for (const member of members) cluster.restart(member);
    try {
      for (const member of members) await cluster.untilHealthy(member);
    } catch (error) {
      await cluster.close();
      throw error;
    }
    return cluster;
  }

  private constructor(
    directory: string,
    members: readonly SecureMember[],
    flags: readonly string[],
  ) {
    this.members = members;
    this.trustedFile = join(directory, "trusted.crt");
    this.certFiles = certFilesIn(directory, "client");
    this.#flags = [
      "--client-cert-auth",
      `--trusted-ca-file=${this.trustedFile}`,
      "--peer-client-cert-auth",
      `--peer-trusted-ca-file=${this.trustedFile}`,
      ...RELAXED_TIMEOUT_FLAGS,
      ...flags,
    ];
  }

  /** Replaces all member and client certificates with new ones from this CA. */
  installCertificates(ca: CertificateAuthority): void {
    const install = (identity: Identity, certFiles: CertFiles): void => {
      copyFileSync(identity.certFile, certFiles.certFile);
      copyFileSync(identity.keyFile, certFiles.keyFile);
    };
    for (const { name, certFiles } of this.members) install(ca.issue(name), certFiles);
    install(ca.issue("client", { hosts: [], usages: ["clientAuth"] }), this.certFiles);
  }

  restart(member: SecureMember, extraFlags: readonly string[] = []): void {
    const initial = this.members.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join(",");
    member.start(initial, [...this.#flags, ...extraFlags]);
  }

  /** Returns a client that uses the current certificate files. */
  connect(member: SecureMember): Client {
    const tls: ClientTls = {
      ca: () => readFileSync(this.trustedFile),
      cert: () => readFileSync(this.certFiles.certFile),
      key: () => readFileSync(this.certFiles.keyFile),
    };
    return new Client({ endpoints: [member.endpoint], tls });
  }

  /** Sends a GET request to the member's metrics port. */
  async probe(member: SecureMember, path: string): Promise<{ status: number; body: string }> {
    const tls = {
      ca: readFileSync(this.trustedFile),
      cert: readFileSync(member.certFiles.certFile),
      key: readFileSync(member.certFiles.keyFile),
    };
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      get(`https://127.0.0.1:${member.ports.metrics}${path}`, tls, resolve).on("error", reject);
    });
    return { status: response.statusCode!, body: await text(response) };
  }

  /** Resolves when the member serves a linearizable read. */
  async untilHealthy(member: SecureMember, timeoutMs = 60_000): Promise<void> {
    const client = this.connect(member);
    try {
      await client.kv.range({ key: Buffer.from("health") }, { timeoutMs });
    } catch (error) {
      throw new Error(`${member.name}: ${error}\n${member.log.slice(-LOG_TAIL_CHARACTERS)}`);
    } finally {
      client.close();
    }
  }

  async close(): Promise<void> {
    await Promise.all(this.members.map((member) => member.stop("SIGKILL")));
  }
}

function certFilesIn(directory: string, name: string): CertFiles {
  return { certFile: join(directory, `${name}.crt`), keyFile: join(directory, `${name}.key`) };
}
