// Runs a complete member with real ports in the test process, so that a test can inject a bug by
// replacing one of its methods.

import { type LoadedConfig, loadConfig, StartupAborted } from "../../../src/daemon/load-config.ts";
import { type RunningMember, start } from "../../../src/daemon/start.ts";
import type { Disk } from "../../../src/io/io.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import type { TestOptions } from "../../../src/server/options.ts";
import { type LogLine, recordingLogger } from "../../support/recording-logger.ts";

export class InProcessMember {
  readonly lines: readonly LogLine[];
  readonly #running: RunningMember;

  private constructor(lines: readonly LogLine[], running: RunningMember) {
    this.lines = lines;
    this.#running = running;
  }

  /**
   * Resolves when the member serves clients.
   * @throws Error with the last log line if startup fails
   */
  static async start(
    args: readonly string[],
    overrides: TestOptions = {},
  ): Promise<InProcessMember> {
    const lines: LogLine[] = [];
    const disk = new NodeDisk();
    const loaded = await load(args, disk, lines);
    const running = await start(
      { ...loaded, config: { ...loaded.config, ...overrides } },
      {
        disk,
        onLoading() {},
        onAwaitingQuorum() {},
        onReady() {},
        onRemoved() {},
        onFailed() {},
      },
    );
    return new InProcessMember(lines, running);
  }

  /**
   * Starts a member without waiting until it has joined its cluster. Resolves, once the member has
   * read its data, with a function that stops it.
   */
  static async startWithoutQuorum(args: readonly string[]): Promise<() => Promise<void>> {
    const disk = new NodeDisk();
    const loaded = await load(args, disk, []);
    return new Promise((resolve, reject) => {
      const host = {
        disk,
        onLoading() {},
        onAwaitingQuorum: resolve,
        onReady() {},
        onRemoved() {},
        onFailed() {},
      };
      start(loaded, host).catch(reject);
    });
  }

  stop(): Promise<void> {
    return this.#running.stop();
  }
}

async function load(args: readonly string[], disk: Disk, lines: LogLine[]): Promise<LoadedConfig> {
  try {
    return await loadConfig({
      args,
      disk,
      environment: {},
      stdout() {},
      stderr() {},
      makeLogger: () => recordingLogger(lines),
      resolve: async (name) => [name],
    });
  } catch (error) {
    if (error instanceof StartupAborted)
      throw new Error(`not started: ${JSON.stringify(lines.at(-1))}`);
    throw error;
  }
}
