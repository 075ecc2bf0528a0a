// In-process microbenchmark of the CPU time that usage accounting adds to a put. Runs the same puts
// alternately with and without accounting, and reports the median difference.

import { ClientTable, WriteKind } from "../src/server/usage/client-table.ts";
import { KeyIndex } from "../src/state/mvcc/key-index.ts";
import { Mvcc } from "../src/state/mvcc/mvcc.ts";
import { SpaceUsage } from "../src/state/mvcc/space-usage.ts";
import { ClientInfo } from "../src/wire/rpc.ts";
import { MemoryStore } from "../test/model/memory-store.ts";
import { median } from "./loads.ts";

const PUTS = 100_000;
const KEYS = 20_000;
const ROUNDS = 15;

/** The baseline: a `SpaceUsage` that records nothing. */
class NoopSpaceUsage extends SpaceUsage {
  override addKey(): void {}
  override countPut(): void {}
}

/** Returns the microseconds spent accounting for one put: its three-level prefix and its client. */
export function accountingMicros(): number {
  const measure = (isEnabled: boolean): number =>
    isEnabled
      ? putMicros(new SpaceUsage(), new ClientTable())
      : putMicros(new NoopSpaceUsage(), undefined);
  // Warm up both variants, or JIT compilation would penalize whichever runs first.
  for (const isEnabled of [true, false]) measure(isEnabled);
  const differences = Array.from({ length: ROUNDS }, (_, round) => {
    const isEnabledFirst = round % 2 === 0;
    const [first, second] = [measure(isEnabledFirst), measure(!isEnabledFirst)];
    return isEnabledFirst ? first - second : second - first;
  });
  return median(differences);
}

function putMicros(space: SpaceUsage, clients: ClientTable | undefined): number {
  const leases = { isAnyAttached: false, attach() {}, detach() {} };
  const index = new KeyIndex({ low: 1, high: 0 });
  const mvcc = new Mvcc({ records: new MemoryStore(), leases, index, onChanges() {} });
  mvcc.spaceUsage = space;
  const value = new Uint8Array(256);
  const keys = Array.from({ length: KEYS }, (_, at) => {
    return Buffer.from(`/registry/pods/ns-${at % 50}/pod-${at}`);
  });
  const origin = new ClientInfo("10.0.0.1:50312", "", "bench");
  const putAll = (count: number): void => {
    for (let i = 0; i < count; i++) {
      // A prime stride visits every key in scattered order.
      const key = keys[(i * 7919) % KEYS]!;
      clients?.recordWrite(origin, /* user */ "", WriteKind.Put, /* bytes */ 300, /* nowMs */ i);
      mvcc.begin();
      mvcc.put(key, 0, key.length, value, 0, value.length, 0n);
      mvcc.end();
    }
  };
  putAll(KEYS);
  const before = process.cpuUsage();
  putAll(PUTS);
  return process.cpuUsage(before).user / PUTS;
}
