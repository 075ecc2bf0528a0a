// Accepts the flags that etcd has removed since 3.4, so that an old configuration starts unchanged,
// and still works after a rollback. The command line, the environment and the configuration file
// collect them as text in `FlagValues.removed`.

import type { Logger } from "../../base/log.ts";
import { ParseError, parseBool, quote } from "../../cli/go-text.ts";
import type { FeatureGate, GateSettings } from "../../config/feature-gates.ts";
import { duration, type ServerFlag } from "../../config/flag.ts";
import { type FlagValues, findFlag } from "../../config/flags.ts";

const GATES: ReadonlyMap<string, FeatureGate> = new Map([
  ["experimental-compact-hash-check-enabled", "CompactHashCheck"],
  ["experimental-enable-lease-checkpoint", "LeaseCheckpoint"],
  ["experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"],
  ["experimental-initial-corrupt-check", "InitialCorruptCheck"],
  ["experimental-set-member-localaddr", "SetMemberLocalAddr"],
  ["experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"],
  ["experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"],
]);

const OBSOLETE_BOOLEANS = /^(debug|enable-v2|next-cluster-version-compatible)$/;
const OBSOLETE_OTHERS =
  /^(discovery(-proxy)?|experimental-enable-v2v3|log-package-levels|proxy(-[a-z]+-(wait|interval|timeout))?)$/;
/** The values with which an obsolete flag asks for nothing. */
const OFF = /^(|0|f|false|off)$/i;

/** Returns undefined unless `name`, without leading dashes, is a removed flag. */
export function findRemovedFlag(name: string): { readonly isBoolean: boolean } | undefined {
  if (GATES.has(name) || OBSOLETE_BOOLEANS.test(name)) return { isBoolean: true };
  return OBSOLETE_OTHERS.test(name) ? { isBoolean: false } : successorOf(name)?.kind;
}

function successorOf(name: string): ServerFlag | undefined {
  if (name === "log-output") return findFlag("log-outputs");
  const stable = /^experimental-(.+)/.exec(name)?.[1];
  return stable === undefined ? undefined : findFlag(stable.replace("catch-up", "catchup"));
}

/** Converts a value from the file, whose durations are nanoseconds, to flag syntax. */
export function removedFlagText(name: string, value: unknown): string {
  const isNs = successorOf(name)?.kind.goType === duration.goType && typeof value === "number";
  return isNs ? `${value}ns` : String(value);
}

/** Sets the replacement of each removed flag, unless that is set too. @throws ParseError */
export function applyRemovedFlags(values: FlagValues, log: Logger): void {
  for (const [name, text] of values.removed) {
    try {
      const warning = applyRemovedFlag(name, text, values);
      if (warning !== undefined) log.warn(`--${name} ${warning}`);
    } catch (error) {
      if (!(error instanceof ParseError)) throw error;
      throw new ParseError(`invalid value ${quote(text)} for ${name}: ${error.message}`);
    }
  }
}

function applyRemovedFlag(name: string, text: string, values: FlagValues): string | undefined {
  const gate = GATES.get(name);
  if (gate !== undefined) {
    if (!(values.get("feature-gates") as GateSettings).has(gate)) {
      values.parse(findFlag("feature-gates")!, `${gate}=${parseBool(text)}`);
    }
    return `is a deprecated name for --feature-gates=${gate}=${text}`;
  }
  const successor = successorOf(name);
  if (successor !== undefined) {
    if (!values.isSet(successor.name)) values.parse(successor, text);
    return `is a deprecated name for --${successor.name}`;
  }
  // etcd's sample configuration lists the proxy's timeouts, although the proxy is off.
  if (OFF.test(text) || name.startsWith("proxy-")) return undefined;
  if (name === "debug" && !values.isSet("log-level")) {
    values.set("log-level", "debug");
    return "is a deprecated name for --log-level=debug";
  }
  return name.includes("v2") ? "has no effect, because the v2 API is not served" : "has no effect";
}

/**
 * Returns why a member without data cannot start. Ignoring the v2 proxy or v2 discovery would make
 * it form a cluster of its own. Once a member has data, etcd ignores both too.
 */
export function removedBootstrapProblem({ removed }: FlagValues): string | undefined {
  const name = ["proxy", "discovery"].find((flag) => !OFF.test(removed.get(flag) ?? ""));
  const successor = name === "proxy" ? '"etcd gateway"' : "--initial-cluster";
  return name && `--${name} was removed together with the v2 API; use ${successor}`;
}
