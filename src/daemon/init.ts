// `etcd init`: asks the empty founders of an --auto-join cluster to create it. The command reads a
// member's configuration, but uses only --initial-cluster and the peer credentials. It opens no
// port and no data directory, so it runs beside a member or on another host.

import { ClusterInit, type InitOutcome } from "../additions/auto-join/init.ts";
import { silentLogger } from "../base/log.ts";
import { ParseError, parseDuration } from "../cli/go-text.ts";
import { environmentName } from "../config/flag.ts";
import { buildConfig, type EtcdConfig, FlagValues } from "../config/flags.ts";
import { isSecure, parseClusterUrls, urlTexts } from "../config/urls.ts";
import { NodeRandom } from "../io/node-random.ts";
import { SystemClock } from "../io/system-clock.ts";
import { isProgrammingError, race, toPromise, waitFor } from "../io/task.ts";
import { PeerTls } from "../net/peer/peer-tls.ts";
import { PeerTransport } from "../net/peer/transport.ts";
import { idText } from "../state/members.ts";
import { takeFlag } from "./config/command-line.ts";
import { localAddress } from "./config/port-tls.ts";
import { readJoinSecret } from "./config/secrets.ts";
import {
  applyFileOrEnvironment,
  type ConfigDeps,
  readCommandLine,
  StartupAborted,
} from "./load-config.ts";

const ExitCode = { Created: 0, Failed: 1, Usage: 2, Exists: 3 } as const;
const DEFAULT_TIMEOUT = "1m";
/** How often a reason for waiting is printed again. */
const PROGRESS_INTERVAL_MS = 10_000;

/** `deps.args` are the words after "init". Returns the exit code. */
export async function runInit(deps: ConfigDeps, signal?: AbortSignal): Promise<number> {
  const args = deps.args.filter((word) => word !== "--allow-existing");
  const existsCode = args.length < deps.args.length ? ExitCode.Created : ExitCode.Exists;
  const fail = (reason: string, code: number): number => {
    deps.stderr(`error: ${reason}\n`);
    return code;
  };
  const timeoutMs = parseTimeout(takeFlag(args, "timeout") ?? DEFAULT_TIMEOUT);
  if (timeoutMs === undefined)
    return fail("--timeout must be a positive duration, such as 5m", ExitCode.Usage);
  let outcome: InitOutcome;
  try {
    outcome = await request(await readConfig({ ...deps, args }), { ...deps, timeoutMs, signal });
  } catch (error) {
    if (error instanceof StartupAborted) return error.code;
    if (isProgrammingError(error)) throw error;
    return fail((error as Error).message, ExitCode.Failed);
  }
  if (outcome.kind === "failed") return fail(outcome.reason, ExitCode.Failed);
  const id = idText(outcome.clusterId);
  const isNew = outcome.kind === "created";
  deps.stdout(isNew ? `Created cluster ${id}.\n` : `Cluster ${id} exists. Nothing was changed.\n`);
  return isNew ? ExitCode.Created : existsCode;
}

function parseTimeout(text: string): number | undefined {
  try {
    const timeoutMs = parseDuration(text) / 1e6;
    return timeoutMs > 0 ? timeoutMs : undefined;
  } catch (error) {
    if (error instanceof ParseError) return undefined;
    throw error;
  }
}

/** @throws StartupAborted, or an Error if the configuration is invalid */
async function readConfig(deps: ConfigDeps): Promise<EtcdConfig> {
  const values = new FlagValues();
  const positional = readCommandLine(deps, values);
  if (positional !== undefined) {
    deps.stderr(`error: "${positional}" is not a valid flag\n`);
    throw new StartupAborted(ExitCode.Usage);
  }
  // Unlike for a member, a flag overrides its variable, so that the command that a member logs also
  // works in that member's environment.
  const environment = { ...deps.environment };
  for (const name of values.names()) delete environment[environmentName(name)];
  const source = await applyFileOrEnvironment(environment, values, silentLogger);
  const config = buildConfig(values, source);
  if (values.isSet("initial-cluster") && config.initialCluster !== "") return config;
  throw new Error("--initial-cluster is not set; pass the flags or the environment of a member");
}

interface RequestOptions extends Pick<ConfigDeps, "stderr"> {
  readonly timeoutMs: number;
  readonly signal: AbortSignal | undefined;
}

/** @throws Error if the founders or the credentials are invalid */
async function request(config: EtcdConfig, options: RequestOptions): Promise<InitOutcome> {
  const { stderr, timeoutMs, signal } = options;
  const cluster = parseClusterUrls(config.initialCluster);
  const urls = [...cluster.values()].flat();
  const secret = readJoinSecret(config);
  const { peerTls } = config;
  if (secret === undefined && (peerTls.certFile === "" || !urls.every(isSecure))) {
    throw new Error(
      "the peers' credentials are missing; set --auto-join-secret-file, or --peer-cert-file for " +
        "https peer URLs",
    );
  }
  const clock = new SystemClock();
  const log = silentLogger;
  const isSelfSigned = peerTls.autoTls && peerTls.certFile === "";
  const network = new PeerTransport({
    clock,
    log,
    listeners: [],
    tls: urls.some(isSecure)
      ? new PeerTls({ ...peerTls, isSelfSigned }, { clock, log })
      : undefined,
    localAddress: localAddress(config, log),
  });
  let shown = { reason: "", atMs: 0 };
  const onWaiting = (reason: string): void => {
    const atMs = clock.monotonicMs();
    if (reason === shown.reason && atMs - shown.atMs < PROGRESS_INTERVAL_MS) return;
    shown = { reason, atMs };
    stderr(`Waiting: ${reason}\n`);
  };
  const initialCluster = new Map([...cluster].map(([name, list]) => [name, urlTexts(list)]));
  const io = { clock, network, random: new NodeRandom() };
  const init = new ClusterInit(io, { initialCluster, secret, timeoutMs, onWaiting });
  const aborted = waitFor<InitOutcome>((resume) => {
    if (signal?.aborted) resume(signal.reason);
    signal?.addEventListener("abort", () => resume(signal.reason));
  });
  try {
    return await toPromise(race([init.run(), aborted]));
  } finally {
    network.close();
  }
}
