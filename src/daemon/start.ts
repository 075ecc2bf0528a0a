// Starts and stops a member, connecting it to real ports, disks and clocks.
//
//   bind ports ─► load the data directory ─► create the Member ─► serve peers
//     ─► publish the member's name and client URLs through Raft
//     ─► log "ready to serve client requests" ─► serve clients
//     ─► on a signal: close ports, drain calls, stop Raft, commit the database

import { readdir } from "node:fs";
import { needsStaging } from "../additions/backup/backup-store.ts";
import { type FullMember, type FullMemberDeps, openFullMember } from "../additions/member.ts";
import { UnusableDataError } from "../base/unusable-data-error.ts";
import { gateEnabled } from "../config/feature-gates.ts";
import { urlTexts } from "../config/urls.ts";
import type { Clock, Disk } from "../io/io.ts";
import { LockedFile } from "../io/locked-file.ts";
import { NodeClock } from "../io/node-clock.ts";
import { NodeRandom } from "../io/node-random.ts";
import { stallMeter } from "../io/stall-meter.ts";
import { toPromise } from "../io/task.ts";
import { PeerTransport } from "../net/peer/transport.ts";
import { ExpiryMonitor } from "../net/tls/expiry-monitor.ts";
import { HandshakeQueue } from "../net/tls/handshake-queue.ts";
import { idText } from "../state/members.ts";
import { memberPaths } from "../storage/data-dir.ts";
import type { HttpHandler } from "../wire/rpc.ts";
import { measureFilesIn } from "./backup/measure-files.ts";
import { WorkerStore } from "./backup/worker-store.ts";
import {
  bindPorts,
  ClientPorts,
  closePorts,
  type Ports,
  processCpuMs,
  type TlsState,
} from "./client-ports.ts";
import { peerTransportOptions, portTls } from "./config/port-tls.ts";
import { parseRotationSettings } from "./config/rotation.ts";
import { checkPermissions, recordPeerTls } from "./data-directory.ts";
import type { LoadedConfig } from "./load-config.ts";
import { memberOptions } from "./member-options.ts";
import { BcryptHasher, loadNativeBcrypt } from "./passwords/hasher.ts";
import { type PreparedStart, prepareStart } from "./prepare-start.ts";
import type { Host } from "./process.ts";
import { AuditFile } from "./telemetry/audit-file.ts";
import { fatalErrorText, isFileError } from "./telemetry/fatal-error.ts";
import { processInfo, processMemory } from "./telemetry/process-info.ts";
import { logListening, logStart, stallLogger } from "./telemetry/start-log.ts";
import type { Tracing } from "./telemetry/tracing.ts";

/** How long calls in progress may take to finish after a signal. */
const STOP_GRACE_MS = 1000;

/**
 * All members in a process share one password hasher, because its worker thread never exits and
 * would leak with every in-process restart.
 */
let hasher: BcryptHasher | undefined;

export async function start(loaded: LoadedConfig, host: Host): Promise<RunningMember> {
  logListening(loaded.config, loaded.log);
  // Bind the ports first: a member that cannot be reached must not leave a data directory behind.
  const ports = await bindPorts(loaded.config, host.bind);
  try {
    return await startOn(ports, loaded, host);
  } catch (error) {
    // Close the ports explicitly, because an embedding application keeps running.
    closePorts(ports);
    throw error;
  }
}

async function startOn(ports: Ports, loaded: LoadedConfig, host: Host): Promise<RunningMember> {
  logStart(loaded, loaded.log);
  checkPermissions(loaded.config.dataDir, loaded.log);
  const clock = new NodeClock();
  const { disk } = host;
  const handshakes = new HandshakeQueue(clock);
  const expiry = new ExpiryMonitor(clock, loaded.log);
  const security = { clock, log: loaded.log, handshakes, expiry };
  const transportOptions = await peerTransportOptions(loaded.config, security);
  const network = new PeerTransport({
    ...transportOptions,
    clock,
    log: loaded.log,
    listeners: ports.peer,
  });
  const prepared = await prepareStart(loaded, { network, clock, disk, peerPort: ports.peer });
  host.onLoading();
  const tls = await portTls(loaded.config, "client", security);
  const resources = { network, clock, disk, prepared, host, security: { tls, handshakes, expiry } };
  const running = new RunningMember(loaded, ports, resources);
  await running.open();
  recordPeerTls(loaded, disk, transportOptions.tls);
  // Give the host a way to stop the member, because `start` below waits for a quorum.
  host.onAwaitingQuorum(() => running.stop());
  try {
    await running.start();
  } catch (error) {
    await running.stop();
    throw error;
  }
  if (!running.isStopping) host.onReady();
  return running;
}

/** The I/O resources of a starting member, and the result of `prepareStart`. */
interface StartupResources {
  readonly network: PeerTransport;
  readonly clock: Clock;
  readonly disk: Disk;
  readonly prepared: PreparedStart;
  readonly host: Host;
  readonly security: TlsState;
}

/** A member with its ports and telemetry, from startup to shutdown. */
export class RunningMember {
  readonly #loaded: LoadedConfig;
  readonly #ports: Ports;
  readonly #clock: Clock;
  readonly #clientPorts: ClientPorts;
  readonly #deps: FullMemberDeps;
  readonly #host: Host;
  readonly #backupStore: WorkerStore | undefined;
  #member: FullMember | undefined;
  #pprofHandler: HttpHandler | undefined;
  #tracing: Tracing | undefined;
  #lockedFile: LockedFile | undefined;
  /** Settles when the member is ready, has been stopped, or has failed. */
  readonly #startupDone: Promise<void>;
  #settleStartup!: (failure?: unknown) => void;
  #stopPromise: Promise<void> | undefined;

  constructor(loaded: LoadedConfig, ports: Ports, resources: StartupResources) {
    const { network, clock, disk, prepared, host, security } = resources;
    const { log, config } = loaded;
    const { auditLog, auditLogRotation, backup } = config;
    const rotation = auditLogRotation === "" ? undefined : parseRotationSettings(auditLogRotation);
    stallMeter.onStall = stallLogger(log);
    this.#startupDone = new Promise((resolve, reject) => {
      this.#settleStartup = (failure) => (failure === undefined ? resolve() : reject(failure));
    });
    // The member may fail before anything awaits this promise.
    this.#startupDone.catch(() => {});
    this.#loaded = loaded;
    this.#ports = ports;
    this.#clock = clock;
    this.#host = host;
    this.#clientPorts = new ClientPorts({
      loaded,
      ports,
      clock,
      security,
      peerMetrics: network.metrics,
      auditFile: auditLog === "" ? undefined : new AuditFile(auditLog, clock, log, { rotation }),
    });
    // Staging writes a full backup locally first, and then uploads or encrypts it.
    if (backup !== undefined && (backup.isContinuous || needsStaging(backup))) {
      const { directory, ageRecipients } = backup;
      this.#backupStore = new WorkerStore({ location: directory, recipients: ageRecipients });
    }
    this.#deps = {
      io: { clock, disk, random: new NodeRandom(), network },
      log,
      options: { ...memberOptions(loaded, prepared), memoryBytes: processMemory.read().limitBytes },
      backupStore: this.#backupStore,
      measureBackups:
        this.#backupStore?.measure.bind(this.#backupStore) ??
        (backup && measureFilesIn(backup.directory)),
      listDirectory: (path, done) =>
        readdir(path, (error, names) => done(error?.code === "ENOENT" ? [] : (error ?? names))),
      hasher: (hasher ??= new BcryptHasher(loadNativeBcrypt.bind(null, config.dataDir))),
      connectedClients: () => this.#clientPorts.connectedClients(),
      processStats: () => this.#clientPorts.processStats(),
      cpuMs: processCpuMs,
      memory: {
        ...processMemory,
        adjustClientBudget: (bytes) => this.#clientPorts.bufferBudget.setHeadroom(bytes),
      },
      onFatal: (error) => this.#fail(error),
      responses: this.#clientPorts,
      onWaiting: (reason) => {
        this.#clientPorts.startupDelayReason = reason && `waiting to join a cluster: ${reason}`;
      },
      onReady: () => this.#settleStartup(),
      onRestart: host.restart && (() => void this.stop().then(host.restart)),
      onSuspended: () => this.#clientPorts.suspend(),
      onRemoved: () => {
        // Removal is not an error, so the supervisor should not restart the member.
        void this.stop().then(host.onRemoved);
      },
    };
  }

  /** True as soon as the member begins to stop. */
  get isStopping(): boolean {
    return this.#stopPromise !== undefined;
  }

  /** Creates the member. With --auto-join, this can take indefinitely. */
  async open(): Promise<void> {
    const { config, log } = this.#loaded;
    if (config.enablePprof) {
      log.info("pprof is enabled", { path: "/debug/pprof" });
      const { pprofHandler } = await import("./telemetry/pprof.ts");
      this.#pprofHandler = pprofHandler(processInfo().commandLine);
    }
    if (config.tracing !== undefined) {
      const { Tracing } = await import("./telemetry/tracing.ts");
      this.#tracing = new Tracing(config.tracing, process.env, log);
    }
    this.#member = await toPromise(openFullMember(this.#deps));
    const { lifecycle } = this.#member.additions;
    this.#host.onOpened?.((error) => lifecycle.exiting(error));
    if (config.memoryMlock && !this.#member.status.isQuarantined)
      await this.#lockDatabase(memberPaths(this.#deps.options).database);
  }

  /** Locks the database in memory (--memory-mlock). As in etcd, a failure aborts startup. */
  #lockDatabase(path: string): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#lockedFile = new LockedFile(path, this.#clock, (error) => {
        this.#loaded.log.warn("failed to lock the database in memory", { error: error.message });
        reject(new Error(`--memory-mlock: ${error.message}`));
      });
      this.#lockedFile.lock(resolve);
    });
  }

  async start(): Promise<void> {
    const { config, log } = this.#loaded;
    const member = this.#member!;
    log.info("now serving peer/client/metrics", {
      "local-member-id": idText(member.id),
      "initial-advertise-peer-urls": urlTexts(config.advertisePeerUrls),
      "listen-peer-urls": urlTexts(config.listenPeerUrls),
      "advertise-client-urls": urlTexts(config.advertiseClientUrls),
      "listen-client-urls": urlTexts(config.listenClientUrls),
      "listen-metrics-urls": urlTexts(config.listenMetricsUrls),
    });
    for (const { address } of this.#ports.peer) log.info("serving peer traffic", { address });
    await this.#initialCorruptCheck();
    if (this.isStopping) return this.#startupDone;
    member.start();
    this.#clientPorts.open(member, this.#pprofHandler, this.#tracing);
    await this.#startupDone;
    if (this.isStopping) return;
    log.info("ready to serve client requests");
    this.#clientPorts.serve();
    log.info("grpc service status changed", { service: "", status: "SERVING" });
  }

  /** Runs the InitialCorruptCheck: compares hashes with the peers before joining the cluster. */
  async #initialCorruptCheck(): Promise<void> {
    const { config, memberInitialized } = this.#loaded;
    if (!memberInitialized || !gateEnabled(config.featureGates, "InitialCorruptCheck")) return;
    if (this.#member!.status.isQuarantined) return;
    await toPromise(this.#member!.integrity.corruption.checkAtStart());
  }

  /**
   * Shuts down gracefully. Acknowledged writes are already durable, so committing the database here
   * only speeds up the next startup.
   */
  stop(): Promise<void> {
    this.#stopPromise ??= this.#stop();
    return this.#stopPromise;
  }

  async #stop(): Promise<void> {
    this.#settleStartup();
    const { config, log } = this.#loaded;
    const fields = {
      name: config.name,
      "data-dir": config.dataDir,
      "advertise-peer-urls": urlTexts(config.advertisePeerUrls),
      "advertise-client-urls": urlTexts(config.advertiseClientUrls),
    };
    log.info("closing etcd server", fields);
    await this.#clientPorts.close(this.#member!.status.isQuarantined ? 0 : STOP_GRACE_MS);
    await this.#tracing?.close();
    this.#lockedFile?.close();
    await new Promise<void>((resolve) => this.#member!.stop(resolve));
    this.#backupStore?.close();
    // Also close the ports that were bound but never served requests, because an embedding
    // application keeps running.
    closePorts(this.#ports);
    log.info("closed etcd server", fields);
    log.flush();
  }

  /**
   * Exits after a failed disk write or a broken invariant, because a wrong response is worse than
   * no response. In an embedding application, `fatal` throws instead, and only the member stops.
   */
  #fail(error: Error): void {
    try {
      this.#loaded.log.fatal("stopping after an unrecoverable error", {
        error: fatalErrorText(error),
        ...(isFileError(error) || error instanceof UnusableDataError || error.stack === undefined
          ? {}
          : { stacktrace: error.stack }),
      });
    } catch (failure) {
      this.#settleStartup(failure);
      this.#stopPromise ??= this.#abandon();
    }
  }

  /** Closes ports and connections immediately, without draining. */
  async #abandon(): Promise<void> {
    this.#member?.abandon();
    this.#backupStore?.close();
    this.#deps.io.network.close();
    await this.#clientPorts.close(/* graceMs */ 0);
    closePorts(this.#ports);
    this.#host.onFailed();
  }
}
