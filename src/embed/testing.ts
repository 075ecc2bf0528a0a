// Provides a store for the tests of one file, under any test runner:
//
//   const store = useEtcd();
//   test("…", async () => { await store.put("a", "1"); });

import { connect, Etcd, type Store } from "../../packages/client/src/index.ts";
import { type EmbeddedCluster, type StartOptions, startEtcd } from "./index.ts";
import { findHooks } from "./test-hooks.ts";

/** The store that `useEtcd` returns. It is scoped to the current test's namespace. */
export interface TestStore extends Store<string, string | Uint8Array> {
  /** The embedded cluster. Pass `cluster.endpoints` to code that creates its own client. */
  readonly cluster: EmbeddedCluster;
}

/**
 * Starts an in-memory member before the tests in this file and stops it afterward. `options` can
 * override the member count and storage. Call this at the top level of the test file. Each test
 * gets its own empty namespace.
 */
export function useEtcd(options: StartOptions = {}): TestStore {
  const { beforeAll, afterAll, beforeEach } = findHooks();
  let cluster: EmbeddedCluster | undefined;
  let etcd: Etcd | undefined;
  let testCount = 0;
  beforeAll(async () => {
    const isPersistent = options.dataDir !== undefined;
    cluster = await startEtcd({ memory: !isPersistent, ...options });
    etcd = await connect(cluster.endpoints);
  });
  beforeEach(() => {
    testCount++;
  });
  afterAll(async () => {
    await Promise.all([etcd?.close(), cluster?.stop()]);
  });
  return forwardingStore(
    () => {
      if (etcd === undefined) throw new Error("useEtcd: the store exists only while tests run");
      return etcd.namespace(`test-${testCount}/`);
    },
    () => cluster,
  );
}

/**
 * Returns a store that forwards each call to the current test's namespace. Its methods are own
 * properties, so that tests can mock them (`vi.spyOn(store, "get")`).
 */
function forwardingStore(
  current: () => Store<string, string | Uint8Array>,
  cluster: () => EmbeddedCluster | undefined,
): TestStore {
  const store = Object.defineProperty({}, "cluster", { get: cluster });
  // `Etcd` extends `Store`, so these are the methods and getters of `Store`.
  const descriptors = Object.getOwnPropertyDescriptors<object>(
    Object.getPrototypeOf(Etcd.prototype),
  );
  for (const [name, { value }] of Object.entries(descriptors)) {
    const read = (): unknown => Reflect.get(current(), name);
    const call = (...args: never[]): unknown => Reflect.apply(value, current(), args);
    const descriptor = value === undefined ? { get: read } : { value: call, writable: true };
    Object.defineProperty(store, name, { ...descriptor, configurable: true });
  }
  return store as TestStore;
}
