// The `etcd` binary: loads the configuration, starts the member and handles signals.

import { CorruptionError } from "../../base/corruption-error.ts";
import { checkHost } from "../../daemon/check-host.ts";
import { startGcTuning } from "../../daemon/heap-growth.ts";
import { tuneJit } from "../../daemon/jit.ts";
import {
  type LoadedConfig,
  loadConfig,
  processConfigDeps,
  StartupAborted,
} from "../../daemon/load-config.ts";
import { onProxyReady, processHost, StopSignals } from "../../daemon/process.ts";
import { tuneForSmallCpu } from "../../daemon/small-cpu.ts";
import { fatalErrorText } from "../../daemon/telemetry/fatal-error.ts";
import { createLogger } from "../../daemon/telemetry/logger.ts";
import { preventExitDeadlock } from "../../io/garbage-collector.ts";
import { setProgrammingErrorHandler } from "../../io/task.ts";

/** Starts the member. Resolves when it serves clients. */
export async function main(): Promise<void> {
  preventExitDeadlock();
  const signals = new StopSignals();
  try {
    await run(signals);
  } catch (error) {
    if (!(error instanceof StartupAborted)) throw error;
    process.exit(error.code);
  }
}

/** @throws StartupAborted */
async function run(signals: StopSignals): Promise<void> {
  const args = process.argv.slice(2);
  if (args[0] === "gateway" || args[0] === "grpc-proxy") {
    const { runProxy } = await import("../../proxy/commands.ts");
    const log = (level: string) => createLogger({ level, format: "json", outputs: ["stderr"] });
    const code = await runProxy(args, {
      log,
      ready: (proxyLog, stop) => onProxyReady(signals, proxyLog, stop),
    });
    if (code !== 0) throw new StartupAborted(code);
    return;
  }
  if (args[0] === "init") {
    // An interrupted run has failed. As PID 1, the process would otherwise exit with 0.
    signals.onStop(() => process.exit(1));
    const { runInit } = await import("../../daemon/init.ts");
    throw new StartupAborted(await runInit(processConfigDeps(args.slice(1))));
  }
  if (args[0] === "validate") {
    const { runValidate } = await import("./validate-command.ts");
    throw new StartupAborted(await runValidate(args.slice(1)));
  }
  const loadedConfig = await loadConfig({ ...processConfigDeps(args), checkHost });
  const { log } = loadedConfig;
  signals.logTo(log);
  let recordExit: ((error: Error) => void) | undefined;
  process.on("uncaughtException", (error) => {
    // The member has already quarantined itself because of this error, so the process can continue.
    if (error instanceof CorruptionError && error.isContained) return;
    recordExit?.(error);
    log.fatal("stopping after an unrecoverable error", {
      error: error.message,
      stacktrace: error.stack,
    });
  });
  setProgrammingErrorHandler(({ message, stack }) => {
    log.error("a task failed because of an internal error", { error: message, stacktrace: stack });
  });
  // Node would print warnings as plain text between the JSON lines of the log.
  process.removeAllListeners("warning");
  process.on("warning", ({ name, message }) => {
    // Warnings about experimental APIs are not actionable for an operator.
    if (name !== "ExperimentalWarning") log.warn("Node.js warning", { name, message });
  });
  startGcTuning();
  tuneJit();
  const host = {
    ...processHost(signals, log),
    onOpened(record: typeof recordExit) {
      recordExit = record;
      tuneForSmallCpu();
    },
    // The member restarts inside this process to recover from corruption or eviction. The restart
    // must not repeat --force-new-cluster, which would remove any members added since startup.
    restart: () =>
      void launch({
        ...loadedConfig,
        // Start as an existing member, which ignores the initial cluster.
        memberInitialized: true,
        isRestart: true,
      }),
  };
  async function launch(settings: LoadedConfig): Promise<void> {
    // Drop this callback, because it would keep the previous member in memory during a restart.
    recordExit = undefined;
    try {
      // Imported lazily to keep --version, --help and flag errors fast.
      const { start } = await import("../../daemon/start.ts");
      await start(settings, host);
    } catch (error) {
      // etcd logs this message for startup failures in general, even when discovery is not in use.
      log.fatal("discovery failed", { error: fatalErrorText(error as Error) });
    }
  }
  await launch(loadedConfig);
}
