// Runs stock etcd as a child process of a test, with its etcdctl.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { stockBinaries } from "../../tools/stock.ts";
import { identityFlags, MemberProcess } from "../support/member-process.ts";
import { freePorts, type Ports } from "../support/ports.ts";

interface StockPrograms {
  readonly etcd: string;
  readonly etcdctl: string;
  readonly etcdutl: string;
}

/** Returns that version of the server, with etcdctl and etcdutl 3.7. */
export function stockPrograms(version: "3.6" | "3.7"): StockPrograms {
  const { etcdctl, etcdutl } = stockBinaries("3.7");
  return { etcd: stockBinaries(version)["etcd"]!, etcdctl: etcdctl!, etcdutl: etcdutl! };
}

export class StockEtcd {
  readonly dataDir: string;
  readonly peerUrl: string;
  readonly #programs: StockPrograms;
  readonly clientUrl: string;
  #process: MemberProcess | undefined;

  /** Uses free ports and a data directory under `root`. */
  static async create(programs: StockPrograms, root: string): Promise<StockEtcd> {
    return new StockEtcd(programs, mkdtempSync(join(root, "data-")), await freePorts());
  }

  private constructor(programs: StockPrograms, dataDir: string, ports: Ports) {
    this.#programs = programs;
    this.dataDir = dataDir;
    this.clientUrl = `http://127.0.0.1:${ports.client}`;
    this.peerUrl = `http://127.0.0.1:${ports.peer}`;
  }

  get walDirectory(): string {
    return `${this.dataDir}/member/wal`;
  }

  async start(...flags: string[]): Promise<void> {
    const { dataDir, clientUrl, peerUrl } = this;
    const identity = identityFlags({ name: "m", dataDir, clientUrl, peerUrl });
    const member = new MemberProcess({
      command: [this.#programs.etcd, ...identity, `--initial-cluster=m=${peerUrl}`, ...flags],
      endpoint: clientUrl,
      logPath: `${dataDir}.log`,
    });
    this.#process = member;
    // Waits without a request, which would show up in the traces that a test compares.
    await member.untilReady(() => member.log.includes("ready to serve client requests"));
  }

  stop(signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    return this.#process!.stop(signal);
  }

  ctl(input: string | undefined, ...args: string[]): string {
    const options = { input: input ?? "", encoding: "utf8", maxBuffer: 2 ** 28 } as const;
    const flags = ["--endpoints", this.clientUrl, "--command-timeout", "20s", ...args];
    const result = spawnSync(this.#programs.etcdctl, flags, options);
    assert.equal(result.status, 0, result.stderr);
    return result.stdout;
  }
}
