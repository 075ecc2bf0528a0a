// Reads the history that a watcher receives, event by event. Responses are not compared, because
// the servers may batch events differently.

import type { Client } from "../../../src/client/rpc/client.ts";
import { encodeEvent } from "../../../src/wire/generated/messages/kv.ts";
import type { WatchResponse } from "../../../src/wire/generated/messages/rpc-watch.ts";
import { hex } from "./responses.ts";

/** All keys, and the keys that start with "a". */
const RANGES: readonly (readonly [string, string])[] = [
  ["\0", "\0"],
  ["a", "b"],
];
const WAIT_MS = 120_000;

export async function history(client: Client): Promise<string[]> {
  const { header, compactRevision } = await client.maintenance.hashKV({});
  const current = header!.revision;
  const lines = [`revision ${current}, compacted at ${compactRevision}`];
  for (const [key, rangeEnd] of RANGES) {
    for (const prevKv of [true, false]) {
      const stream = await client.watch.watch({ timeoutMs: WAIT_MS });
      const range = { key: Buffer.from(key), rangeEnd: Buffer.from(rangeEnd) };
      // It is -1 before the first compaction, and a watch from 0 would race with the put below.
      const startRevision = Math.max(1, compactRevision + 1);
      stream.send({ createRequest: { ...range, startRevision, prevKv } });
      lines.push(`from ${startRevision}, prevKv ${prevKv}`);
      // When the watcher receives this last change, it has received all earlier ones.
      const marker = await client.kv.put({ key: Buffer.from(key), lease: 0n });
      await collect(() => stream.next(), marker.header!.revision, lines);
      stream.cancel();
    }
  }
  return lines;
}

async function collect(
  next: () => Promise<WatchResponse | undefined>,
  last: number,
  lines: string[],
): Promise<void> {
  for (;;) {
    const response = await next();
    if (response === undefined || response.canceled) {
      lines.push(`ended: ${response?.cancelReason} ${response?.compactRevision}`);
      return;
    }
    for (const event of response.events) {
      lines.push(hex(encodeEvent(event)));
      if (event.kv!.modRevision === last) return;
    }
  }
}
