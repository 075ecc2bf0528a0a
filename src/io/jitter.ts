import type { Random } from "./io.ts";

/** A source of backoff jitter, which keeps clients from retrying in lockstep. */
export type Jitter = Pick<Random, "below">;

/** Uses Math.random, because jitter need not be secure and a secure source is slower to load. */
export const systemJitter: Jitter = {
  below: (bound) => Math.floor(Math.random() * bound),
};
