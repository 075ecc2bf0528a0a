// Migration advice for flags that etcd removed in 3.6 or 3.7. They are common in manifests written
// for etcd 3.5, and etcd's own error does not say what replaces them.

import type { FeatureGate } from "../../config/feature-gates.ts";
import { FLAGS } from "../../config/flags.ts";

const GATES: ReadonlyMap<string, FeatureGate> = new Map([
  ["experimental-compact-hash-check-enabled", "CompactHashCheck"],
  ["experimental-enable-lease-checkpoint", "LeaseCheckpoint"],
  ["experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"],
  ["experimental-initial-corrupt-check", "InitialCorruptCheck"],
  ["experimental-set-member-localaddr", "SetMemberLocalAddr"],
  ["experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"],
  ["experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"],
]);

const V2_FLAGS = /^(enable-v2|experimental-enable-v2v3|proxy(-[a-z]+-(wait|interval|timeout))?)$/;

/**
 * Returns what to use instead of a removed flag, or undefined for any other name. `name` has no
 * leading dashes.
 */
export function removedFlagAdvice(name: string): string | undefined {
  if (V2_FLAGS.test(name)) return `--${name} was removed together with the v2 API; delete it`;
  const gate = GATES.get(name);
  if (gate !== undefined) return `--${name} was replaced by --feature-gates=${gate}=true|false`;
  if (!name.startsWith("experimental-")) return undefined;
  const stable = name.slice("experimental-".length).replace("catch-up", "catchup");
  if (!FLAGS.some((flag) => flag.name === stable)) return undefined;
  return `--${name} was renamed to --${stable}`;
}
