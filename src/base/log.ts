// The structured logging interface. Output uses zap's format, which etcd's operators and their
// tools parse. The implementation needs clocks and files, so it lives in
// daemon/telemetry/logger.ts.

export type Level = "debug" | "info" | "warn" | "error" | "panic" | "fatal";

/** A bigint is logged as a JSON number, a Uint8Array as base64, an Error as its message. */
export type Fields = Readonly<Record<string, unknown>>;

/**
 * A log sink. Any object with these methods works, such as `console` with an added `named` method.
 */
export interface Logger {
  /** Diagnostics for developers. */
  debug(message: string, fields?: Fields): void;
  /** Normal operation. */
  info(message: string, fields?: Fields): void;
  /** Events that may need attention, such as a retried request. */
  warn(message: string, fields?: Fields): void;
  /** Failures. */
  error(message: string, fields?: Fields): void;
  /** Returns a logger whose lines have `"logger": name`, as etcd's lines from raft and bbolt do. */
  named(name: string): Logger;
}

export const silentLogger: Logger = {
  debug() {},
  info() {},
  warn() {},
  error() {},
  named: () => silentLogger,
};
