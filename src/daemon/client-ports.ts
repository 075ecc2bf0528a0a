// The listeners for everything except peer traffic: gRPC, the JSON gateway, health and metrics.
// They come up in three stages:
//
//   new ClientPorts   --listen-metrics-urls is served immediately, so that liveness probes pass
//                     regardless of the other members
//   open(member)      the member's Raft node is running, and the member now supplies health and
//                     metrics. If there is no quorum within a few seconds, status requests are
//                     served, so that the operator can find out why.
//   serve()           the member has joined the cluster, and all clients are served

import type { X509Certificate } from "node:crypto";
import type { TLSSocket } from "node:tls";
import { adminApi } from "../additions/admin-api.ts";
import { isS3Location } from "../additions/backup/backup-store.ts";
import type { ProcessStats } from "../additions/health/resources.ts";
import type { FullMember } from "../additions/member.ts";
import { additionMetrics } from "../additions/metrics.ts";
import { Api } from "../api/api.ts";
import { Audit, withAudit } from "../api/audit.ts";
import {
  clientHttpHandler,
  metricsHttpHandler,
  startingHttpHandler,
} from "../api/http/endpoints.ts";
import type { Metric } from "../api/http/exposition.ts";
import { memberMetrics } from "../api/metrics/metrics.ts";
import { pushAll } from "../base/lists.ts";
import { goVersionText } from "../cli/product-version.ts";
import { FEATURE_GATES, type FeatureGate, gateEnabled } from "../config/feature-gates.ts";
import type { EtcdConfig } from "../config/flags.ts";
import { isSecure, urlTexts } from "../config/urls.ts";
import type { Clock, Timer } from "../io/io.ts";
import { SharedBudget } from "../io/shared-budget.ts";
import { stallMeter } from "../io/stall-meter.ts";
import { repeat } from "../io/supervise.ts";
import { fromSync } from "../io/task.ts";
import { JsonGateway } from "../net/gateway/gateway.ts";
import { GrpcMetrics } from "../net/grpc/metrics.ts";
import type { AccessRules } from "../net/http1/web-requests.ts";
import { LimitReports } from "../net/limit-reports.ts";
import { defaultLimits } from "../net/limits.ts";
import type { PeerMetrics } from "../net/peer/peer-metrics.ts";
import type { PeerTlsOptions } from "../net/peer/peer-tls.ts";
import { bindAll, type Listener } from "../net/server/listener.ts";
import { ClientServer, type ClientServerOptions } from "../net/server/server.ts";
import { SocketBuffers } from "../net/server/socket-buffers.ts";
import type { ExpiryMonitor } from "../net/tls/expiry-monitor.ts";
import type { HandshakeQueue } from "../net/tls/handshake-queue.ts";
import { NOT_JOINED_ERROR } from "../server/admission/admission.ts";
import type { Lockouts } from "../server/auth/lockouts.ts";
import { identify } from "../server/client-identity.ts";
import type { DiskHealthSubsystem } from "../server/disk/subsystem.ts";
import type { MemberStatus } from "../server/member/status.ts";
import { GRPC_OVERHEAD_BYTES } from "../server/options.ts";
import type { ClientSelector, RestartRisk } from "../wire/generated/messages/quorate.ts";
import type { ClientInfo } from "../wire/rpc.ts";
import {
  type HttpHandler,
  type HttpResponse,
  type RejectedConnection,
  STATUS_PING_PAYLOAD,
} from "../wire/rpc.ts";
import { consoleHandler } from "./console-page.ts";
import type { LoadedConfig } from "./load-config.ts";
import { detectSupervisor } from "./supervisor.ts";
import type { AuditFile } from "./telemetry/audit-file.ts";
import {
  auditMetrics,
  buildMetrics,
  clientBufferMetrics,
  clientLimitMetrics,
  eventLoopMetrics,
  grpcServerMetrics,
  memoryMetrics,
  peerNetworkMetrics,
  streamedResponseMetrics,
  tlsMetrics,
} from "./telemetry/metrics.ts";
import { DiskMonitor, processInfo, processMetrics, rssBytes } from "./telemetry/process-info.ts";
import type { Tracing } from "./telemetry/tracing.ts";

/** File descriptors reserved for files, not connections. Same as etcd's reservedInternalFDNum. */
const RESERVED_DESCRIPTORS = 150;

/** The metrics port sends no CORS headers, so that other websites cannot read the metrics. */
const METRICS_ACCESS: AccessRules = { cors: null, hostWhitelist: [] };

/**
 * How long a member waits to join the cluster before it starts to serve status requests anyway. If
 * a quorum is available, the member joins sooner than this.
 */
const STATUS_DELAY_MS = 3000;
/** How often to check the audit log. */
const AUDIT_CHECK_INTERVAL_MS = 30_000;
/**
 * Matches the first bytes sent by the web console and by `etcdctl status`. Until the member has
 * joined the cluster, and while it sheds its gRPC clients, only connections that match are served.
 * This is not access control, since any client can send those bytes. It only keeps ordinary clients
 * waiting, so that they fail over to another member. api/guard.ts limits what the matching
 * connections may do.
 */
const STATUS_REQUEST_PATTERN = RegExp(
  `^GET /console\\b|\r\nquorate-console:|${STATUS_PING_PAYLOAD}`,
  "i",
);
const NOT_JOINED: HttpResponse = {
  status: 503,
  headers: [],
  body: `${NOT_JOINED_ERROR.message}\n`,
};

/** TLS state shared by all ports of the member. */
export interface TlsState {
  /** TLS options of the client ports. */
  readonly tls: PeerTlsOptions | undefined;
  readonly handshakes: HandshakeQueue;
  readonly expiry: ExpiryMonitor;
}

interface ClientPortsDeps {
  readonly loaded: LoadedConfig;
  readonly ports: Ports;
  readonly clock: Clock;
  readonly security: TlsState;
  readonly peerMetrics: PeerMetrics;
  /** undefined unless --audit-log is given. */
  readonly auditFile: AuditFile | undefined;
}

type ServeOptions = Pick<ClientServerOptions, "methods" | "http" | "access" | "admitsOnly"> & {
  readonly grpcMetrics: GrpcMetrics;
};

export class ClientPorts {
  readonly #maxConnections = Math.max(
    1,
    Math.min(processInfo().fileDescriptorLimit(), Number.MAX_SAFE_INTEGER) - RESERVED_DESCRIPTORS,
  );
  readonly #deps: ClientPortsDeps;
  readonly #servers: ClientServer[] = [];
  readonly #metrics: Metric[] = [
    ...buildMetrics(),
    ...processMetrics(),
    ...eventLoopMetrics(stallMeter),
  ];
  readonly #audit: Audit | undefined;
  /** The memory budget for client buffers, shared by all ports. */
  readonly bufferBudget: SharedBudget;
  /** Why the member cannot load its data yet, as reported to readiness probes. */
  startupDelayReason: string | undefined;
  readonly #disks: DiskMonitor;
  #metricsPortHandler: HttpHandler;
  /** Starts the client servers. Set by `open`, and cleared once it has been called. */
  #startServers: ((admitsOnly?: RegExp) => void) | undefined;
  #statusTimer: Timer | undefined;
  #isSuspended = false;
  #status: MemberStatus | undefined;
  #lockouts: Lockouts | undefined;
  readonly #supervisor: string;

  constructor(deps: ClientPortsDeps) {
    const { ports, security, auditFile, clock } = deps;
    this.#deps = deps;
    const { dataDir, walDir, backup } = deps.loaded.config;
    const hasLocalBackup = backup !== undefined && !isS3Location(backup.directory);
    // The monitor skips paths that do not exist, such as "".
    this.#disks = new DiskMonitor([dataDir, walDir, hasLocalBackup ? backup.directory : ""]);
    this.#supervisor = detectSupervisor(deps.loaded.config.tls.certFile);
    this.#metricsPortHandler = startingHttpHandler(
      clock,
      this.#metrics,
      () => this.startupDelayReason,
    );
    this.bufferBudget = new SharedBudget(clock, defaultLimits.maxHeldBytes);
    // `network` is the remote network whose clients are evicted first.
    this.bufferBudget.onFull = (network) => {
      deps.loaded.log.warn(
        "client buffer limit reached; evicting the clients that hold the most memory in open streams, unread responses or partial requests",
        { "remote-addr": network, "limit-bytes": this.bufferBudget.limitBytes },
      );
    };
    if (auditFile !== undefined) {
      this.#audit = new Audit(auditFile, () => clock.wallMs(), deps.loaded.config.auditLogMode);
      pushAll(this.#metrics, auditMetrics(auditFile));
    }
    pushAll(this.#metrics, tlsMetrics(security.expiry, security.handshakes));
    if (ports.metrics.length === 0) return;
    const server = this.#newServer({
      methods: new Map(),
      http: (request) => this.#metricsPortHandler(request),
      traffic: "http",
      access: METRICS_ACCESS,
      // As in etcd, only this port checks the client's address against its certificate.
      verifiesSourceAddress: security.tls?.skipClientSanVerification === false,
    });
    server.serve(ports.metrics);
  }

  /** Attaches the member to the ports. `profiles` serves /debug/pprof/. */
  open(member: FullMember, profiles: HttpHandler | undefined, tracing: Tracing | undefined): void {
    const { loaded, peerMetrics, clock } = this.#deps;
    const { config } = loaded;
    const api = new Api(member, loaded.log, this.bufferBudget, adminApi(member));
    const serverInfo = { runtimeVersion: goVersionText(), featureGates: featureGateStates(config) };
    const limitReports = new LimitReports({ clock, log: loaded.log });
    const grpcMetrics = new GrpcMetrics(api.methods, {
      limitReports,
      measuresLatency: config.metrics === "extensive",
      outcomes: member.metrics.requests,
    });
    pushAll(this.#metrics, [
      ...memberMetrics({ member, health: api.health, guard: api.guard, serverInfo }),
      ...additionMetrics(member),
      ...memoryMetrics(member.mvcc, this.bufferBudget),
      ...peerNetworkMetrics(peerMetrics),
      ...grpcServerMetrics(grpcMetrics),
      ...clientLimitMetrics(member.admission.rateLimiter),
    ]);
    const includeNames = config.metricsShowNames;
    this.#metricsPortHandler = metricsHttpHandler(clock, api.health, this.#metrics, includeNames);
    // The console needs the JSON gateway.
    const consolePage = config.enableGrpcGateway ? consoleHandler(config.console) : undefined;
    const extraHandler: HttpHandler = (request) => profiles?.(request) ?? consolePage?.(request);
    const endpoints = clientHttpHandler({
      clock,
      member,
      health: api.health,
      metrics: this.#metrics,
      includeNames,
      extraHandler,
      processInfo: processInfo(),
      hasGateway: config.enableGrpcGateway,
    });
    const http: HttpHandler = (request) =>
      member.status.isJoining ? (consolePage?.(request) ?? NOT_JOINED) : endpoints(request);
    const { cors, hostWhitelist, tls, enableGrpcGateway } = config;
    const usesCommonNameAuth = (): boolean =>
      tls.clientCertAuth && enableGrpcGateway && member.auth.isEnabled;
    const ownHostnames = config.advertiseClientUrls.map(({ hostname }) => hostname);
    const allowsCertificateLogin = consolePage !== undefined && config.consoleCertLogin;
    const access = {
      cors,
      hostWhitelist,
      ownHostnames,
      usesCommonNameAuth,
      allowsCertificateLogin,
    };
    const audit = this.#audit;
    const audited = audit === undefined ? api.methods : withAudit(api.methods, audit, member.auth);
    const methods = tracing === undefined ? audited : tracing.trace(audited);
    this.#startServers = (admitsOnly) => {
      this.#startServers = undefined;
      const servers = this.#serveClients({ methods, http, grpcMetrics, access, admitsOnly });
      shedWhileStalled(servers, member.diskHealth);
    };
    const { auditFile } = this.#deps;
    if (auditFile !== undefined) {
      const check = () => fromSync(() => auditFile.checkWritable());
      repeat(member, { name: "audit log", periodMs: AUDIT_CHECK_INTERVAL_MS }, check);
    }
    this.#status = member.status;
    this.#lockouts = member.auth.lockouts;
    member.status.isJoining = true;
    this.#statusTimer = clock.after(STATUS_DELAY_MS, () => {
      // A member that joins an existing cluster has no member list until the leader replicates it.
      if (member.state.members.find(member.id) !== undefined)
        this.#startServers?.(STATUS_REQUEST_PATTERN);
    });
  }

  serve(): void {
    if (this.#isSuspended) return;
    this.#status!.isJoining = false;
    // The data directory of a new member did not exist yet when it was first measured.
    this.#disks.poll();
    this.#startServers?.();
    for (const server of this.#servers) server.admitAll();
    this.#logTraffic();
  }

  /** Undoes `serve`: disconnects the clients, and serves only status requests from now on. */
  suspend(): void {
    this.#isSuspended = true;
    this.#status!.isJoining = true;
    for (const server of this.#servers) server.startShedding(STATUS_REQUEST_PATTERN);
  }

  *connectedClients(): Iterable<ClientInfo> {
    for (const server of this.#servers) yield* server.clients();
  }

  /** Measures the process and its host for the health report. */
  processStats(): ProcessStats {
    const [mostConnected] = this.#servers
      .map((server) => server.mostConnected())
      .sort((a, b) => b.count - a.count);
    return {
      cpuMs: processCpuMs(),
      longestStallMs: 1000 * stallMeter.longestSeconds,
      rssBytes: rssBytes(),
      connections: this.#servers.reduce((sum, server) => sum + server.connectionCount, 0),
      maxConnections: this.#maxConnections,
      mostConnectedAddress: mostConnected?.network ?? "",
      disks: this.#disks.poll(),
      certificates: this.#deps.security.expiry.inUse(),
      restartRisks: this.#restartRisks(),
      trustedCas: this.#deps.security.expiry.trustedCas(),
      peerPortAdmitsClients: this.#deps.security.expiry.peerPortAdmitsClients(),
      supervisor: this.#supervisor,
      peerRoundTripSeconds: Array.from(
        this.#deps.peerMetrics.roundTripSeconds.children(),
        ({ metric }) => metric,
      ),
    };
  }

  #restartRisks(): RestartRisk[] {
    const { loaded, security } = this.#deps;
    const risks = security.expiry.errors().map((error) => ({ kind: "tls-files", error }));
    if (loaded.config.forceNewCluster) risks.push({ kind: "force-new-cluster", error: "" });
    return risks;
  }

  cork(): void {
    for (const server of this.#servers) server.cork();
  }

  flush(): void {
    for (const server of this.#servers) server.flush();
  }

  /** Closes the ports. Calls in progress get up to `graceMs` to finish. */
  async close(graceMs: number): Promise<void> {
    this.#statusTimer?.cancel();
    this.#deps.security.expiry.close();
    await Promise.all(this.#servers.map((server) => server.close(graceMs)));
    this.#deps.auditFile?.close();
  }

  #serveClients({ methods, grpcMetrics, ...rest }: ServeOptions): ClientServer[] {
    const { loaded, ports, clock } = this.#deps;
    const { config, log } = loaded;
    const gateway = config.enableGrpcGateway
      ? new JsonGateway({
          clock,
          log,
          methods,
          limits: this.#limits(),
          metrics: grpcMetrics,
          budget: this.bufferBudget,
          hasOldClients: () => this.#status!.hasOldClients,
        })
      : undefined;
    const hasSeparateHttpPort = config.listenClientHttpUrls.length > 0;
    const traffic = hasSeparateHttpPort ? ("grpc" as const) : ("grpc+http" as const);
    const common = { ...rest, gateway };
    const client = this.#newServer({ ...common, methods, grpcMetrics, traffic });
    pushAll(this.#metrics, [
      ...clientBufferMetrics(this.bufferBudget),
      ...streamedResponseMetrics(client.responseScheduler),
    ]);
    client.serve(ports.client);
    if (!hasSeparateHttpPort) return [client];
    const httpOnly = this.#newServer({ ...common, methods: new Map(), traffic: "http" });
    httpOnly.serve(ports.clientHttp);
    return [client, httpOnly];
  }

  #logTraffic(): void {
    const { config, log } = this.#deps.loaded;
    const traffic = config.listenClientHttpUrls.length > 0 ? "grpc" : "grpc+http";
    config.listenClientUrls.forEach((url, index) => {
      const fields = { traffic, address: this.#deps.ports.client[index]?.address ?? url.host };
      if (isSecure(url)) log.info("serving client traffic securely", fields);
      else {
        log.info("serving client traffic insecurely; this is strongly discouraged!", fields);
      }
    });
  }

  #newServer(options: Omit<ClientServerOptions, "clock" | "log">): ClientServer {
    const { loaded, clock, security } = this.#deps;
    const { tls, handshakes } = security;
    const common = {
      tls,
      handshakes,
      clock,
      log: loaded.log,
      limits: this.#limits(),
      budget: this.bufferBudget,
      onClientCertificate: (socket: TLSSocket, chain: readonly X509Certificate[]) => {
        security.expiry.trackClient(socket, chain);
      },
      onRejected: (rejected: RejectedConnection, chain: readonly X509Certificate[]) => {
        this.#audit?.connectionRejected(rejected);
        const { remoteAddress, reason } = rejected;
        const { address } = clientOf(remoteAddress, "");
        // Anyone can fail a handshake, but a port scanner has no certificate from our CA.
        const name = security.expiry.knownClientName(chain, { address, reason });
        if (name !== undefined)
          this.#lockouts?.onRejected("certificate", clientOf(remoteAddress, name), reason);
      },
    };
    const socketBuffers = process.platform === "linux" ? new SocketBuffers() : undefined;
    const server = new ClientServer({ ...common, ...options, socketBuffers });
    this.#servers.push(server);
    return server;
  }

  #limits() {
    const { config } = this.#deps.loaded;
    return {
      maxConnections: this.#maxConnections,
      maxMessageBytes: config.maxRequestBytes + GRPC_OVERHEAD_BYTES,
      maxConcurrentStreams: config.maxConcurrentStreams,
      keepaliveMinTimeMs: config.grpcKeepaliveMinTimeMs,
      keepaliveIntervalMs: config.grpcKeepaliveIntervalMs,
      keepaliveTimeoutMs: config.grpcKeepaliveTimeoutMs,
    };
  }
}

/** Makes the servers shed their clients whenever the member has decided to. */
function shedWhileStalled(servers: readonly ClientServer[], diskHealth: DiskHealthSubsystem): void {
  const update = (): void => {
    for (const server of servers) {
      if (diskHealth.shedding.isActive) server.startShedding(STATUS_REQUEST_PATTERN);
      else server.stopShedding();
    }
  };
  diskHealth.subscribe(update);
  update();
}

function clientOf(remoteAddress: string, commonName: string): ClientSelector {
  return identify({ remoteAddress, commonName, agent: "" }, /* user */ "");
}

function featureGateStates(config: EtcdConfig) {
  return Object.entries(FEATURE_GATES).map(([name, { stage }]) => ({
    name,
    stage,
    isEnabled: gateEnabled(config.featureGates, name as FeatureGate),
  }));
}

export interface Ports {
  readonly peer: Listener[];
  readonly client: Listener[];
  readonly clientHttp: Listener[];
  readonly metrics: Listener[];
}

/**
 * Binds all of a member's ports. This is the first step of startup, and clients that connect early
 * wait until they are served. If a bind fails, closes the other ports and rejects.
 */
export async function bindPorts(
  config: EtcdConfig,
  bind: typeof bindAll = bindAll,
): Promise<Ports> {
  const ports: Ports = { peer: [], client: [], clientHttp: [], metrics: [] };
  const options = { reusePort: config.socketReusePort };
  try {
    pushAll(ports.peer, await bind(urlTexts(config.listenPeerUrls), options));
    pushAll(ports.client, await bind(urlTexts(config.listenClientUrls), options));
    pushAll(ports.clientHttp, await bind(urlTexts(config.listenClientHttpUrls), options));
    pushAll(ports.metrics, await bind(urlTexts(config.listenMetricsUrls), options));
    return ports;
  } catch (error) {
    closePorts(ports);
    throw error;
  }
}

export function closePorts({ peer, client, clientHttp, metrics }: Ports): void {
  for (const listener of [...peer, ...client, ...clientHttp, ...metrics]) listener.close();
}

/** Returns the CPU time that all threads of the process have used. */
export function processCpuMs(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}
