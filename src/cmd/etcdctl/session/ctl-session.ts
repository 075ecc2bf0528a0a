// The context of one etcdctl command: its console, global flags and clients.
//
// Environment variables and connection flags are validated lazily, when the command first needs a
// client. That way a missing certificate cannot break `version` or mask a usage error.

import { FileError } from "../../../base/file-error.ts";
import type { Fields, Level } from "../../../base/log.ts";
import { applyEnvironment, envNameOf } from "../../../cli/environment.ts";
import type { Flag, FlagSet } from "../../../cli/flag-set.ts";
import { redactFlagValue } from "../../../cli/redact.ts";
import { encodeJson, lineLogger } from "../../../cli/zap.ts";
import type { CallEngine, CallOptions, FailedAttempt } from "../../../client/rpc/call-engine.ts";
import type { ClientOptions } from "../../../client/rpc/dial.ts";
import { rejectEmptyResponse } from "../../../client/rpc/empty-response.ts";
import { mayCarryCredentials } from "../../../client/rpc/endpoint.ts";
import { failureLogger } from "../../../client/rpc/failure-logger.ts";
import type { ClientTls } from "../../../net/grpc/client-tls.ts";
import { discoverEndpoints } from "../../../net/srv-endpoints.ts";
import { systemCas } from "../../../net/tls/context.ts";
import { readTlsFile } from "../../../net/tls/read-tls-file.ts";
import { Code } from "../../../wire/status.ts";
import type { Console, OutputChunk } from "../../common/console.ts";
import { badArguments, Exit, ExitCode } from "../../common/exit.ts";
import { parseFormat, render, type Style, type View } from "../../common/printers.ts";
import type { CtlGlobals } from "./globals.ts";

/** Prefix of the environment variables for flags. */
const ENVIRONMENT_PREFIX = "ETCDCTL";

/** The logger name that `client` and `clientFor` use. */
const CLIENT_NAME = "etcd-client";
/**
 * A long-running call fails if the member sends nothing for this long. Keepalive pings detect only
 * a dead connection. It leaves time to defragment or hash a large database on a slow disk.
 */
const MAX_SILENCE_MS = 3_600_000;

export interface CtlDeps {
  readonly console: Console;
  readonly environment: Readonly<Record<string, string | undefined>>;
  /** Opens the client. Tests pass a fake. */
  readonly open: (options: ClientOptions) => Promise<CallEngine>;
  /** Replaces the HTTP client that reads a member's metrics. */
  readonly fetchText?: ((endpoint: string) => Promise<string | undefined>) | undefined;
  readonly sleep: (ms: number) => Promise<void>;
  /**
   * Resolves on SIGINT or SIGTERM. A command that wants to clean up must call this before its first
   * `await`. If it calls later, an early signal kills the process.
   */
  readonly interrupted: () => Promise<void>;
  /** Called once the command has reached its first `await`. */
  readonly onStarted: () => void;
  readonly nowMs: () => number;
}

/** The user asked for TLS, but a member advertises a URL without it. */
export class PlaintextRefusal extends Exit {
  constructor(url: string) {
    super(
      ExitCode.BadConnection,
      `refusing to send credentials to ${url} without TLS, because all --endpoints use TLS; ` +
        "to allow it, add that URL to --endpoints",
    );
  }
}

interface RunningCommand extends Pick<CtlSession, "flags" | "extraVariables"> {
  /** True if etcd lacks the command, so that its output need not match etcd's. */
  readonly isQuorateOnly: boolean;
}

export class CtlSession {
  readonly deps: CtlDeps;
  readonly globals: CtlGlobals;
  /** All flags of the command, including inherited flags such as `--cluster`. */
  readonly flags: FlagSet;
  /** Environment variables that have no flag but are used by the command. */
  readonly extraVariables: readonly string[];
  /** Whether JSON log lines, such as those about failed attempts, go to standard error. */
  isLogEnabled = true;
  readonly #isQuorateOnly: boolean;
  #style: Style | undefined;
  #config: Promise<ClientOptions> | undefined;
  readonly #clients: CallEngine[] = [];

  constructor(
    deps: CtlDeps,
    globals: CtlGlobals,
    { flags, extraVariables, isQuorateOnly }: RunningCommand,
  ) {
    this.#isQuorateOnly = isQuorateOnly;
    this.deps = deps;
    this.globals = globals;
    this.flags = flags;
    this.extraVariables = extraVariables;
  }

  get console(): Console {
    return this.deps.console;
  }

  /** Call options that apply --command-timeout to the whole call. */
  get callOptions(): CallOptions {
    return { timeoutMs: this.globals.commandTimeoutNs.value / 1e6 };
  }

  /** Call options for long-running calls, where --command-timeout applies only to connecting. */
  get longRunningOptions(): CallOptions {
    return { connectTimeoutMs: this.callOptions.timeoutMs, idleTimeoutMs: MAX_SILENCE_MS };
  }

  /** Reports whether a boolean flag of the command or its parent command is true. */
  isFlagTrue(name: string): boolean {
    return this.flags.lookup(name)?.value === true;
  }

  /** Opens a client for all endpoints. @throws Exit */
  async client(): Promise<CallEngine> {
    const config = await this.config();
    return this.openClient(config, CLIENT_NAME);
  }

  /** Opens a client for one endpoint. `overrides` take precedence over the flags. @throws Exit */
  async clientFor(endpoint: string, overrides: Partial<ClientOptions> = {}): Promise<CallEngine> {
    const config = await this.config();
    return this.openClient({ ...config, ...overrides, endpoints: [endpoint] }, CLIENT_NAME);
  }

  /** Returns the client options from flags and environment. @throws Exit */
  config(): Promise<ClientOptions> {
    this.#config ??= this.#configure();
    return this.#config;
  }

  /** Makes the clients that are opened from now on use only these of --endpoints. */
  restrictEndpoints(endpoints: readonly string[]): void {
    this.#config = this.config().then((config) => ({ ...config, endpoints }));
  }

  /**
   * Opens a client for the cluster at --endpoints. `config` may name other URLs, such as those that
   * the members advertise. @throws Exit, PlaintextRefusal
   */
  async openClient(config: ClientOptions, loggerName: string): Promise<CallEngine> {
    if (hasCredentials(config)) {
      const { endpoints, tls } = await this.config();
      const unsafe = config.endpoints.find((url) => !mayCarryCredentials(url, endpoints, tls));
      if (unsafe !== undefined) throw new PlaintextRefusal(unsafe);
    }
    return this.openOtherCluster(config, loggerName);
  }

  /** Opens a client whose endpoints and credentials both come from the user. @throws Exit */
  async openOtherCluster(config: ClientOptions, loggerName: string): Promise<CallEngine> {
    const caller = "client/rpc/call-engine.ts";
    const log = lineLogger((level, logger, message, fields) => {
      if (level !== "info" && this.isLogEnabled)
        this.console.err(logLine(level, logger, caller, message, fields));
    }, loggerName);
    try {
      const logFailure = failureLogger(log, config.endpoints);
      const onFailure = (failure: FailedAttempt): void => {
        // Do not log Unimplemented errors from Quorate's admin API. They are expected from etcd
        // servers, and the commands report them themselves.
        const isAdminCall = failure.method.startsWith("/quoratepb.");
        if (!isAdminCall || failure.error.code !== Code.Unimplemented) logFailure(failure);
      };
      const client = await this.deps.open({
        onFailure,
        checkResponse: rejectEmptyResponse,
        ...config,
      });
      this.#clients.push(client);
      await client.authenticate();
      return client;
    } catch (error) {
      const { errorText } = await import("../../../client/rpc/error-text.ts");
      throw new Exit(ExitCode.BadConnection, errorText(error), { cause: error });
    }
  }

  /**
   * Called before the process exits. Closes the connections only with `--debug`, so that the log
   * shows the shutdown. Without `--debug`, it saves time by leaving them to the operating system.
   */
  end(): void {
    if (!this.globals.debug.value) return;
    for (const client of this.#clients) client.close();
  }

  /** Returns how to format results. @throws Exit */
  style(): Style {
    if (this.#style === undefined) {
      this.#readEnvironment();
      const format = parseFormat(this.globals.writeOut.value);
      const hex = this.globals.hex.value;
      this.#style = { format, hex, hasHexJsonIds: hex && this.#isQuorateOnly };
    }
    return this.#style;
  }

  /** Prints a result. @throws Exit when it does not support the requested format */
  show(view: View): void {
    this.print(render(view, this.style()));
  }

  print(output: OutputChunk): void {
    this.console.out(output);
  }

  async #configure(): Promise<ClientOptions> {
    // Called for its side effect: it applies the environment variables to the flags.
    this.style();
    return clientOptions(this.console, this.globals);
  }

  #readEnvironment(): void {
    const { flags } = this.globals;
    const report = applyEnvironment(
      ENVIRONMENT_PREFIX,
      flags,
      this.deps.environment,
      this.extraVariables,
    );
    const caller = "cli/environment.ts";
    for (const name of report.conflicts) {
      const message =
        "conflicting environment variable is shadowed by corresponding command-line flag " +
        "(either unset environment variable or disable flag))";
      const fields = { "environment-variable": name };
      this.console.err(logLine("fatal", "", caller, message, fields));
      throw new Exit(ExitCode.Error);
    }
    for (const variable of report.unknown) {
      const message = "unrecognized environment variable";
      const fields = { "environment-variable": variable };
      this.console.err(logLine("warn", "", caller, message, fields));
    }
    if (!this.globals.debug.value) return;
    for (const flag of flags.sorted()) {
      const variable = envNameOf(ENVIRONMENT_PREFIX, flag.name);
      this.console.err(`${variable}=${redactFlagValue(flag.name, flag.text())}\n`);
    }
  }
}

// Client options, derived from the global flags.

export function hasCredentials({ token, username, password }: ClientOptions): boolean {
  return token !== undefined || Boolean(username && password);
}

const NS_PER_MS = 1e6;

/** @throws Exit */
async function clientOptions(console: Console, globals: CtlGlobals): Promise<ClientOptions> {
  const endpoints =
    globals.discoverySrv.value === "" ? globals.endpoints.value : await discover(console, globals);
  const tls = await tlsOptions({
    ...globals,
    skipVerify: globals.insecureSkipTlsVerify.value,
    serverName: serverNameOf(globals),
  });
  const credentials = await userAndPassword(console, globals, "Password: ");
  const { maxRequestBytes, maxReceiveBytes } = globals;
  return {
    endpoints,
    tls,
    ...credentials,
    token: globals.jwtToken.value === "" ? undefined : globals.jwtToken.value,
    dialTimeoutMs: globals.dialTimeoutNs.value / NS_PER_MS,
    keepaliveTimeMs: globals.keepaliveTimeNs.value / NS_PER_MS,
    keepaliveTimeoutMs: globals.keepaliveTimeoutNs.value / NS_PER_MS,
    maxSendBytes: maxRequestBytes.value > 0n ? Number(maxRequestBytes.value) : undefined,
    maxReceiveBytes: maxReceiveBytes.value > 0n ? Number(maxReceiveBytes.value) : undefined,
    trace: globals.debug.value ? traceTo(console) : undefined,
  };
}

/**
 * Returns the name to verify in server certificates, or undefined to verify the endpoint's host.
 * With --discovery-srv and --insecure-discovery=false, the name is the discovery domain, as in
 * etcd, because an attacker who can forge SRV records controls the host names.
 */
export function serverNameOf({ discoverySrv, insecureDiscovery }: CtlGlobals): string | undefined {
  return discoverySrv.value === "" || insecureDiscovery.value ? undefined : discoverySrv.value;
}

async function discover(console: Console, globals: CtlGlobals): Promise<readonly string[]> {
  const found = await discoverEndpoints(
    globals.discoverySrv.value,
    globals.discoverySrvName.value,
  ).catch((error: Error) => {
    throw new Exit(ExitCode.Error, error.message);
  });
  const urls = found.map(({ url }) => url);
  if (globals.insecureDiscovery.value) return urls;
  return urls.filter((endpoint) => {
    const isSecure = endpoint.startsWith("https:");
    if (!isSecure) console.err(`ignoring discovered insecure endpoint "${endpoint}"\n`);
    return isSecure;
  });
}

/** Returns a function that prints events like Go's logger: `2026/01/31 13:01:02 INFO: …`. */
function traceTo(console: Console): (event: string) => void {
  return (event) => {
    const time = new Date().toISOString().slice(0, 19).replaceAll("-", "/").replace("T", " ");
    console.err(`${time} INFO: [channel] ${event}\n`);
  };
}

function fileFlag(flag: Flag<string>): string {
  if (flag.changed && flag.value === "") {
    throw badArguments(`empty string is passed to --${flag.name} option`);
  }
  return flag.value;
}

interface TlsFlags {
  readonly cert: Flag<string>;
  readonly key: Flag<string>;
  readonly cacert: Flag<string>;
  readonly insecureTransport: Flag<boolean>;
  readonly skipVerify: boolean;
  readonly serverName: string | undefined;
}

/**
 * Returns the TLS options, or undefined if no flag enables TLS. An https:// endpoint uses TLS even
 * without options.
 * @throws Exit
 */
export async function tlsOptions(flags: TlsFlags): Promise<ClientTls | undefined> {
  const cert = fileFlag(flags.cert);
  const key = fileFlag(flags.key);
  const cacert = fileFlag(flags.cacert);
  const { skipVerify, serverName } = flags;
  if ((cert === "") !== (key === "")) {
    throw badArguments(`KeyFile and CertFile must both be present[key: ${key}, cert: ${cert}]`);
  }
  const usesTls = cert !== "" || cacert !== "" || skipVerify || !flags.insecureTransport.value;
  if (!usesTls && serverName === undefined) return undefined;
  // Reread the files for every connection, because `etcdctl watch` can run for longer than its
  // certificates are valid.
  const pemReader = (path: string) => (path === "" ? undefined : () => readPem(path));
  const tls: ClientTls = {
    cert: pemReader(cert),
    key: pemReader(key),
    ca: pemReader(cacert) ?? (skipVerify ? undefined : systemCas),
    servername: serverName,
    rejectUnauthorized: !skipVerify,
  };
  const { cachedSecureContext } = await import("../../../net/grpc/client-tls.ts");
  try {
    // Validate the files now, to fail with a clear message instead of at the first connection. Only
    // the files from the flags are checked, not the system's CA bundle.
    cachedSecureContext({ ...tls, ca: pemReader(cacert) });
  } catch (error) {
    throw badArguments((error as Error).message);
  }
  return tls;
}

/** @throws FileError */
function readPem(path: string): Uint8Array {
  try {
    return readTlsFile(path);
  } catch (error) {
    throw new FileError("open", path, error);
  }
}

/** Returns the credentials. Prompts for the password if only a name was given. @throws Exit */
export async function userAndPassword(
  console: Console,
  flags: { readonly user: Flag<string>; readonly password: Flag<string> },
  prompt: string,
): Promise<Pick<ClientOptions, "username" | "password">> {
  const user = flags.user.value;
  const password = flags.password.value;
  if (user === "") return {};
  if (password !== "") return { username: user, password };
  const colon = user.indexOf(":");
  if (colon >= 0) return { username: user.slice(0, colon), password: user.slice(colon + 1) };
  const { promptPassword } = await import("./passwords.ts");
  return { username: user, password: await promptPassword(console, prompt) };
}

// Logging to standard error in the format of zap's production encoder, as etcd's client does.

/** Formats a JSON log line. `caller` identifies the source module. */
export function logLine(
  level: Level,
  name: string,
  caller: string,
  message: string,
  fields: Fields | undefined,
): string {
  const wallMs = Date.now();
  const time = new Date(wallMs).toISOString().replace("Z", "000Z");
  return encodeJson({ level, wallMs, logger: name, caller, message, fields }, time);
}
