// Turns the command line into a validated configuration and a logger:
//
//     flags ─▶ environment ┐
//                          ├─▶ EtcdConfig ─▶ open the log ─▶ validate ─▶ find the initial cluster
//     configuration file ──┘
//
// A step that fails reports etcd's error message and exits with etcd's code: 2 if the command line
// cannot be parsed, and 1 if the configuration is invalid.

import type { Logger } from "../base/log.ts";
import { terminalText } from "../base/printable.ts";
import { ParseError } from "../cli/go-text.ts";
import { versionText } from "../cli/product-version.ts";
import { redactSecrets } from "../cli/redact.ts";
import { environmentName } from "../config/flag.ts";
import {
  buildConfig,
  type ConfigSource,
  type EtcdConfig,
  FLAGS,
  FlagValues,
  MIN_RAFT_TIMEOUT_MS,
} from "../config/flags.ts";
import { parseClusterUrls, urlTexts } from "../config/urls.ts";
import type { Disk } from "../io/io.ts";
import { NodeDisk } from "../io/node-disk.ts";
import { SystemClock } from "../io/system-clock.ts";
import { lookupHost } from "../net/resolver.ts";
import type { AuthOptions, AutoJoinOptions } from "../server/options.ts";
import { parseRetention } from "./config/auto-compaction.ts";
import { ADVERTISE_CLIENT_URLS_UNSET, checkConfig, checkListeners } from "./config/check-config.ts";
import { helpText, parseCommandLine, USAGE } from "./config/command-line.ts";
import { applyConfigFile, FileUrlError } from "./config/config-file.ts";
import { withDerivedDefaults } from "./config/derived-defaults.ts";
import { applyEnvironment, type Environment, FlagConflictError } from "./config/environment.ts";
import {
  type ClusterUrls,
  checkExistingCluster,
  checkNewCluster,
  type Resolve,
  withRetries,
} from "./config/initial-cluster.ts";
import { applyRemovedFlags, removedBootstrapProblem } from "./config/removed-flags.ts";
import { parseRotation } from "./config/rotation.ts";
import { parseAuthToken, readAutoJoin, readRootPassword } from "./config/secrets.ts";
import { inspectDataDirectory, isMemberInitialized } from "./data-directory.ts";
import { createLogger, type LoggerOptions, type ProcessLogger } from "./telemetry/logger.ts";

export interface LoadedConfig {
  readonly config: EtcdConfig;
  /** The settings that were given under their current names, such as "max-wals". */
  readonly settingNames: readonly string[];
  /** Those of them that are on the command line. */
  readonly commandLineNames: readonly string[];
  /** As in `FlagValues`. */
  readonly looselyTypedKeys: readonly string[];
  readonly log: ProcessLogger;
  /** The auth token provider selected by --auth-token. */
  readonly tokens: AuthOptions["tokens"];
  /** Undefined without --root-password-file. */
  readonly rootPassword?: string | undefined;
  /** Undefined without --auto-join. */
  readonly autoJoin?: AutoJoinOptions | undefined;
  /** True if this member already has a WAL, in which case the initial cluster is ignored. */
  readonly memberInitialized: boolean;
  /** True if the member is restarting inside its process. */
  readonly isRestart?: boolean;
  /** The members of a new cluster. Empty if this member is initialized. */
  readonly initialCluster: ClusterUrls;
}

/** The process facilities that loading a configuration needs. Tests inject fakes. */
export interface ConfigDeps {
  /** Command line arguments, excluding the runtime and the script. */
  readonly args: readonly string[];
  readonly environment: Environment;
  readonly stdout: (text: string) => void;
  readonly stderr: (text: string) => void;
  /** Opens the log. @throws ParseError for invalid options */
  readonly makeLogger: (options: LoggerOptions) => ProcessLogger;
  /** Returns why a member cannot run in this process, if so. Called before the log is opened. */
  readonly checkHost?: (config: EtcdConfig) => string | undefined;
  readonly resolve: Resolve;
  readonly disk: Disk;
}

/** Returns the dependencies of the real process. `args` excludes the runtime and the script. */
export function processConfigDeps(args: readonly string[]): ConfigDeps {
  return {
    args,
    environment: process.env,
    stdout: (text) => process.stdout.write(terminalText(text)),
    stderr: (text) => process.stderr.write(terminalText(text)),
    makeLogger: createLogger,
    resolve: lookupHost,
    disk: new NodeDisk(),
  };
}

/** Thrown to make the process exit with `code`. The reason has already been printed. */
export class StartupAborted extends Error {
  override name = "StartupAborted";
  readonly code: number;

  constructor(code: number) {
    super(`exit ${code}`);
    this.code = code;
  }
}

const DEFAULT_LOGGER: LoggerOptions = { level: "info", format: "json", outputs: ["default"] };

/** @throws StartupAborted */
export async function loadConfig(deps: ConfigDeps): Promise<LoadedConfig> {
  const values = new FlagValues();
  const positional = readCommandLine(deps, values);
  const commandLineNames = values.names();
  const defaultLog = deps.makeLogger(DEFAULT_LOGGER);
  let log = defaultLog;
  let config: EtcdConfig | undefined;
  let problem: string | undefined;
  let settingNames: readonly string[] = [];
  try {
    if (positional !== undefined) throw new ParseError(`"${positional}" is not a valid flag`);
    const source = await applyFileOrEnvironment(deps.environment, values, defaultLog);
    settingNames = values.names();
    applyRemovedFlags(values, defaultLog);
    config = buildConfig(values, source);
    const error = deps.checkHost?.(config);
    if (error !== undefined) log.fatal("cannot run under this host's restrictions", { error });
    log = openLog(config, deps);
    problem = checkConfig(config, values, log);
    if (problem === undefined) logSources(values, source, log);
  } catch (error) {
    problem = describeConfigError(error, deps);
  }
  log.info("Running: ", { args: ["etcd", ...redactSecrets(deps.args)] });
  if (problem !== undefined || config === undefined) return abortStartup(problem ?? "", log);
  config = withDerivedDefaults(config, log);
  const memberInitialized = isMemberInitialized(config, deps.disk);
  problem = memberInitialized ? undefined : removedBootstrapProblem(values);
  if (problem !== undefined) return abortStartup(problem, log);
  const secrets = await checkStartupOptions(config, log);
  inspectDataDirectory(config, deps.disk, log);
  const initialCluster = memberInitialized
    ? new Map()
    : await prepareCluster(config, deps.resolve, log);
  const loaded = {
    config,
    settingNames,
    commandLineNames,
    looselyTypedKeys: values.looselyTypedKeys,
    log,
    ...secrets,
    memberInitialized,
    initialCluster,
  };
  const { autoJoin } = secrets;
  const aliasUrls = autoJoin && (await findAliasUrls(config, deps.resolve));
  return aliasUrls ? { ...loaded, autoJoin: { ...autoJoin, aliasUrls } } : loaded;
}

/**
 * Returns `AutoJoinOptions.aliasUrls`. A failed lookup is not retried, because a member that has
 * data must start without delay even if its --initial-cluster is out of date.
 */
async function findAliasUrls(config: EtcdConfig, resolve: Resolve): Promise<string[] | undefined> {
  try {
    const cluster = parseClusterUrls(config.initialCluster);
    const listed = urlTexts(cluster.get(config.name) ?? []);
    if (listed.join() === urlTexts(config.advertisePeerUrls).join()) return undefined;
    return (await checkNewCluster(config, cluster, resolve)) === undefined ? listed : undefined;
  } catch (error) {
    if (error instanceof ParseError) return undefined;
    throw error;
  }
}

/** Parses the flags. Returns the first positional argument, if any. @throws StartupAborted */
export function readCommandLine(deps: ConfigDeps, values: FlagValues): string | undefined {
  const parsed = parseCommandLine(deps.args, values);
  if (parsed.kind === "help") {
    deps.stderr(USAGE);
    deps.stdout(helpText());
    throw new StartupAborted(0);
  }
  if (parsed.kind === "error") {
    deps.stderr(`${parsed.message}\n${USAGE}`);
    throw new StartupAborted(2);
  }
  if (parsed.rest.length === 0 && values.get("version") === true) {
    deps.stdout(versionText());
    throw new StartupAborted(0);
  }
  return parsed.rest[0];
}

/** @throws ParseError, FileUrlError, FlagConflictError */
export async function applyFileOrEnvironment(
  environment: Environment,
  values: FlagValues,
  log: Logger,
): Promise<ConfigSource> {
  const { ETCD_CONFIG_FILE: pathFromEnvironment = "" } = environment;
  const path = String(values.get("config-file")) || pathFromEnvironment;
  if (path === "") {
    applyEnvironment(environment, values, log);
    for (const side of ["read", "write"]) {
      // Duration flags are stored in nanoseconds.
      if (Number(values.get(`raft-${side}-timeout`)) / 1e6 < MIN_RAFT_TIMEOUT_MS) {
        log.info(`raft-${side}-timeout increased to minimum value: 5s`);
      }
    }
    return "flags";
  }
  // With a configuration file, all other flags are ignored.
  const ignoredFlags = FLAGS.flatMap(({ name }) => {
    const variable = environmentName(name);
    const names = values.isSet(name) ? [`--${name}`] : [];
    return environment[variable] ? [...names, variable] : names;
  }).filter((name) => name !== "--config-file" && name !== "ETCD_CONFIG_FILE");
  values.clear();
  if (ignoredFlags.length > 0) {
    log.warn("ignoring flags and environment variables because a configuration file is used", {
      flags: ignoredFlags,
    });
  }
  const unknownOptions = await applyConfigFile(path, values);
  if (unknownOptions.length > 0) {
    log.warn("ignoring unknown options in the configuration file", {
      options: unknownOptions,
    });
  }
  values.set("config-file", path);
  return "file";
}

/** @throws ParseError */
function openLog(config: EtcdConfig, deps: ConfigDeps): ProcessLogger {
  // capnslog was the default of etcd 3.4.
  if (config.logger !== "zap" && config.logger !== "capnslog") {
    throw new ParseError(`unknown logger option "${config.logger}"`);
  }
  const outputs = config.logOutputs.length === 0 ? ["default"] : config.logOutputs;
  return deps.makeLogger({
    level: config.logLevel,
    format: config.logFormat,
    outputs,
    rotation: config.enableLogRotation ? parseRotation(config.logRotation, outputs) : undefined,
  });
}

/** Logs the configuration file, if any, and warns about deprecated flags. */
function logSources(values: FlagValues, source: ConfigSource, log: Logger): void {
  if (source === "file") {
    log.info(
      "loaded server configuration, other configuration command line flags and environment " +
        "variables will be ignored if provided",
      { path: values.get("config-file") },
    );
  }
  if (values.isSet("max-snapshots")) {
    log.warn("--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.");
  }
  if (values.isSet("v2-deprecation")) {
    log.warn(
      "--v2-deprecation is deprecated and scheduled for removal in v3.8. " +
        "The default value is enforced, ignoring user input.",
    );
  }
}

/** Returns the message of a ParseError. Any other error aborts startup. */
function describeConfigError(error: unknown, deps: ConfigDeps): string {
  if (error instanceof FileUrlError) {
    deps.stderr(`${error.message}\n`);
    throw new StartupAborted(1);
  }
  if (error instanceof FlagConflictError) {
    deps.makeLogger(DEFAULT_LOGGER).fatal(error.message, error.fields);
  }
  if (error instanceof ParseError) return error.message;
  throw error;
}

function abortStartup(problem: string, log: ProcessLogger): never {
  log.warn("failed to verify flags", { error: problem });
  if (problem === ADVERTISE_CLIENT_URLS_UNSET) {
    log.warn("advertise client URLs are not set", { error: problem });
  }
  log.flush();
  throw new StartupAborted(1);
}

/**
 * Validates the options that etcd checks only when it starts the server. As in etcd, an error in
 * them is logged as a fatal "discovery failed", whatever its cause. Returns the options that
 * involve reading key and secret files.
 */
async function checkStartupOptions(
  config: EtcdConfig,
  log: ProcessLogger,
): Promise<Pick<LoadedConfig, "tokens" | "rootPassword" | "autoJoin">> {
  try {
    checkListeners(config, log);
    // Called only to validate the retention.
    parseRetention(config.autoCompactionMode, config.autoCompactionRetention);
    return {
      tokens: parseAuthToken(config.authToken, log),
      rootPassword: await readRootPassword(config),
      autoJoin: readAutoJoin(config),
    };
  } catch (error) {
    if (!(error instanceof ParseError)) throw error;
    return log.fatal("discovery failed", { error: error.message });
  }
}

/**
 * Returns the members from the flags or from DNS. With a discovery token it returns only this
 * member, because the others are discovered later. Rejects if parsing or DNS discovery fails.
 */
async function configuredCluster(config: EtcdConfig, log: ProcessLogger): Promise<ClusterUrls> {
  if (config.discovery !== undefined) return new Map([[config.name, config.advertisePeerUrls]]);
  if (config.discoverySrv === "") return parseClusterUrls(config.initialCluster);
  const { clusterFromDns } = await import("./discovery/srv.ts");
  return parseClusterUrls(await clusterFromDns(config, log));
}

async function prepareCluster(
  config: EtcdConfig,
  resolve: Resolve,
  log: ProcessLogger,
): Promise<ClusterUrls> {
  let cluster: ClusterUrls;
  try {
    cluster = await configuredCluster(config, log);
  } catch (error) {
    const reason = `error setting up initial cluster: ${(error as Error).message}`;
    return log.fatal("discovery failed", { error: reason });
  }
  // With --auto-join, a member that is not in the initial cluster joins the cluster that the others
  // have formed.
  if (config.autoJoin && !cluster.has(config.name)) return cluster;
  const problem =
    config.initialClusterState === "existing" && !config.autoJoin
      ? checkExistingCluster(config, cluster)
      : await checkNewCluster(config, cluster, withRetries(resolve, log, new SystemClock()));
  if (problem !== undefined) {
    log.error("bootstrap failed", { error: problem });
    log.fatal("discovery failed", { error: problem });
  }
  return cluster;
}
