// All links between this member and another one.
//
//   StreamReader msgapp, message ◄── its messages to us (we dial)
//   StreamWriter msgapp, message ──► our messages to it (it dials)
//   Pipeline                     ──► our messages while it has no stream open
//   SnapshotUpload …             ──► databases
//   Prober ×2                    ──► health and round trip

import type { Socket } from "node:net";
import type { Histogram } from "../../base/metrics.ts";
import type { PeerResponse, SnapshotSource, Timer } from "../../io/io.ts";
import { type Message, MessageType } from "../../wire/generated/messages/raft.ts";
import { hexId } from "./compatibility.ts";
import { type PeerContext, PeerStatus, UrlPicker } from "./peer-context.ts";
import { Pipeline } from "./pipeline.ts";
import { SnapshotUpload } from "./snapshots.ts";
import type { StreamKind } from "./streams/codecs.ts";
import { messageTypeName } from "./streams/raft-message.ts";
import { StreamReader } from "./streams/reader.ts";
import { StreamWriter } from "./streams/writer.ts";

export class Peer {
  readonly status: PeerStatus;
  readonly #context: PeerContext;
  readonly #peerId: bigint;
  readonly #id: string;
  readonly #picker: UrlPicker;
  readonly #pipeline: Pipeline;
  readonly #writers: Readonly<Record<StreamKind, StreamWriter>>;
  readonly #readers: readonly StreamReader[];
  readonly #probers: readonly Prober[];
  readonly #snapshots = new Set<SnapshotUpload>();

  constructor(context: PeerContext, peerId: bigint, urls: readonly string[]) {
    const id = hexId(peerId);
    context.log.info("starting remote peer", { "remote-peer-id": id });
    this.#context = context;
    this.#peerId = peerId;
    this.#id = id;
    this.status = new PeerStatus(context, id);
    this.#picker = new UrlPicker(urls);
    const common = { context, peerId, picker: this.#picker, status: this.status };
    this.#pipeline = new Pipeline(common);
    this.#writers = {
      msgapp: new StreamWriter({ ...common, kind: "msgapp" }),
      message: new StreamWriter({ ...common, kind: "message" }),
    };
    this.#readers = [
      new StreamReader({ ...common, kind: "msgapp" }),
      new StreamReader({ ...common, kind: "message" }),
    ];
    for (const reader of this.#readers) reader.start();
    this.#probers = [
      new Prober(context, "ROUND_TRIPPER_SNAPSHOT", peerId, urls),
      new Prober(context, "ROUND_TRIPPER_RAFT_MESSAGE", peerId, urls),
    ];
    context.log.info("started remote peer", { "remote-peer-id": id });
  }

  /** Sends the message on the best link. Messages without room are dropped and reported. */
  send(message: Message): void {
    const { msgapp, message: other } = this.#writers;
    if (message.type === MessageType.MsgApp && msgapp.isAttached) {
      if (!msgapp.send(message)) this.#drop(message, "streamMsgAppV2");
    } else if (other.isAttached) {
      if (!other.send(message)) this.#drop(message, "streamMsg");
    } else if (!this.#pipeline.send(message)) {
      this.#drop(message, "pipeline");
    }
  }

  flush(): void {
    this.#writers.msgapp.flush();
    this.#writers.message.flush();
  }

  sendSnapshot(message: Message, database: SnapshotSource, done: (isOk: boolean) => void): void {
    const upload: SnapshotUpload = new SnapshotUpload(
      {
        context: this.#context,
        peerId: this.#peerId,
        picker: this.#picker,
        status: this.status,
        onOver: (isOk) => {
          this.#snapshots.delete(upload);
          done(isOk);
        },
      },
      message,
      database,
    );
    this.#snapshots.add(upload);
    upload.start();
  }

  attach(kind: StreamKind, socket: Socket): void {
    this.#writers[kind].attach(socket);
  }

  update(urls: readonly string[]): void {
    this.#picker.update(urls);
    for (const prober of this.#probers) prober.update(urls);
  }

  tick(): void {
    this.#writers.msgapp.tick();
    this.#writers.message.tick();
  }

  stop(): void {
    const { log } = this.#context;
    log.info("stopping remote peer", { "remote-peer-id": this.#id });
    this.#writers.msgapp.stop();
    this.#writers.message.stop();
    this.#pipeline.stop();
    for (const upload of this.#snapshots) upload.cut();
    for (const reader of this.#readers) reader.stop();
    for (const prober of this.#probers) prober.stop();
    this.status.forget();
    log.info("stopped remote peer", { "remote-peer-id": this.#id });
  }

  #drop(message: Message, way: string): void {
    reportDropped(this.#context, this.status, message, way);
  }
}

/** A member outside the known configuration: it is answered by POST and not dialled. */
export class Remote {
  readonly #context: PeerContext;
  readonly #status: PeerStatus;
  readonly #pipeline: Pipeline;

  constructor(context: PeerContext, peerId: bigint, urls: readonly string[]) {
    this.#context = context;
    this.#status = new PeerStatus(context, hexId(peerId));
    const picker = new UrlPicker(urls);
    this.#pipeline = new Pipeline({ context, peerId, picker, status: this.#status });
  }

  send(message: Message): void {
    if (this.#pipeline.send(message)) return;
    reportDropped(this.#context, this.#status, message, "pipeline");
  }

  stop(): void {
    this.#pipeline.stop();
    this.#status.forget();
  }
}

function reportDropped(
  context: PeerContext,
  status: PeerStatus,
  message: Message,
  way: string,
): void {
  const id = hexId(message.to);
  context.log.warn("dropped internal Raft message since sending buffer is full", {
    "message-type": messageTypeName(message.type),
    "local-member-id": context.localId,
    from: hexId(message.from),
    "remote-peer-id": id,
    "remote-peer-name": way,
    "remote-peer-active": status.isActive,
  });
  context.metrics.sentFailures.with(id).add();
  context.self.unreachable(message.to);
}

// Asks a peer every few seconds for its health and its time, for the log and for the metric of the
// round trip. As in etcd, two probers run per peer: one on connections like those of raft messages,
// one on those of snapshots.

type RoundTripper = "ROUND_TRIPPER_RAFT_MESSAGE" | "ROUND_TRIPPER_SNAPSHOT";

/** Time between two reports, to the log and the metric. */
const HEALTHY_REPORT_MS = 30_000;
const UNHEALTHY_REPORT_MS = 5_000;
/** Weight of the newest in the smoothed round trip. */
const NEWEST_WEIGHT = 0.125;
const CLOCK_DRIFT_MAX_MS = 1000;

const PATH = "/raft/probing";

class Prober {
  readonly #context: PeerContext;
  readonly #name: RoundTripper;
  readonly #id: string;
  readonly #seconds: Histogram;
  #urls: readonly string[];
  #urlIndex = 0;
  #probeTimer: Timer | null = null;
  #reportTimer: Timer | null = null;
  #cancel: (() => void) | null = null;
  #isHealthy = false;
  #error: string | null = null;
  #roundTripMs = 0;
  #clockDriftMs = 0;

  constructor(context: PeerContext, name: RoundTripper, peerId: bigint, urls: readonly string[]) {
    this.#context = context;
    this.#name = name;
    this.#id = hexId(peerId);
    this.#urls = urls;
    this.#seconds = context.metrics.roundTripSeconds.with(this.#id);
    this.#probeLater();
    this.#reportLater(UNHEALTHY_REPORT_MS);
  }

  update(urls: readonly string[]): void {
    this.#urls = urls;
    this.#urlIndex = 0;
  }

  stop(): void {
    this.#probeTimer?.cancel();
    this.#reportTimer?.cancel();
    this.#cancel?.();
  }

  #probeLater(): void {
    const { clock, timeouts } = this.#context;
    this.#probeTimer = clock.after(timeouts.probeMs, () => this.#probe());
  }

  #probe(): void {
    const { client, clock, timeouts } = this.#context;
    const beganMs = clock.monotonicMs();
    const call = {
      method: "GET",
      url: this.#urls[this.#urlIndex] ?? "",
      path: PATH,
      headers: {},
      timeoutMs: timeouts.dialMs + timeouts.readMs,
      isAlone: this.#name === "ROUND_TRIPPER_RAFT_MESSAGE",
    } as const;
    this.#cancel = client.call(call, (response) => {
      this.#record(response, `${call.url}${PATH}`, clock.monotonicMs() - beganMs);
      this.#probeLater();
    });
  }

  #record(response: PeerResponse | Error, url: string, roundTripMs: number): void {
    const result = response instanceof Error ? response.message : readHealth(response, url);
    if (typeof result === "string") {
      this.#isHealthy = false;
      this.#error = result;
      this.#urlIndex = (this.#urlIndex + 1) % Math.max(1, this.#urls.length);
      return;
    }
    this.#isHealthy = true;
    this.#error = null;
    const before = this.#roundTripMs || roundTripMs;
    this.#roundTripMs = (1 - NEWEST_WEIGHT) * before + NEWEST_WEIGHT * roundTripMs;
    this.#clockDriftMs = this.#context.clock.wallMs() - result.wallMs - this.#roundTripMs / 2;
  }

  #reportLater(delayMs: number): void {
    this.#reportTimer = this.#context.clock.after(delayMs, () => this.#report());
  }

  #report(): void {
    const { log } = this.#context;
    const fields = { "round-tripper-name": this.#name, "remote-peer-id": this.#id };
    const rtt = `${this.#roundTripMs}ms`;
    const error = this.#error === null ? {} : { error: this.#error };
    if (!this.#isHealthy) {
      log.warn("prober detected unhealthy status", { ...fields, rtt, ...error });
    }
    if (this.#clockDriftMs > CLOCK_DRIFT_MAX_MS) {
      const drift = { "clock-drift": `${this.#clockDriftMs}ms`, rtt };
      log.warn("prober found high clock drift", { ...fields, ...drift, ...error });
    }
    this.#seconds.observe(this.#roundTripMs / 1000);
    this.#reportLater(this.#isHealthy ? HEALTHY_REPORT_MS : UNHEALTHY_REPORT_MS);
  }
}

function readHealth(response: PeerResponse, url: string): { readonly wallMs: number } | string {
  if (response.status !== 200)
    return `got unexpected HTTP status code ${response.status} from ${url}`;
  try {
    const { OK: isOk, Now: now } = JSON.parse(Buffer.from(response.body).toString()) as {
      readonly OK?: unknown;
      readonly Now?: unknown;
    };
    const wallMs = Date.parse(String(now));
    return isOk === true && !Number.isNaN(wallMs) ? { wallMs } : "unhealthy";
  } catch (error) {
    return (error as Error).message;
  }
}
