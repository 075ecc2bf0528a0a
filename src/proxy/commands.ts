// The commands `etcd gateway start` and `etcd grpc-proxy start`, with etcd's flags.

import { join } from "node:path";
import { CONTROL_PREFIX, overlapsControlKeys } from "../base/control-prefix.ts";
import { terminalText } from "../base/printable.ts";
import type { Command, CommandBody } from "../cli/command.ts";
import { execute } from "../cli/execute.ts";
import type { FlagSet } from "../cli/flag-set.ts";
import { invalidArgumentProblem } from "../cli/raw-arguments.ts";
import { checkTls } from "../daemon/config/check-config.ts";
import type { ProcessLogger } from "../daemon/telemetry/logger.ts";
import { processInfo } from "../daemon/telemetry/process-info.ts";
import { SystemClock } from "../io/system-clock.ts";
import { type ClientTls, cachedSecureContext } from "../net/grpc/client-tls.ts";
import { selfCertFiles } from "../net/tls/auto-tls.ts";
import { commonNameOf } from "../net/tls/certificate-checks.ts";
import type { TlsOptions } from "../net/tls/options.ts";
import { readCertificates } from "../net/tls/pem-files.ts";
import { readTlsFile } from "../net/tls/read-tls-file.ts";
import type { GatewayEndpoint } from "./gateway.ts";

const DEFAULT_LISTEN_ADDRESS = "127.0.0.1:23790";
const DEFAULT_ENDPOINT = "127.0.0.1:2379";
const SECOND_NS = 1e9;
/** The wording matches etcd's warning. */
const SKIP_VERIFY_WARNING =
  "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd " +
  "server TLS certificates. This option should be enabled only for testing purposes.";

/** What a proxy needs from its process. */
interface ProxyDeps {
  /** Creates a logger with the given log level. */
  readonly log: (level: string) => ProcessLogger;
  /**
   * The proxy calls this once it is serving clients. The process calls `stop` when it receives a
   * termination signal.
   */
  readonly ready: (log: ProcessLogger, stop: () => Promise<void>) => void;
}

/** Defines the endpoint and discovery flags. Returns a function that resolves the endpoints. */
function endpointFlags(flags: FlagSet) {
  const endpoints = flags.strings(
    "endpoints",
    [DEFAULT_ENDPOINT],
    "comma-separated cluster endpoints",
  );
  const domain = flags.string("discovery-srv", "", "DNS domain whose SRV records list the members");
  const service = flags.string("discovery-srv-name", "", "suffix of the SRV service name");
  const insecure = flags.boolean(
    "insecure-discovery",
    false,
    "accept discovered endpoints without TLS or verification",
  );
  return async (log: ProcessLogger, trustedCaFile = ""): Promise<readonly GatewayEndpoint[]> => {
    if (trustedCaFile !== "" && (domain.value === "" || insecure.value)) {
      log.warn(
        "--trusted-ca-file has no effect without --discovery-srv, or with --insecure-discovery",
      );
    }
    const configured = endpoints.value.map((url) => ({ url }));
    if (domain.value === "") return configured;
    const { discoverTrustedEndpoints } = await import("./discovery.ts");
    const options = {
      domain: domain.value,
      serviceName: service.value,
      isInsecure: insecure.value,
    };
    const discovered = await discoverTrustedEndpoints({ ...options, trustedCaFile }, log);
    if (discovered.length > 0) return discovered;
    log.warn("no discovered endpoint is usable; using --endpoints", { endpoints: endpoints.value });
    return configured;
  };
}

const gatewayStart: CommandBody<ProxyDeps> = {
  long: "Forwards TCP connections to the members of a cluster without inspecting the traffic.",
  prepare(flags) {
    const findMembers = endpointFlags(flags);
    const address = flags.string(
      "listen-addr",
      DEFAULT_LISTEN_ADDRESS,
      "address to listen on for clients",
    );
    const delay = flags.durationNs(
      "retry-delay",
      60 * SECOND_NS,
      "delay before a failed endpoint is retried",
    );
    const caFile = flags.string(
      "trusted-ca-file",
      "",
      "CA bundle for verifying the endpoints that --discovery-srv finds",
    );
    return async ({ log, ready }) => {
      const { Gateway } = await import("./gateway.ts");
      const logger = log("info");
      const endpoints = await findMembers(logger, caFile.value);
      const gateway = new Gateway({ endpoints, retryDelayMs: delay.value / 1e6, log: logger });
      await gateway.listen(address.value);
      logger.info("ready to proxy client requests", {
        endpoints: endpoints.map(({ url }) => url),
        address: address.value,
      });
      ready(logger, async () => gateway.close());
    };
  },
};

/** Defines the TLS flags for the proxy's connections to the members. */
function clientTlsFlags(
  flags: FlagSet,
): (log: ProcessLogger, endpoints: readonly string[]) => ClientTls | undefined {
  const cert = flags.string("cert", "", "client certificate file for connections to the members");
  const key = flags.string("key", "", "private key file for --cert");
  const ca = flags.string("cacert", "", "CA bundle for verifying the members' certificates");
  const skipVerify = flags.boolean(
    "insecure-skip-tls-verify",
    false,
    "skip verification of the members' certificates (for testing only)",
  );
  return (log, endpoints) => {
    if ((cert.value === "") !== (key.value === "")) {
      const files = `[key: ${key.value}, cert: ${cert.value}]`;
      throw new Error(`KeyFile and CertFile must both be present${files}`);
    }
    if (cert.value === "" && ca.value === "" && !skipVerify.value) return undefined;
    const file = (path: string) => (path === "" ? undefined : () => readTlsFile(path));
    const files = { cert: file(cert.value), key: file(key.value), ca: file(ca.value) };
    const tls = { ...files, rejectUnauthorized: !skipVerify.value };
    // Fail at startup on unusable files, rather than on every later connection.
    cachedSecureContext(tls);
    if (cert.value !== "") rejectCommonName(cert.value);
    if (skipVerify.value) log.warn(SKIP_VERIFY_WARNING);
    const plaintext = endpoints.filter((endpoint) => endpoint.startsWith("http://"));
    if (plaintext.length > 0) {
      log.warn("TLS flags have no effect on http:// endpoints", { endpoints: plaintext });
    }
    return tls;
  };
}

/**
 * Rejects a certificate that has a common name, because members would authenticate all of the
 * proxy's clients as that user.
 */
function rejectCommonName(certFile: string): void {
  const name = commonNameOf(readCertificates(certFile)[0]!);
  if (name !== "") throw new Error(`cert has non empty Common Name (${name}): ${certFile}`);
}

/** Defines the listener's TLS flags. The returned function yields undefined if TLS is off. */
function listenerTlsFlags(
  flags: FlagSet,
): (log: ProcessLogger, address: string) => Promise<TlsOptions | undefined> {
  const certFile = flags.string("cert-file", "", "server certificate file");
  const keyFile = flags.string("key-file", "", "private key file for --cert-file");
  const trustedCaFile = flags.string("trusted-ca-file", "", "CA bundle for verifying clients");
  const crlFile = flags.string("client-crl-file", "", "revocation list for client certificates");
  const isAutomatic = flags.boolean("auto-tls", false, "generate a self-signed certificate");
  const validity = flags.unsigned(
    "self-signed-cert-validity",
    1n,
    "validity of the generated certificate in years",
  );
  const directory = flags.string(
    "data-dir",
    "default.proxy",
    "directory for the generated certificate",
  );
  const minVersion = flags.string("tls-min-version", "TLS1.2", "minimum TLS version");
  const maxVersion = flags.string("tls-max-version", "", "maximum TLS version");
  const cipherSuites = flags.strings(
    "listen-cipher-suites",
    [],
    "allowed cipher suites, named as in Go's crypto/tls",
  );
  return async (log, address) => {
    const tlsSettings = {
      trustedCaFile: trustedCaFile.value,
      crlFile: crlFile.value,
      minVersion: minVersion.value,
      maxVersion: maxVersion.value,
      cipherSuites: cipherSuites.value,
    };
    const problem = checkTls(tlsSettings);
    if (problem !== undefined) throw new Error(problem);
    if (isAutomatic.value && validity.value === 0n) {
      throw new Error("selfSignedCertValidity is invalid,it should be greater than 0");
    }
    if (crlFile.value !== "" && trustedCaFile.value === "") {
      log.warn("--client-crl-file has no effect, because --trusted-ca-file is not set");
    }
    if (certFile.value !== "" || keyFile.value !== "") {
      return { certFile: certFile.value, keyFile: keyFile.value, ...tlsSettings };
    }
    if (!isAutomatic.value) {
      if (trustedCaFile.value !== "") {
        throw new Error(
          `cannot listen on TLS for ${address}: KeyFile and CertFile are not presented`,
        );
      }
      if (
        cipherSuites.value.length > 0 ||
        maxVersion.value !== "" ||
        minVersion.value === "TLS1.3"
      ) {
        log.warn("TLS versions and cipher suites have no effect without --cert-file or --auto-tls");
      }
      return undefined;
    }
    const files = await selfCertFiles({
      directory: join(directory.value, "fixtures", "proxy"),
      hosts: [address],
      validityYears: Number(validity.value),
      clock: new SystemClock(),
      log,
    });
    return { ...files, ...tlsSettings };
  };
}

/** Defines the flags that make the proxy register its own address under a key prefix in etcd. */
function resolverFlags(flags: FlagSet) {
  const prefix = flags.string("resolver-prefix", "", "key prefix for registering proxy addresses");
  const ttl = flags.integer("resolver-ttl", 0n, "TTL of the proxy's registration in seconds");
  return (address: string) => {
    if (prefix.value !== "" && ttl.value < 1) throw new Error(`invalid resolver-ttl ${ttl.value}`);
    if (prefix.value === "" && ttl.value > 0) throw new Error('invalid resolver-prefix ""');
    if (prefix.value !== "" && address === "") throw new Error('invalid advertise-client-url ""');
    return { resolverPrefix: prefix.value, resolverTtlSeconds: Number(ttl.value) };
  };
}

/** Defines the flags that affect request handling. */
function serviceFlags(flags: FlagSet) {
  const namespace = flags.string("namespace", "", "prefix to add to all client keys");
  const hasNamespaceLocks = flags.boolean(
    "namespace-locks",
    false,
    "with --namespace, serve the Lock and Election services under the prefix instead of rejecting " +
      "them; set this only if no etcd proxy serves the namespace",
  );
  const leasingPrefix = flags.string(
    "experimental-leasing-prefix",
    "",
    "key prefix for the leasing protocol, which serves linearizable reads from a local cache",
  );
  const isOrdered = flags.boolean(
    "experimental-serializable-ordering",
    false,
    "guarantee that serializable reads never go back to an older revision",
  );
  const logsMessages = flags.boolean(
    "experimental-enable-grpc-logging",
    false,
    "log all requests and responses",
  );
  const hasPprof = flags.boolean("enable-pprof", false, "serve profiles at /debug/pprof/");
  const syncInterval = flags.durationNs(
    "endpoints-auto-sync-interval",
    0,
    "interval for refreshing the endpoints from the member list (0 disables it)",
  );
  return async () => ({
    namespace: namespace.value,
    hasNamespaceLocks: hasNamespaceLocks.value,
    syncIntervalMs: milliseconds(syncInterval),
    leasingPrefix: checkedLeasingPrefix(leasingPrefix.value, namespace.value),
    isOrdered: isOrdered.value,
    logsMessages: logsMessages.value,
    pprof: hasPprof.value
      ? (await import("../daemon/telemetry/pprof.ts")).pprofHandler(processInfo().commandLine)
      : undefined,
  });
}

/** A leasing key is a client's key under both prefixes, so it must not be a control key. */
function checkedLeasingPrefix(prefix: string, namespace: string): string {
  if (prefix === "" || !overlapsControlKeys(Buffer.from(namespace + prefix))) return prefix;
  throw new Error(
    `invalid experimental-leasing-prefix "${prefix}": the keys under "${namespace}${prefix}" ` +
      `include the cluster's settings under "${CONTROL_PREFIX}"; choose another prefix`,
  );
}

/** Defines the flags for message size limits and keepalives. */
function connectionFlags(flags: FlagSet) {
  const maxSend = flags.integer("max-send-bytes", 1572864n, "maximum request size in bytes");
  const maxReceive = flags.integer("max-recv-bytes", 2147483647n, "maximum response size in bytes");
  const maxStreams = flags.unsigned(
    "max-concurrent-streams",
    4294967295n,
    "maximum concurrent streams per client connection",
  );
  const keepalive = {
    minInterval: flags.durationNs(
      "grpc-keepalive-min-time",
      5 * SECOND_NS,
      "minimum interval between client pings",
    ),
    interval: flags.durationNs(
      "grpc-keepalive-interval",
      7200 * SECOND_NS,
      "interval between pings to clients",
    ),
    timeout: flags.durationNs(
      "grpc-keepalive-timeout",
      20 * SECOND_NS,
      "timeout for pings to clients",
    ),
    dial: flags.durationNs("dial-keepalive-time", 0, "interval between pings to members"),
    dialTimeout: flags.durationNs(
      "dial-keepalive-timeout",
      20 * SECOND_NS,
      "timeout for pings to members",
    ),
  };
  // This flag is accepted only for compatibility, because our connections always allow pings
  // without an active call.
  flags.boolean(
    "permit-without-stream",
    false,
    "ignored; the proxy always pings members, even when no call is active",
  );
  return () => ({
    maxRequestBytes: Number(maxSend.value),
    maxResponseBytes: Number(maxReceive.value),
    keepaliveTimeMs: milliseconds(keepalive.dial),
    keepaliveTimeoutMs: milliseconds(keepalive.dialTimeout),
    limits: {
      maxConcurrentStreams: Number(maxStreams.value),
      keepaliveMinTimeMs: milliseconds(keepalive.minInterval),
      keepaliveIntervalMs: milliseconds(keepalive.interval),
      keepaliveTimeoutMs: milliseconds(keepalive.timeout),
    },
  });
}

function milliseconds(flag: { readonly value: number }): number {
  return flag.value / 1e6;
}

const grpcProxyStart: CommandBody<ProxyDeps> = {
  long: `Serves etcd's gRPC API and multiplexes all clients onto shared connections to the cluster.
With --namespace, clients are transparently confined to the keys under a prefix.`,
  prepare(flags) {
    const findMembers = endpointFlags(flags);
    const membersTls = clientTlsFlags(flags);
    const serverTls = listenerTlsFlags(flags);
    const resolverOptions = resolverFlags(flags);
    const serviceOptions = serviceFlags(flags);
    const connectionOptions = connectionFlags(flags);
    const address = flags.string(
      "listen-addr",
      DEFAULT_LISTEN_ADDRESS,
      "address to listen on for clients",
    );
    const metrics = flags.string("metrics-addr", "", "additional URL for /metrics and /health");
    const advertised = flags.string(
      "advertise-client-url",
      DEFAULT_LISTEN_ADDRESS,
      "address to report to clients in the member list",
    );
    const isDebug = flags.boolean("debug", false, "enable debug logging");
    return async ({ log, ready }) => {
      const registration = resolverOptions(advertised.value);
      const logger = log(isDebug.value ? "debug" : "info");
      const { GrpcProxy } = await import("./grpc-proxy.ts");
      const endpoints = (await findMembers(logger)).map(({ url }) => url);
      const proxy = new GrpcProxy({
        log: logger,
        endpoints,
        upstreamTls: membersTls(logger, endpoints),
        tls: await serverTls(logger, address.value),
        advertisedUrl: advertised.value,
        ...registration,
        ...(await serviceOptions()),
        ...connectionOptions(),
      });
      await proxy.serve(address.value, metrics.value);
      logger.info("started gRPC proxy", { address: address.value });
      ready(logger, () => proxy.close());
    };
  },
};

function commandGroup(
  name: string,
  short: string,
  start: CommandBody<ProxyDeps>,
): Command<ProxyDeps> {
  const load = (): Promise<CommandBody<ProxyDeps>> => Promise.resolve(start);
  return { name, short, commands: [{ name: "start", short: `Starts the ${name}`, load }] };
}

export const proxyCommands: Command<ProxyDeps> = {
  name: "etcd",
  short: "Runs a proxy in front of a cluster.",
  commands: [
    commandGroup("gateway", "Forwards TCP connections to a cluster", gatewayStart),
    commandGroup("grpc-proxy", "Serves etcd's gRPC API for a cluster", grpcProxyStart),
  ],
};

/** Starts a proxy. The returned exit code matters only if the proxy did not start. */
export async function runProxy(args: readonly string[], deps: ProxyDeps): Promise<number> {
  const streams = {
    out: (text: string) => void process.stdout.write(terminalText(text)),
    err: (text: string) => void process.stderr.write(terminalText(text)),
  };
  try {
    const problem = invalidArgumentProblem(args);
    if (problem !== undefined) throw new Error(problem);
    return await execute(proxyCommands, args, streams, () => deps);
  } catch (error) {
    streams.err(`${(error as Error).message}\n`);
    return 1;
  }
}
