// What a row of the feature table consists of.

import type { Endpoint, ProxyKind, Side } from "./side.ts";
import type { Usage } from "./usage.ts";

/** A side whose member holds a dataset of the given size. */
export interface Context {
  readonly side: Side;
  readonly size: number;
  /** The revision of the dataset's first write. */
  readonly firstRevision: number;
}

interface CommonFeature {
  /** "N" stands for the dataset's size. */
  readonly name: string;
  /** True if etcd has nothing comparable, so that only the growth is checked. */
  readonly isQuorateOnly?: boolean;
  /** Multiplies the rounds, for a feature whose ratio is close to its target. */
  readonly roundsFactor?: number;
  /** Runs before each repetition, and is not timed. */
  readonly prepare?: (context: Context) => Promise<unknown>;
}

/** The cost is that of the member or the proxy that `run` calls. */
export interface ServerFeature extends CommonFeature {
  readonly via: "gRPC" | "JSON gateway" | ProxyKind;
  /** True if work continues after the response, such as the commit of a write. */
  readonly hasBackgroundWork?: boolean;
  readonly run: (endpoint: Endpoint, context: Context) => Promise<unknown>;
}

/** The fields that all writes through gRPC share. */
export const WRITE = { via: "gRPC", hasBackgroundWork: true } as const;

/** The cost is that of the process that `command` runs, less its startup. */
export interface ToolFeature extends CommonFeature {
  readonly via: "etcdctl" | "etcdutl" | "client library";
  readonly command: (context: Context) => Promise<Usage>;
}

export type Feature = ServerFeature | ToolFeature;

export interface Dataset {
  readonly name: string;
  /** The usual size. Each feature is also measured at ten times this size. */
  readonly size: number;
  /** Added to both members' flags. */
  readonly flags?: readonly string[];
  /** Writes the data. May return a function that removes whatever is not a key. */
  readonly fill?: (context: Context) => Promise<(() => Promise<unknown>) | undefined>;
  readonly features: readonly Feature[];
}
