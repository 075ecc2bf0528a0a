// The public types of the embedded server. They do not depend on any internal type.

/** A line of a member's log. */
export interface LogLine {
  /** The severity. */
  readonly level: "debug" | "info" | "warn" | "error" | "panic" | "fatal";
  /** The name of the component that logged the line, or "". */
  readonly logger: string;
  /** The log message. */
  readonly message: string;
  /** Structured context. */
  readonly fields: Readonly<Record<string, unknown>>;
}

/** Options for `startEtcd`. */
export interface StartOptions {
  /** Number of members. Default: 1. */
  readonly members?: number | undefined;
  /** The data directory. Default: a temporary directory, which `stop` removes. */
  readonly dataDir?: string | undefined;
  /** Keeps all data in memory, which starts fastest and leaves nothing on disk. */
  readonly memory?: boolean | undefined;
  /**
   * Client port of the first member; the others use the following ports. Default: any free ports.
   */
  readonly port?: number | undefined;
  /**
   * Additional `etcd` flags for each member, such as `--quota-backend-bytes=100000000`. With
   * `--auto-join`, `startEtcd` also does the work of `etcd init`.
   */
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
  /** False after `stop` or a fatal error. The reason for a fatal error is passed to `log`. */
  readonly isRunning: boolean;
  /** Starts the member, or restarts it with its existing data. @throws Error if startup fails */
  start(): Promise<void>;
  /** Shuts the member down cleanly. The others keep running. */
  stop(): Promise<void>;
}

/** A cluster in this process. Stop it with `await using` or `stop`. */
export interface EmbeddedCluster extends AsyncDisposable {
  /** The members, ordered by name. */
  readonly members: readonly EmbeddedMember[];
  /** Client endpoints, for `connect`. */
  readonly endpoints: readonly string[];
  /** Stops all members and removes temporary files. */
  stop(): Promise<void>;
}
