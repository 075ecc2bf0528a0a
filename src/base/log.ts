// Structured logs in the format of zap, which etcd's operators and their tools parse. This file
// only has the interface. The implementation, which needs clocks and files, is
// `daemon/telemetry/logger.ts`.

export type Level = "debug" | "info" | "warn" | "error" | "panic" | "fatal";

/** A bigint is logged as a JSON number, a Uint8Array as base64, an Error as its message. */
export type Fields = Readonly<Record<string, unknown>>;

/** Receives log lines. Any object with these methods will do, such as `console` with a `named`. */
export interface Logger {
  /** For developers. */
  debug(message: string, fields?: Fields): void;
  /** What happens normally. */
  info(message: string, fields?: Fields): void;
  /** What may need attention, such as a retried request. */
  warn(message: string, fields?: Fields): void;
  /** What has failed. */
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
