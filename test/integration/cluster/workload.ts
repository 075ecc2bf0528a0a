// Clients that read, write and compare-and-swap a few keys through all members, and record a
// history for the linearizability checker. A failed operation is recorded with an unknown outcome.

import { performance } from "node:perf_hooks";
import { setTimeout as pause } from "node:timers/promises";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import {
  CompareResult,
  CompareTarget,
  type TxnRequestInit,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import type { Action, Operation, Value } from "../../model/linearizability/history.ts";
import type { Lcg } from "../../support/mixed-load.ts";

const CALL_TIMEOUT_MS = 2500;
/** Keeps a client of a dead member from retrying in a busy loop. */
const PAUSE_AFTER_FAILURE_MS = 30;
const PAUSE_MS = 3;
const FINAL_READ_ATTEMPTS = 12;

interface Completion {
  readonly action: Action;
  readonly revision: number;
}

export class Workload {
  readonly history: Operation[] = [];
  readonly #prefix: string;
  readonly #keyCount: number;
  readonly #running: Promise<void>[] = [];
  #valueCount = 0;
  #isStopped = false;

  /** Uses keys that begin with `prefix`; no other client may write them. */
  constructor(prefix: string, keyCount: number) {
    this.#prefix = prefix;
    this.#keyCount = keyCount;
  }

  get completedCount(): number {
    return this.history.filter(({ returnedAt }) => returnedAt !== Infinity).length;
  }

  run(endpoint: string, random: Lcg): void {
    this.#running.push(this.#runClient(endpoint, random));
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    await Promise.all(this.#running);
  }

  /** Reads all keys at the end and adds the reads to the history. */
  async readAll(endpoint: string): Promise<void> {
    const client = new Client({ endpoints: [endpoint] });
    for (let index = 0; index < this.#keyCount; index++)
      await this.#finalRead(client, this.#keyAt(index));
    client.close();
  }

  #keyAt(index: number): string {
    return `${this.#prefix}/${index}`;
  }

  async #runClient(endpoint: string, random: Lcg): Promise<void> {
    const client = new Client({ endpoints: [endpoint] });
    const seen = new Map<string, Value>();
    while (!this.#isStopped) {
      const key = this.#keyAt(random.below(this.#keyCount));
      const roll = random.below(10);
      let succeeded: boolean;
      if (roll < 4) succeeded = await this.#read(client, key, /* mustRespond */ false, seen);
      else if (roll < 7) succeeded = await this.#write(client, key);
      else if (roll < 8) succeeded = await this.#delete(client, key);
      else succeeded = await this.#swap(client, key, seen.get(key) ?? null);
      await pause(succeeded ? PAUSE_MS : PAUSE_AFTER_FAILURE_MS);
    }
    client.close();
  }

  /** Retries, because a failed read proves nothing and a busy host may cause timeouts. */
  async #finalRead(client: Client, key: string): Promise<void> {
    for (let attempt = 1; attempt < FINAL_READ_ATTEMPTS; attempt++) {
      if (await this.#read(client, key, /* mustRespond */ false)) return;
    }
    await this.#read(client, key, /* mustRespond */ true);
  }

  #read(client: Client, key: string, mustRespond: boolean, seen?: Map<string, Value>) {
    const actionIfFailed: Action = { kind: "read", found: undefined, modRevision: 0 };
    const call = async (): Promise<Completion> => {
      const { header, kvs } = await client.kv.range({ key: bytes(key) }, options);
      const kv = kvs[0];
      const found = kv === undefined ? null : Buffer.from(kv.value).toString();
      seen?.set(key, found);
      const action: Action = { kind: "read", found, modRevision: kv?.modRevision ?? 0 };
      return { action, revision: header!.revision };
    };
    return this.#record(key, actionIfFailed, call, mustRespond);
  }

  #write(client: Client, key: string): Promise<boolean> {
    const value = this.#newValue();
    const action: Action = { kind: "write", value };
    return this.#record(key, action, async () => {
      const request = { key: bytes(key), value: bytes(value) };
      const { header } = await client.kv.put(request, options);
      return { action, revision: header!.revision };
    });
  }

  #delete(client: Client, key: string): Promise<boolean> {
    const action: Action = { kind: "write", value: null };
    return this.#record(key, action, async () => {
      const { header } = await client.kv.deleteRange({ key: bytes(key) }, options);
      return { action, revision: header!.revision };
    });
  }

  #swap(client: Client, key: string, expected: Value): Promise<boolean> {
    const value = this.#newValue();
    const swap = { kind: "swap", expected, value } as const;
    return this.#record(key, { ...swap, succeeded: undefined }, async () => {
      const { header, succeeded } = await client.kv.txn(swapRequest(key, expected, value), options);
      return { action: { ...swap, succeeded }, revision: header!.revision };
    });
  }

  async #record(
    key: string,
    actionIfFailed: Action,
    call: () => Promise<Completion>,
    mustRespond = false,
  ): Promise<boolean> {
    const calledAt = performance.now();
    try {
      const { action, revision } = await call();
      this.history.push({ key, action, calledAt, returnedAt: performance.now(), revision });
      return true;
    } catch (error) {
      if (mustRespond) throw error;
      this.history.push({
        key,
        action: actionIfFailed,
        calledAt,
        returnedAt: Infinity,
        revision: 0,
      });
      return false;
    }
  }

  #newValue(): string {
    this.#valueCount++;
    return `v${this.#valueCount}`;
  }
}

const options = { timeoutMs: CALL_TIMEOUT_MS };

function swapRequest(key: string, expected: Value, value: string): TxnRequestInit {
  const same = { key: bytes(key), result: CompareResult.EQUAL };
  return {
    compare: [
      expected === null
        ? { ...same, target: CompareTarget.CREATE, createRevision: 0 }
        : { ...same, target: CompareTarget.VALUE, value: bytes(expected) },
    ],
    success: [{ requestPut: { key: bytes(key), value: bytes(value) } }],
  };
}
