// Provides a store for the tests of one file, under any test runner:
//
//   const store = useEtcd();
//   test("…", async () => { await store.put("a", "1"); });

import { connect, Etcd, type Store } from "../client/index.ts";
import { type EmbeddedCluster, type StartOptions, startEtcd } from "./index.ts";
import { findHooks } from "./test-hooks.ts";

export interface TestStore extends Store<string, string | Uint8Array> {
  /** The members: `cluster.endpoints` for a program under test that connects by itself. */
  readonly cluster: EmbeddedCluster;
}

/**
 * Starts one member for the tests of this file and stops it after the last one. It keeps its data
 * in memory unless `options` say otherwise. Call this at the top of the file. Each test gets its
 * own namespace in the store.
 */
export function useEtcd(options: StartOptions = {}): TestStore {
  const { beforeAll, afterAll, beforeEach } = findHooks();
  let cluster: EmbeddedCluster | undefined;
  let etcd: Etcd | undefined;
  let tests = 0;
  beforeAll(async () => {
    const isKept = options.dataDir !== undefined;
    cluster = await startEtcd({ memory: !isKept, ...options });
    etcd = await connect(cluster.endpoints);
  });
  beforeEach(() => {
    tests++;
  });
  afterAll(async () => {
    etcd?.close();
    await cluster?.stop();
  });
  return forwardingStore(
    () => {
      if (etcd === undefined) throw new Error("useEtcd: the store exists only while tests run");
      return etcd.namespace(`test-${tests}/`);
    },
    () => cluster,
  );
}

/**
 * Returns a store that passes each call on to the present one. It has methods of its own, which
 * tests may replace (`vi.spyOn(store, "get")`).
 */
function forwardingStore(
  present: () => Store<string, string | Uint8Array>,
  cluster: () => EmbeddedCluster | undefined,
): TestStore {
  const store = Object.defineProperty({}, "cluster", { get: cluster });
  const members = Object.getOwnPropertyDescriptors<object>(Object.getPrototypeOf(Etcd.prototype));
  for (const [name, { value }] of Object.entries(members)) {
    const read = (): unknown => Reflect.get(present(), name);
    const call = (...args: never[]): unknown => Reflect.apply(value, present(), args);
    const own = value === undefined ? { get: read } : { value: call, writable: true };
    Object.defineProperty(store, name, { ...own, configurable: true });
  }
  return store as TestStore;
}
