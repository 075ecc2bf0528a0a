import { setLimits } from "../support/limits.ts";
import { json, protobuf } from "./messages.ts";
import { hpack, http1, http2 } from "./network.ts";
import { bbolt, wal } from "./storage.ts";
import type { FuzzTarget } from "./target.ts";

export const TARGETS: Readonly<Record<string, FuzzTarget>> = {
  http2: withSmallLimits(http2),
  hpack: withSmallLimits(hpack),
  http1: withSmallLimits(http1),
  json: withSmallLimits(json),
  protobuf: withSmallLimits(protobuf),
  wal: withSmallLimits(wal),
  bbolt: withSmallLimits(bbolt),
};

/**
 * Shrinks limits for the inputs of odd length. The length is the seed, so that an input reproduces
 * its failure, and most mutations keep the limits.
 */
function withSmallLimits(target: FuzzTarget): FuzzTarget {
  const run = (input: Uint8Array): void | Promise<void> => {
    setLimits({ seed: input.length % 2 === 1 ? input.length : undefined });
    return target.run(input);
  };
  return { ...target, run };
}
