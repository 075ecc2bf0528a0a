// Clients that write numbered records at a steady rate, and record when each was acknowledged.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import type { Client } from "../../../src/client/rpc/client.ts";
import type { ServerHost } from "../../integration/operate/hosts.ts";
import { until, within } from "../../support/until.ts";
import { PASSWORD, type Postgres } from "../patroni-node.ts";
import { nsenter } from "./network.ts";

const WRITE_INTERVAL_MS = 100;
/** Short, because it limits the precision of a measured outage. */
const PUT_TIMEOUT_MS = 500;
/** libpq's minimum. */
const CONNECT_TIMEOUT_SECONDS = 2;
/** Enough to connect to the second server after the first has timed out. */
const INSERT_TIMEOUT_MS = 4000;
const RECONNECT_DELAY_MS = 200;

interface Connection {
  /** Resolves when the write has been acknowledged. */
  write(number: number): Promise<unknown>;
  close(): void;
}

interface Write {
  readonly number: number;
  readonly sentMs: number;
  readonly acknowledgedMs: number;
}

export class Writer {
  readonly #writes: Write[] = [];

  /** Writes until the process exits. Connects again after every failure. */
  constructor(connect: () => Connection) {
    void this.#run(connect);
  }

  /** Returns the numbers of the writes that were acknowledged within a period. */
  acknowledged(fromMs = 0, toMs: number = Infinity): number[] {
    return this.#writes
      .filter(({ acknowledgedMs }) => fromMs <= acknowledgedMs && acknowledgedMs < toMs)
      .map(({ number }) => number);
  }

  /** Returns the longest time without an acknowledgment between `fromMs` and now. */
  outageMs(fromMs: number): number {
    let [previousMs, longestMs] = [fromMs, 0];
    for (const { acknowledgedMs } of this.#writes) {
      longestMs = Math.max(longestMs, acknowledgedMs - previousMs);
      previousMs = Math.max(previousMs, acknowledgedMs);
    }
    return Math.max(longestMs, performance.now() - previousMs);
  }

  /** The minimum shows the round trips of a write, even on a busy host. */
  minLatencyMs(): number {
    return Math.min(...this.#writes.map(({ sentMs, acknowledgedMs }) => acknowledgedMs - sentMs));
  }

  /** Waits until this many further writes have been acknowledged. */
  async untilWritten(count: number): Promise<void> {
    const target = this.#writes.length + count;
    const next = () => sleep(WRITE_INTERVAL_MS);
    await until(() => this.#writes.length >= target, { next, what: "acknowledged writes" });
  }

  async #run(connect: () => Connection): Promise<never> {
    let connection = connect();
    for (let number = 0; ; number++) {
      const sentMs = performance.now();
      try {
        await connection.write(number);
        this.#writes.push({ number, sentMs, acknowledgedMs: performance.now() });
        await sleep(WRITE_INTERVAL_MS);
      } catch {
        connection.close();
        await sleep(RECONNECT_DELAY_MS);
        connection = connect();
      }
    }
  }
}

/** Writes each number as a key under `prefix`. */
export function keyConnection(client: Client, prefix: string): Connection {
  return {
    write: (number) =>
      client.kv.put({ key: bytes(`${prefix}${number}`) }, { timeoutMs: PUT_TIMEOUT_MS }),
    close: () => client.close(),
  };
}

/** Inserts each number into the table `t`, from `host`, on whichever server is the primary. */
export function rowConnection(host: ServerHost, servers: readonly Postgres[]): Connection {
  const [program, ...args] = [...nsenter(host), "psql", "-qtA", "-vON_ERROR_STOP=1"];
  const env = {
    PATH: process.env["PATH"],
    PGHOST: servers.map(({ address }) => address).join(),
    PGPORT: servers.map(({ sqlPort }) => sqlPort).join(),
    PGUSER: "postgres",
    PGPASSWORD: PASSWORD,
    PGTARGETSESSIONATTRS: "read-write",
    PGCONNECT_TIMEOUT: `${CONNECT_TIMEOUT_SECONDS}`,
  };
  const psql = spawn(program!, args, { env, stdio: ["pipe", "pipe", "ignore"] });
  // The end of the output reports that psql has exited.
  psql.stdin.on("error", () => {});
  const lines = createInterface(psql.stdout)[Symbol.asyncIterator]();
  return {
    async write(number) {
      psql.stdin.write(`insert into t values (${number}) returning n;\n`);
      const { value } = await within(lines.next(), "an insert", INSERT_TIMEOUT_MS);
      if (value !== `${number}`) throw new Error("the insert failed");
    },
    close: () => psql.kill("SIGKILL"),
  };
}
