// Feature gates: `--feature-gates=Name=true,Other=false`, as in Kubernetes.

import { ParseError, parseBool } from "../cli/go-text.ts";

export type FeatureGate =
  | "CompactHashCheck"
  | "FastLeaseKeepAlive"
  | "InitialCorruptCheck"
  | "LeaseCheckpoint"
  | "LeaseCheckpointPersist"
  | "PriorityRequest"
  | "SetMemberLocalAddr"
  | "StopGRPCServiceOnDefrag"
  | "TxnModeWriteWithSharedBuffer";

interface FeatureSpec {
  readonly stage: "ALPHA" | "BETA";
  readonly defaultValue: boolean;
}

export const FEATURE_GATES: Readonly<Record<FeatureGate, FeatureSpec>> = {
  CompactHashCheck: { stage: "ALPHA", defaultValue: false },
  FastLeaseKeepAlive: { stage: "BETA", defaultValue: true },
  InitialCorruptCheck: { stage: "ALPHA", defaultValue: false },
  LeaseCheckpoint: { stage: "ALPHA", defaultValue: false },
  LeaseCheckpointPersist: { stage: "ALPHA", defaultValue: false },
  PriorityRequest: { stage: "ALPHA", defaultValue: false },
  SetMemberLocalAddr: { stage: "ALPHA", defaultValue: false },
  StopGRPCServiceOnDefrag: { stage: "ALPHA", defaultValue: false },
  TxnModeWriteWithSharedBuffer: { stage: "BETA", defaultValue: true },
};

/** Gates that were set, by name or through AllAlpha and AllBeta. All others have their default. */
export type GateSettings = ReadonlyMap<string, boolean>;

export function gateEnabled(settings: GateSettings, gate: FeatureGate): boolean {
  return settings.get(gate) ?? FEATURE_GATES[gate].defaultValue;
}

/**
 * Parses `text` and merges it into earlier settings, because `--feature-gates` may be repeated.
 *
 * @throws ParseError
 */
export function parseGates(text: string, previous: GateSettings): GateSettings {
  const settings = new Map(previous);
  for (const pair of text.split(",")) {
    if (pair === "") continue;
    const equals = pair.indexOf("=");
    const name = (equals < 0 ? pair : pair.slice(0, equals)).trim();
    if (equals < 0) throw new ParseError(`missing bool value for ${name}`);
    settings.set(name, parseSetting(name, pair.slice(equals + 1).trim()));
  }
  for (const name of settings.keys()) {
    if (name !== "AllAlpha" && name !== "AllBeta" && !Object.hasOwn(FEATURE_GATES, name)) {
      throw new ParseError(`unrecognized feature gate: ${name}`);
    }
  }
  // AllAlpha and AllBeta apply only to the gates that were not set by name.
  for (const [name, spec] of Object.entries(FEATURE_GATES)) {
    const group = settings.get(spec.stage === "ALPHA" ? "AllAlpha" : "AllBeta");
    if (group !== undefined && !settings.has(name)) settings.set(name, group);
  }
  return settings;
}

function parseSetting(name: string, value: string): boolean {
  try {
    return parseBool(value);
  } catch (error) {
    throw new ParseError(`invalid value of ${name}=${value}, err: ${(error as Error).message}`);
  }
}

export function formatGates(settings: GateSettings): string {
  return [...settings]
    .map(([name, value]) => `${name}=${value}`)
    .sort()
    .join(",");
}
