// The public types of the embedded server. Programs need no others to use the package.

/** A line of a member's log. */
export interface LogLine {
  /** How important it is. */
  readonly level: "debug" | "info" | "warn" | "error" | "panic" | "fatal";
  /** The part of the member that writes, or "". */
  readonly logger: string;
  /** What has happened, in etcd's words. */
  readonly message: string;
  /** The details. */
  readonly fields: Readonly<Record<string, unknown>>;
}

/** Options of `startEtcd`. */
export interface StartOptions {
  /** Number of members. Default: 1. */
  readonly members?: number | undefined;
  /** Where to keep the data. Default: a temporary folder, which `stop` removes. */
  readonly dataDir?: string | undefined;
  /** Keep all files in memory: the fastest start, and nothing is left on disk. */
  readonly memory?: boolean | undefined;
  /**
   * Client port of the first member; the others use the following ports. Default: any free ports.
   */
  readonly port?: number | undefined;
  /** Additional `etcd` flags for each member, such as `--quota-backend-bytes=100000000`. */
  readonly flags?: readonly string[] | undefined;
  /** Receives the members' log lines. Default: nothing is logged. */
  readonly log?: ((line: LogLine) => void) | undefined;
}

/** A member in this process. */
export interface EmbeddedMember {
  /** `m1`, `m2` and so on. */
  readonly name: string;
  /** `http://127.0.0.1:PORT` */
  readonly endpoint: string;
  /** False after `stop`, and when the member could not go on; `log` then got the reason. */
  readonly isRunning: boolean;
  /** Starts the member. After `stop` it starts again with its data. @throws Error */
  start(): Promise<void>;
  /** Shuts the member down cleanly. The others keep running. */
  stop(): Promise<void>;
}

/** A cluster in this process; `await using` stops it. */
export interface EmbeddedCluster extends AsyncDisposable {
  /** The members in the order of their names. */
  readonly members: readonly EmbeddedMember[];
  /** Client endpoints, for `connect`. */
  readonly endpoints: readonly string[];
  /** Stops all members and removes temporary files. */
  stop(): Promise<void>;
}
