import type { Fields, Level } from "../../src/base/log.ts";
import { StartupAborted } from "../../src/daemon/load-config.ts";
import type { ProcessLogger } from "../../src/daemon/telemetry/logger.ts";

export interface LogLine {
  readonly level: Level;
  readonly message: string;
  readonly fields: Fields;
}

/** Returns a logger that appends to `lines`. `fatal` throws `StartupAborted` instead of exiting. */
export function recordingLogger(lines: LogLine[]): ProcessLogger {
  const add =
    (level: Level) =>
    (message: string, fields: Fields = {}) => {
      lines.push({ level, message, fields });
    };
  return {
    debug: add("debug"),
    info: add("info"),
    warn: add("warn"),
    error: add("error"),
    fatal(message, fields) {
      add("fatal")(message, fields);
      throw new StartupAborted(1);
    },
    named: () => recordingLogger(lines),
    flush() {},
  };
}
