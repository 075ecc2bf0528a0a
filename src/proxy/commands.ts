// The commands `etcd gateway start` and `etcd grpc-proxy start`, with etcd's flags.

import { join } from "node:path";
import type { Command, CommandBody } from "../cli/command.ts";
import { execute } from "../cli/execute.ts";
import type { FlagSet } from "../cli/flag-set.ts";
import { checkTls } from "../daemon/config/check-config.ts";
import type { ProcessLogger } from "../daemon/telemetry/logger.ts";
import { processFacts } from "../daemon/telemetry/process-facts.ts";
import { SystemClock } from "../io/system-clock.ts";
import { type ClientTls, contextOf } from "../net/grpc/client-tls.ts";
import { nodeCrypto } from "../net/lazy-node.ts";
import { discoverEndpoints } from "../net/srv-endpoints.ts";
import { selfCertFiles } from "../net/tls/auto-tls.ts";
import { commonNameOf } from "../net/tls/certificate-checks.ts";
import type { TlsOptions } from "../net/tls/options.ts";
import { readCredentials } from "../net/tls/read-credentials.ts";
import type { GrpcProxyOptions } from "./grpc-proxy.ts";

const LISTEN = "127.0.0.1:23790";
const MEMBER = "127.0.0.1:2379";
const SECOND_NS = 1e9;
/** etcd's text. */
const SKIP_VERIFY_WARNING =
  "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd " +
  "server TLS certificates. This option should be enabled only for testing purposes.";

/** What a proxy needs from its process. */
interface ProxyWorld {
  readonly log: (level: string) => ProcessLogger;
  /** Reports that the proxy is serving clients. A termination signal calls `stop`. */
  readonly ready: (log: ProcessLogger, stop: () => Promise<void>) => void;
}

/** Defines the endpoint and discovery flags. Returns a function that resolves the endpoints. */
function memberFlags(flags: FlagSet): () => Promise<readonly string[]> {
  const endpoints = flags.strings("endpoints", [MEMBER], "comma separated members of the cluster");
  const domain = flags.string("discovery-srv", "", "DNS domain whose SRV records list the members");
  const service = flags.string("discovery-srv-name", "", "suffix of the service in these records");
  const insecure = flags.boolean("insecure-discovery", false, "accept members without TLS");
  return async () => {
    if (domain.value === "") return endpoints.value;
    const found = await discoverEndpoints(domain.value, service.value);
    return found.filter((endpoint) => insecure.value || endpoint.startsWith("https:"));
  };
}

const gatewayStart: CommandBody<ProxyWorld> = {
  long: "Forwards TCP connections to the members of a cluster, without looking into them.",
  prepare(flags) {
    const findMembers = memberFlags(flags);
    const address = flags.string("listen-addr", LISTEN, "address for clients");
    const delay = flags.durationNs(
      "retry-delay",
      60 * SECOND_NS,
      "pause before a member is retried",
    );
    const caFile = flags.string("trusted-ca-file", "", "no effect; clients verify the members");
    return async ({ log, ready }) => {
      const { Gateway } = await import("./gateway.ts");
      const logger = log("info");
      // etcd's gateway does not verify certificates either. It only opens a TCP connection.
      if (caFile.value !== "") {
        logger.warn("--trusted-ca-file has no effect, because the gateway does not terminate TLS");
      }
      const endpoints = await findMembers();
      const gateway = new Gateway({ endpoints, retryDelayMs: delay.value / 1e6, log: logger });
      await gateway.listen(address.value);
      logger.info("ready to proxy client requests", { endpoints, address: address.value });
      ready(logger, async () => gateway.close());
    };
  },
};

/** Defines the TLS flags for upstream connections. */
function clientTls(
  flags: FlagSet,
): (log: ProcessLogger, endpoints: readonly string[]) => ClientTls | undefined {
  const cert = flags.string("cert", "", "certificate for the members");
  const key = flags.string("key", "", "key of this certificate");
  const ca = flags.string("cacert", "", "authorities that sign the members' certificates");
  const skips = flags.boolean(
    "insecure-skip-tls-verify",
    false,
    "accept any certificate (tests only)",
  );
  return (log, endpoints) => {
    if ((cert.value === "") !== (key.value === "")) {
      const files = `[key: ${key.value}, cert: ${cert.value}]`;
      throw new Error(`KeyFile and CertFile must both be present${files}`);
    }
    if (cert.value === "" && ca.value === "" && !skips.value) return undefined;
    if (cert.value !== "") refuseName(cert.value);
    const file = (path: string) => (path === "" ? undefined : () => readCredentials(path));
    const files = { cert: file(cert.value), key: file(key.value), ca: file(ca.value) };
    const tls = { ...files, rejectUnauthorized: !skips.value };
    // Fail at startup on unusable files, rather than on every later connection.
    contextOf(tls);
    if (skips.value) log.warn(SKIP_VERIFY_WARNING);
    const plaintext = endpoints.filter((endpoint) => endpoint.startsWith("http://"));
    if (plaintext.length > 0) {
      log.warn("TLS flags have no effect on http:// endpoints", { endpoints: plaintext });
    }
    return tls;
  };
}

/**
 * Rejects a certificate with a CN, because members would authenticate every client as that user.
 */
function refuseName(certFile: string): void {
  const name = commonNameOf(new (nodeCrypto().X509Certificate)(readCredentials(certFile)));
  if (name !== "") throw new Error(`cert has non empty Common Name (${name}): ${certFile}`);
}

/** Defines the listener's TLS flags. The returned function yields undefined if TLS is off. */
function portTls(
  flags: FlagSet,
): (log: ProcessLogger, address: string) => Promise<TlsOptions | undefined> {
  const certFile = flags.string("cert-file", "", "certificate of the proxy");
  const keyFile = flags.string("key-file", "", "key of this certificate");
  const trustedCaFile = flags.string("trusted-ca-file", "", "authorities of clients' certificates");
  const crlFile = flags.string("client-crl-file", "", "file with revoked certificates of clients");
  const isAutomatic = flags.boolean("auto-tls", false, "generate a certificate");
  const validity = flags.unsigned("self-signed-cert-validity", 1n, "its validity in years");
  const directory = flags.string("data-dir", "default.proxy", "where this certificate is kept");
  const minVersion = flags.string("tls-min-version", "TLS1.2", "lowest version of TLS");
  const maxVersion = flags.string("tls-max-version", "", "highest version of TLS");
  const cipherSuites = flags.strings("listen-cipher-suites", [], "cipher suites, with Go's names");
  return async (log, address) => {
    const rules = {
      ...{ trustedCaFile: trustedCaFile.value, crlFile: crlFile.value },
      ...{ minVersion: minVersion.value, maxVersion: maxVersion.value },
      cipherSuites: cipherSuites.value,
    };
    const fault = checkTls(rules);
    if (fault !== undefined) throw new Error(fault);
    if (isAutomatic.value && validity.value === 0n) {
      throw new Error("selfSignedCertValidity is invalid,it should be greater than 0");
    }
    if (crlFile.value !== "" && trustedCaFile.value === "") {
      log.warn("--client-crl-file has no effect, because --trusted-ca-file is not set");
    }
    if (certFile.value !== "" || keyFile.value !== "") {
      return { certFile: certFile.value, keyFile: keyFile.value, ...rules };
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
      ...{ clock: new SystemClock(), log },
    });
    return { ...files, ...rules };
  };
}

/** Defines the flags for proxy self-registration. */
function resolverFlags(flags: FlagSet): (address: string) => {
  readonly resolverPrefix: string;
  readonly resolverTtlSeconds: number;
} {
  const prefix = flags.string("resolver-prefix", "", "where the proxies of a cluster register");
  const ttl = flags.integer("resolver-ttl", 0n, "seconds until a proxy that has died is removed");
  return (address) => {
    if (prefix.value !== "" && ttl.value < 1) throw new Error(`invalid resolver-ttl ${ttl.value}`);
    if (prefix.value === "" && ttl.value > 0) throw new Error('invalid resolver-prefix ""');
    if (prefix.value !== "" && address === "") throw new Error('invalid advertise-client-url ""');
    return { resolverPrefix: prefix.value, resolverTtlSeconds: Number(ttl.value) };
  };
}

/** Defines the flags that affect request handling. */
function serviceFlags(
  flags: FlagSet,
): () => Promise<
  Pick<
    GrpcProxyOptions,
    "namespace" | "syncIntervalMs" | "leasingPrefix" | "isOrdered" | "logsMessages" | "pprof"
  >
> {
  const namespace = flags.string("namespace", "", "prefix of all keys of the clients");
  const leasingPrefix = flags.string(
    "experimental-leasing-prefix",
    "",
    "prefix of keys by which proxies agree who may answer reads without the members",
  );
  const isOrdered = flags.boolean(
    "experimental-serializable-ordering",
    false,
    "reads from any member never return an older state than reads before",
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
    "time between questions for the members' URLs; 0 for none",
  );
  return async () => ({
    namespace: namespace.value,
    syncIntervalMs: milliseconds(syncInterval),
    leasingPrefix: leasingPrefix.value,
    isOrdered: isOrdered.value,
    logsMessages: logsMessages.value,
    pprof: hasPprof.value
      ? (await import("../daemon/telemetry/pprof.ts")).pprofHandler(processFacts().commandLine)
      : undefined,
  });
}

/** Defines the flags for message size limits and keepalives. */
function connectionFlags(
  flags: FlagSet,
): () => Pick<
  GrpcProxyOptions,
  "requestBytesMax" | "responseBytesMax" | "keepaliveTimeMs" | "keepaliveTimeoutMs" | "limits"
> {
  const sendMax = flags.integer("max-send-bytes", 1572864n, "largest request");
  const receiveMax = flags.integer("max-recv-bytes", 2147483647n, "largest response");
  const streamsMax = flags.unsigned("max-concurrent-streams", 4294967295n, "calls of a connection");
  const times = {
    min: flags.durationNs("grpc-keepalive-min-time", 5 * SECOND_NS, "pause between pings"),
    interval: flags.durationNs("grpc-keepalive-interval", 7200 * SECOND_NS, "time between pings"),
    timeout: flags.durationNs("grpc-keepalive-timeout", 20 * SECOND_NS, "how long to wait for one"),
    dial: flags.durationNs("dial-keepalive-time", 0, "time between pings to members"),
    dialTimeout: flags.durationNs("dial-keepalive-timeout", 20 * SECOND_NS, "wait for a member"),
  };
  // Accepted for compatibility. Our connections always allow such pings.
  flags.boolean("permit-without-stream", false, "ping members without calls, too");
  return () => ({
    requestBytesMax: Number(sendMax.value),
    responseBytesMax: Number(receiveMax.value),
    keepaliveTimeMs: milliseconds(times.dial),
    keepaliveTimeoutMs: milliseconds(times.dialTimeout),
    limits: {
      concurrentStreamsMax: Number(streamsMax.value),
      keepaliveMinTimeMs: milliseconds(times.min),
      keepaliveIntervalMs: milliseconds(times.interval),
      keepaliveTimeoutMs: milliseconds(times.timeout),
    },
  });
}

function milliseconds(flag: { readonly value: number }): number {
  return flag.value / 1e6;
}

const grpcProxyStart: CommandBody<ProxyWorld> = {
  long: `Serves etcd's gRPC API on behalf of a cluster: clients share its connections to the members.
With --namespace they see only the keys below a prefix, and do not know it.`,
  prepare(flags) {
    const findMembers = memberFlags(flags);
    const membersTls = clientTls(flags);
    const ownTls = portTls(flags);
    const resolver = resolverFlags(flags);
    const service = serviceFlags(flags);
    const connections = connectionFlags(flags);
    const address = flags.string("listen-addr", LISTEN, "address for clients");
    const metrics = flags.string("metrics-addr", "", "URL of another port for metrics and health");
    const advertised = flags.string(
      "advertise-client-url",
      LISTEN,
      "what clients learn as the only member",
    );
    const isDebug = flags.boolean("debug", false, "log more");
    return async ({ log, ready }) => {
      const registration = resolver(advertised.value);
      const logger = log(isDebug.value ? "debug" : "info");
      const { GrpcProxy } = await import("./grpc-proxy.ts");
      const endpoints = await findMembers();
      const proxy = new GrpcProxy({
        log: logger,
        endpoints,
        membersTls: membersTls(logger, endpoints),
        tls: await ownTls(logger, address.value),
        advertisedUrl: advertised.value,
        ...registration,
        ...(await service()),
        ...connections(),
      });
      await proxy.serve(address.value, metrics.value);
      logger.info("started gRPC proxy", { address: address.value });
      ready(logger, () => proxy.close());
    };
  },
};

function group(name: string, short: string, start: CommandBody<ProxyWorld>): Command<ProxyWorld> {
  const load = (): Promise<CommandBody<ProxyWorld>> => Promise.resolve(start);
  return { name, short, commands: [{ name: "start", short: `Starts the ${name}`, load }] };
}

const root: Command<ProxyWorld> = {
  name: "etcd",
  short: "Proxies in front of a cluster.",
  commands: [
    group("gateway", "Forwards TCP connections to a cluster", gatewayStart),
    group("grpc-proxy", "Serves etcd's gRPC API for a cluster", grpcProxyStart),
  ],
};

/** Starts a proxy. The returned exit code matters only if the proxy did not start. */
export async function runProxy(words: readonly string[], world: ProxyWorld): Promise<number> {
  const streams = {
    out: (text: string) => void process.stdout.write(text),
    err: (text: string) => void process.stderr.write(text),
  };
  try {
    return await execute(root, words, streams, () => world);
  } catch (error) {
    streams.err(`${(error as Error).message}\n`);
    return 1;
  }
}
