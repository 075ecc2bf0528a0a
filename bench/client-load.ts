// Benchmarks one client library in a dedicated process. `node client-load.ts KIND ENDPOINT FOLDER`
// prints the results as a JSON array, in the order of `LOADS` in measure-client.ts. KIND is "stock"
// for the npm package `etcd3`, which is installed in FOLDER, or "quorate" for our client.

import { createRequire } from "node:module";
import { join } from "node:path";
import { connect } from "../packages/client/src/index.ts";

/** The common interface of the two libraries. */
interface Subject {
  put(key: string, value: string): Promise<unknown>;
  get(key: string): Promise<unknown>;
  /** Calls `onEvent` for each change under `prefix`, starting at `revision`. */
  watch(prefix: string, revision: number, onEvent: () => void): Promise<void>;
  close(): void;
}

interface Etcd3 {
  put(key: string): { value(value: string): Promise<unknown> };
  get(key: string): { string(): Promise<unknown> };
  watch(): {
    prefix(prefix: string): {
      startRevision(revision: string): {
        create(): Promise<{ on(name: "put", listener: () => void): void }>;
      };
    };
  };
  close(): void;
}

const VALUE = "x".repeat(256);
const SEQUENTIAL_REQUESTS = 3_000;
const PARALLEL_REQUESTS = 20_000;
const EVENTS = 100_000;

async function open(kind: string, endpoint: string, folder: string): Promise<Subject> {
  if (kind === "stock") {
    const load = createRequire(join(folder, "package.json"));
    const { Etcd3 } = load("etcd3") as { Etcd3: new (options: { hosts: string }) => Etcd3 };
    const client = new Etcd3({ hosts: endpoint });
    return {
      put: (key, value) => client.put(key).value(value),
      get: (key) => client.get(key).string(),
      async watch(prefix, revision, onEvent) {
        const watch = client.watch().prefix(prefix).startRevision(`${revision}`);
        (await watch.create()).on("put", onEvent);
      },
      close: () => client.close(),
    };
  }
  const etcd = await connect(endpoint);
  return {
    put: (key, value) => etcd.put(key, value),
    get: (key) => etcd.get(key),
    async watch(prefix, revision, onEvent) {
      const watching = etcd.watch(prefix, { from: revision });
      await watching.started;
      void (async () => {
        for await (const _ of watching) onEvent();
      })().catch(() => {});
    },
    close: () => etcd.close(),
  };
}

async function measure(
  count: number,
  concurrency: number,
  run: (n: number) => Promise<unknown>,
): Promise<{ rate: number; cpuMicros: number }> {
  const cpuBefore = process.cpuUsage();
  const startMs = performance.now();
  let next = 0;
  const worker = async (): Promise<void> => {
    while (next < count) await run(next++);
  };
  await Promise.all(Array.from({ length: concurrency }, worker));
  const seconds = (performance.now() - startMs) / 1000;
  const { user, system } = process.cpuUsage(cpuBefore);
  return { rate: count / seconds, cpuMicros: (user + system) / count };
}

function withResolvers(): { promise: Promise<void>; resolve: () => void } {
  let resolve = (): void => {};
  const promise = new Promise<void>((done) => {
    resolve = done;
  });
  return { promise, resolve };
}

const [kind = "", endpoint = "", folder = ""] = process.argv.slice(2);
const subject = await open(kind, endpoint, folder);
const put = (n: number): Promise<unknown> => subject.put(`bench/${n % 1000}`, VALUE);
const get = (n: number): Promise<unknown> => subject.get(`bench/${n % 1000}`);
// Warm up.
await measure(5_000, 50, put);
await measure(5_000, 50, get);
const measurements = [
  await measure(SEQUENTIAL_REQUESTS, 1, put),
  await measure(SEQUENTIAL_REQUESTS, 1, get),
  await measure(PARALLEL_REQUESTS, 100, put),
  await measure(PARALLEL_REQUESTS, 100, get),
];
// Write the events in advance, so that only the watcher is measured.
const writer = await connect(endpoint);
const revisionBefore = await writer.put("watched", "");
await writer.putAll(Array.from({ length: EVENTS }, (_, n) => [`watched/${n}`, VALUE] as const));
writer.close();
let seen = 0;
const watched = await measure(1, 1, async () => {
  const { promise, resolve } = withResolvers();
  await subject.watch("watched/", revisionBefore + 1, () => {
    if (++seen === EVENTS) resolve();
  });
  await promise;
});
measurements.push({ rate: watched.rate * EVENTS, cpuMicros: watched.cpuMicros / EVENTS });
subject.close();
process.stdout.write(JSON.stringify(measurements));
process.exit(0);
