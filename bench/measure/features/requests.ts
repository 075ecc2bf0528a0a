// The keys, values and request loops that the features share.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { Agent, type IncomingMessage, request } from "node:http";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import type { Client } from "../../../src/client/rpc/client.ts";
import { prefixEnd } from "../../../src/client/rpc/key-range.ts";
import type { WatchCreate } from "../../../src/client/rpc/watch.ts";
import { CONCURRENCY, type Endpoint, VALUE_BYTES } from "./side.ts";

/** A long shared prefix makes every comparison of two keys expensive. */
export const PREFIX: string = `/registry/${"customresources.operators.example.com/".repeat(2)}production/`;
const KEYS_PER_TXN = 100;

export function under(prefix: string): { key: Uint8Array; rangeEnd: Uint8Array } {
  return { key: bytes(prefix), rangeEnd: prefixEnd(bytes(prefix)) };
}

export const ALL: ReturnType<typeof under> = under(PREFIX);

function digest(n: number): string {
  return createHash("md5").update(String(n)).digest("hex");
}

/** The keys are in 50 directories, and in no order. */
export function keyFor(n: number, prefix: string = PREFIX): Uint8Array {
  return bytes(`${prefix}${n % 50}/${digest(n).slice(0, 16)}`);
}

/** The values differ, and have half to one and a half times `VALUE_BYTES`. */
export function valueFor(n: number): Uint8Array {
  return Buffer.alloc(VALUE_BYTES / 2 + (n % VALUE_BYTES), digest(-n));
}

/** Calls `send` for each number below `count`, with at most `concurrency` calls in flight. */
export async function each(
  count: number,
  send: (n: number) => Promise<unknown>,
  concurrency: number = CONCURRENCY,
): Promise<void> {
  let next = 0;
  const work = async (): Promise<void> => {
    while (next < count) await send(next++);
  };
  await Promise.all(Array.from({ length: concurrency }, work));
}

/** Writes `count` keys in transactions of 100. */
export function putKeys(
  { kv }: Client,
  count: number,
  { prefix = PREFIX, lease = 0n }: { prefix?: string; lease?: bigint } = {},
): Promise<void> {
  const send = (batch: number): Promise<unknown> => {
    const first = batch * KEYS_PER_TXN;
    const success = Array.from({ length: Math.min(KEYS_PER_TXN, count - first) }, (_, n) => {
      return { requestPut: { key: keyFor(first + n, prefix), value: valueFor(first + n), lease } };
    });
    return kv.txn({ success });
  };
  return each(Math.ceil(count / KEYS_PER_TXN), send, 4);
}

export async function currentRevision({ kv }: Client): Promise<number> {
  return (await kv.range({ key: bytes("missing") })).header!.revision;
}

/** Discards all history, and waits until it is gone from the database. */
export async function compactAll(client: Client): Promise<void> {
  // The put guarantees a revision that has not been compacted yet.
  const { header } = await client.kv.put({ key: bytes("compaction") });
  await client.kv.compact({ revision: header!.revision, physical: true });
}

export interface Watchers {
  untilEvents(count: number): Promise<void>;
  close(): void;
}

/** Creates watchers on one stream, and resolves once they all exist. */
export async function openWatchers(
  client: Client,
  creates: readonly WatchCreate[],
): Promise<Watchers> {
  const stream = await client.watch.watch();
  for (const createRequest of creates) stream.send({ createRequest });
  let [created, events] = [0, 0];
  const receive = async (): Promise<void> => {
    const response = await stream.next();
    assert.ok(response !== undefined && !response.canceled, "the watch ended");
    created += Number(response.created);
    events += response.events.length;
  };
  while (created < creates.length) await receive();
  return {
    untilEvents: async (count) => {
      while (events < count) await receive();
    },
    close: () => stream.cancel(),
  };
}

/** Creates watchers, calls `change`, and waits until they have received `events` in total. */
export async function watchEvents(
  client: Client,
  creates: readonly WatchCreate[],
  events: number,
  change?: () => Promise<unknown>,
): Promise<void> {
  const watchers = await openWatchers(client, creates);
  try {
    await Promise.all([watchers.untilEvents(events), change?.()]);
  } finally {
    watchers.close();
  }
}

/** Reads `output` until it has contained `text`, which must be ASCII, `count` times. */
export async function untilOccurrences(
  output: AsyncIterable<Buffer>,
  text: string,
  count: number,
): Promise<void> {
  let [seen, tail] = [0, ""];
  for await (const chunk of output) {
    const window = tail + chunk.toString("latin1");
    seen += window.split(text).length - 1;
    if (seen >= count) return;
    tail = window.slice(1 - text.length);
  }
  throw new Error(`the output ended after ${seen} of ${count} times ${text}`);
}

const agent = new Agent({ keepAlive: true });

/** Sends a GET, or a POST if there is a body, in which bytes become base64. */
export function openHttp(
  { address }: Endpoint,
  path: string,
  body?: object,
): Promise<IncomingMessage> {
  function base64(this: Record<string, unknown>, name: string, value: unknown): unknown {
    const original = this[name];
    return original instanceof Uint8Array ? Buffer.from(original).toString("base64") : value;
  }
  return new Promise((resolve, reject) => {
    const options = { agent, method: body === undefined ? "GET" : "POST" };
    request(`http://${address}${path}`, options, (response) => {
      if (response.statusCode === 200) resolve(response);
      else reject(new Error(`${path} failed with status ${response.statusCode}`));
    })
      .on("error", reject)
      .end(JSON.stringify(body, base64));
  });
}

/** Like `openHttp`, and discards the response. */
export async function http(endpoint: Endpoint, path: string, body?: object): Promise<void> {
  for await (const chunk of await openHttp(endpoint, path, body)) void chunk;
}
