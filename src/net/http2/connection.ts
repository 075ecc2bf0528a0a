// The server side of one HTTP/2 connection. It owns the socket, the streams (open-streams.ts), the
// receiving and sending halves (receiver.ts, sender.ts), and the lifecycle shown below.
//
// Output is flushed once, after the input that produced it has been handled. One socket read can
// contain over 1,000 requests, so input is processed in time slices, with other work running in
// between.
//
//   from       event                        action                         to
//   open       drain() is called            GOAWAY(2^31-1), then PING      draining
//   draining   PING ack, or its timeout     GOAWAY(last stream ID)         drained
//   drained    the last stream ends         end our side of the socket     lingering
//   any above  ConnectionError              GOAWAY with the error code     lingering
//   any        socket closed, or a timeout  destroy the socket             closed
//
// While lingering, the connection discards input and gives TCP time to deliver the last output.

import type { Socket } from "node:net";
import { writeUint32 } from "../../base/big-endian.ts";
import type { Evictable, MemoryAccount } from "../../io/shared-budget.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import { ClientInfo } from "../../wire/rpc.ts";
import { ReadMeter } from "../backpressure.ts";
import type { TransportLimit } from "../limit-reports.ts";
import {
  CONNECTION_WINDOW_BYTES,
  DRAIN_PING_TIMEOUT_MS,
  LINGER_MS,
  type Limits,
  MAX_HEADER_LIST_BYTES,
  PREFACE_TIMEOUT_MS,
  SETTINGS_ACK_TIMEOUT_MS,
  WRITE_STALL_MS,
} from "../limits.ts";
import { clientNameOf, clientNetworkOf } from "../remote-address.ts";
import { FrameReader } from "./frame-reader.ts";
import {
  ConnectionError,
  DEFAULT_WINDOW_BYTES,
  ErrorCode,
  FrameType,
  MAX_STREAM_ID,
  Setting,
} from "./frames.ts";
import { OpenStreams, type OpenStreamsOwner } from "./open-streams.ts";
import { OutputBuffer } from "./output-buffer.ts";
import { type Http2Context, Http2Receiver, type PingListener } from "./receiver.ts";
import { Http2Sender, type SenderOwner } from "./sender.ts";
import type { Http2Stream } from "./stream.ts";

type Phase = "open" | "draining" | "drained" | "lingering" | "closed";

/**
 * Stream memory is normally charged to the memory budget once per timer tick. Growth above this
 * limit is charged immediately, because HPACK expands one byte into a whole header, so a connection
 * could otherwise allocate tens of megabytes between ticks.
 */
const MAX_UNCHARGED_BYTES = 1024 * 1024;

/** The payload of the PING that `drain` sends: "draining" in ASCII. */
const DRAIN_PING = new Uint8Array([0x64, 0x72, 0x61, 0x69, 0x6e, 0x69, 0x6e, 0x67]);
const KEEPALIVE_PING = new Uint8Array(8);

export class Http2Connection implements SenderOwner, OpenStreamsOwner, PingListener, Evictable {
  readonly remoteAddress: string;
  readonly clientInfo: ClientInfo;
  readonly isSecure: boolean;
  readonly #context: Http2Context;
  readonly #socket: Socket;
  readonly #output: OutputBuffer;
  readonly #sender: Http2Sender;
  readonly #account: MemoryAccount;
  readonly #streams: OpenStreams;
  readonly #receiver: Http2Receiver;
  readonly #reader: FrameReader;
  readonly #keepalive: Keepalive;
  readonly #onClosed: (connection: Http2Connection) => void;
  readonly #openedMs: number;
  #phase: Phase = "open";
  /** The deadline of the current phase, if it has one. */
  #phaseEndMs = Number.POSITIVE_INFINITY;
  #hasRead = false;
  /** Input deferred to a later event-loop iteration, or null. */
  #deferredInput: Uint8Array | null = null;
  /** When the current time slice for handling input ends. */
  #sliceEndMs = 0;
  /** The part of the socket's write backlog that is charged to the memory account. */
  #backlogBytes = 0;
  /** Total output accepted by the kernel, and when that total last changed. */
  #acceptedBytes = 0;
  #lastProgressMs: number;
  readonly #readMeter = new ReadMeter();

  constructor(
    context: Http2Context,
    socket: Socket,
    remoteAddress: string,
    onClosed: (connection: Http2Connection) => void,
  ) {
    const nowMs = context.clock.monotonicMs();
    this.#context = context;
    this.#socket = socket;
    this.#onClosed = onClosed;
    this.#openedMs = nowMs;
    this.#lastProgressMs = nowMs;
    this.remoteAddress = remoteAddress;
    this.clientInfo = new ClientInfo(remoteAddress, clientNameOf(socket));
    this.isSecure = "encrypted" in socket;
    this.#output = new OutputBuffer(socket);
    this.#sender = new Http2Sender(this, this.#output, context.outbox, context.responses);
    this.#account = context.budget.open(clientNetworkOf(socket.remoteAddress), this);
    this.#output.onBacklog = () => this.#chargeBacklog();
    this.#streams = new OpenStreams(this, context.clock, this.#account, this.#sender);
    this.#receiver = new Http2Receiver(context, this, this.#sender, this.#streams);
    this.#reader = new FrameReader(this.#receiver, "borrow");
    this.#keepalive = new Keepalive(context.limits, nowMs);
    this.#sendSettings();
    // `stallMeter.run` calls the handler and measures how long it blocks the event loop.
    socket.on("data", (chunk: Buffer) => stallMeter.run(this.receive, chunk));
    socket.on("drain", () => stallMeter.run(() => this.#onSocketDrain()));
    for (const event of ["error", "end", "close"]) {
      socket.on(event, () => stallMeter.run(() => this.#close()));
    }
  }

  get streamCount(): number {
    return this.#streams.size;
  }

  /** Handles input after the preface. */
  readonly receive = (chunk: Uint8Array): void => {
    if (this.#isClosing()) return;
    if (this.#deferredInput !== null) {
      this.#deferredInput = Buffer.concat([this.#deferredInput, chunk]);
      return;
    }
    this.#hasRead = true;
    const nowMs = this.#context.clock.monotonicMs();
    const { inputJobs } = this.#context;
    if (inputJobs.canRunInline(nowMs)) this.#handle(chunk, nowMs, nowMs + inputJobs.sliceMs);
    else this.#defer(chunk);
  };

  #handle(chunk: Uint8Array, nowMs: number, untilMs: number): void {
    this.#sliceEndMs = untilMs;
    this.#streams.setCachedTime(nowMs);
    this.#sender.cork();
    let failure: ConnectionError | undefined;
    try {
      const end = this.#reader.push(chunk, this.#shouldPause);
      if (end < chunk.length) this.#defer(chunk.subarray(end));
    } catch (error) {
      if (!(error instanceof ConnectionError)) throw error;
      failure = error;
    }
    this.#sender.uncork();
    // `longLivedBytes` is the amount that `#chargeStreams` last recorded.
    if (this.#streams.memoryBytes > this.#account.longLivedBytes + MAX_UNCHARGED_BYTES) {
      this.#chargeStreams();
    }
    if (failure !== undefined) this.#fail(failure);
    const isResponseDue = this.#streams.pendingResponseCount > 0;
    // A TLS socket emits one "data" event per record, so more input from the same read may follow.
    this.#sender.flushAfterInput(isResponseDue, /* moreMayFollow */ this.isSecure);
    if (this.#output.isBacklogged) this.#socket.pause();
  }

  readonly #shouldPause = (): boolean => {
    return this.#context.clock.monotonicMs() >= this.#sliceEndMs;
  };

  /**
   * Defers the remaining input to a later iteration, and pauses the socket to preserve ordering.
   */
  #defer(rest: Uint8Array): void {
    this.#deferredInput = rest;
    this.#socket.pause();
    this.#context.inputJobs.enqueue((untilMs) => {
      const unread = this.#deferredInput!;
      this.#deferredInput = null;
      if (this.#isClosing()) return;
      this.#handle(unread, this.#context.clock.monotonicMs(), untilMs);
      this.#resume();
    });
  }

  /** Resumes reading unless input is deferred or output is backlogged. */
  #resume(): void {
    if (this.#deferredInput === null && !this.#output.isBacklogged) this.#socket.resume();
  }

  /**
   * Starts a graceful shutdown with the first of two GOAWAYs. Streams already in flight are still
   * served.
   */
  drain(): void {
    if (this.#phase !== "open") return;
    this.#phase = "draining";
    this.#phaseEndMs = this.#context.clock.monotonicMs() + DRAIN_PING_TIMEOUT_MS;
    this.#sendGoAway(MAX_STREAM_ID, ErrorCode.NoError, "");
    this.#sender.sendFrame(FrameType.Ping, /* flags */ 0, /* streamId */ 0, DRAIN_PING);
  }

  destroy(): void {
    this.#socket.destroy();
    this.#close();
  }

  /** Frees memory for `SharedBudget` by resetting streams or closing the connection. */
  evict(untilMs: number): void {
    // Resetting streams frees neither unfinished frames nor output that is queued in the socket. So
    // close the connection if it has no streams, or if that output is most of its memory.
    if (this.#streams.size === 0 || this.#backlogBytes * 2 > this.#account.chargedBytes)
      this.destroy();
    else {
      this.#streams.evict(untilMs);
      this.#chargeStreams();
    }
  }

  /**
   * Called every `TICK_MS`; `isSweep` is true about once a second, and adds the checks for SETTINGS
   * timeouts and stalled writes.
   */
  tick(nowMs: number, isSweep: boolean): void {
    if (nowMs >= this.#phaseEndMs) this.#onPhaseTimeout();
    if (this.#isClosing()) return;
    this.#streams.expire(nowMs);
    this.#chargeStreams();
    const action = this.#keepalive.onTick(nowMs, this.#hasRead);
    this.#hasRead = false;
    if (action === "ping") {
      this.#sender.sendFrame(FrameType.Ping, /* flags */ 0, /* streamId */ 0, KEEPALIVE_PING);
    }
    if (action === "close") this.destroy();
    if (isSweep && !this.#isClosing()) this.#sweep(nowMs);
  }

  // ── Called by the receiver and the sender ──

  onSent(stream: Http2Stream): void {
    this.#streams.onSent(stream);
  }

  onIdle(): void {
    this.#chargeStreams();
    if (this.#phase === "drained") this.#linger();
  }

  onPing(hasStreams: boolean): void {
    const nowMs = this.#streams.nowMs();
    const isAllowed = this.#keepalive.onPing(nowMs, hasStreams, this.#sender.sentFrameCount);
    if (!isAllowed) throw new ConnectionError(ErrorCode.EnhanceYourCalm, "too_many_pings");
  }

  onPingAck(bytes: Uint8Array, start: number): void {
    if (this.#phase !== "draining") return;
    if (DRAIN_PING.every((byte, at) => byte === bytes[start + at])) this.#finishDraining();
  }

  // ── Lifecycle ──

  /** Reports whether the connection has stopped reading and writing. */
  #isClosing(): boolean {
    return this.#phase === "lingering" || this.#phase === "closed";
  }

  #sendSettings(): void {
    // Each setting is a big-endian 16-bit ID followed by a 32-bit value.
    const bytes = new Uint8Array(12);
    bytes[1] = Setting.MaxConcurrentStreams;
    writeUint32(bytes, 2, this.#receiver.maxStreams);
    bytes[7] = Setting.MaxHeaderListSize;
    writeUint32(bytes, 8, MAX_HEADER_LIST_BYTES);
    this.#sender.sendFrame(FrameType.Settings, /* flags */ 0, /* streamId */ 0, bytes);
    const increment = CONNECTION_WINDOW_BYTES - DEFAULT_WINDOW_BYTES;
    this.#sender.sendUint32Frame(FrameType.WindowUpdate, /* streamId */ 0, increment);
  }

  #sendGoAway(lastStreamId: number, code: ErrorCode, reason: string): void {
    const bytes = new Uint8Array(8 + reason.length);
    writeUint32(bytes, 0, lastStreamId);
    writeUint32(bytes, 4, code);
    for (let at = 0; at < reason.length; at++) bytes[8 + at] = reason.charCodeAt(at);
    this.#sender.sendFrame(FrameType.GoAway, /* flags */ 0, /* streamId */ 0, bytes);
  }

  /**
   * Charges the open streams and unfinished frames to the memory account. The total is updated
   * periodically, rather than for each stream, because most streams live for less than one timer
   * tick.
   */
  #chargeStreams(): void {
    const bufferedBytes = this.#reader.bufferedBytes + this.#receiver.bufferedBytes;
    this.#account.setLongLivedBytes(this.#streams.memoryBytes + bufferedBytes);
  }

  #sweep(nowMs: number): void {
    this.#receiver.sweep(nowMs);
    const ageMs = nowMs - this.#openedMs;
    if (!this.#receiver.hasPeerSettings && ageMs >= PREFACE_TIMEOUT_MS) {
      this.#report("stall");
      this.destroy();
      return;
    }
    if (!this.#receiver.isSettingsAcked && ageMs >= SETTINGS_ACK_TIMEOUT_MS) {
      this.#fail(new ConnectionError(ErrorCode.SettingsTimeout, "SETTINGS not acknowledged"));
    }
    this.#sender.sendHeldPingAck();
    this.#chargeBacklog();
    this.#checkReadRate();
    const { acceptedBytes } = this.#output;
    if (this.#backlogBytes === 0 || acceptedBytes !== this.#acceptedBytes) {
      this.#acceptedBytes = acceptedBytes;
      this.#lastProgressMs = nowMs;
    } else if (nowMs - this.#lastProgressMs >= WRITE_STALL_MS) {
      this.#report("stall");
      this.destroy();
    }
  }

  #chargeBacklog(): void {
    const changeBytes = this.#socket.writableLength - this.#backlogBytes;
    this.#backlogBytes += changeBytes;
    this.#account.charge(changeBytes);
    this.#account.countUnsent(changeBytes);
  }

  /** Evicts what the client has stopped reading, if other responses wait for its memory. */
  #checkReadRate(): void {
    const { unsentBytes, budget } = this.#account;
    const hasStopped = this.#readMeter.hasStopped(this.#output.acceptedBytes, unsentBytes);
    if (unsentBytes === 0 || budget.waitingCount === 0) return;
    // Resetting streams does not free the output that is queued in the socket.
    if (hasStopped && this.#backlogBytes > 0) {
      budget.evictionCount++;
      this.destroy();
    } else this.#streams.evictStopped(hasStopped);
  }

  #report(limit: TransportLimit, reason?: string): void {
    this.#context.limitReports?.recordTransport(limit, {
      "remote-addr": this.remoteAddress,
      reason,
    });
  }

  #onPhaseTimeout(): void {
    this.#phaseEndMs = Number.POSITIVE_INFINITY;
    if (this.#phase === "draining") this.#finishDraining();
    else this.destroy();
  }

  /** Sends the second GOAWAY, with the ID of the last stream that will be served. */
  #finishDraining(): void {
    this.#phase = "drained";
    this.#phaseEndMs = Number.POSITIVE_INFINITY;
    this.#receiver.acceptsStreams = false;
    this.#sendGoAway(this.#receiver.lastStreamId, ErrorCode.NoError, "");
    if (this.#streams.size === 0) this.#linger();
  }

  #fail(error: ConnectionError): void {
    if (this.#isClosing()) return;
    this.#context.log.debug("closing HTTP/2 connection", {
      "remote-addr": this.remoteAddress,
      code: error.code,
      reason: error.message,
    });
    this.#context.goAwayCounts[error.code]!++;
    if (error.code === ErrorCode.EnhanceYourCalm) this.#report("flood", error.message);
    else if (error.code === ErrorCode.SettingsTimeout) this.#report("stall", error.message);
    this.#streams.resetBeforeGoAway(error.code);
    this.#sendGoAway(this.#receiver.lastStreamId, error.code, error.message);
    this.#linger();
  }

  /** Gives TCP a moment to deliver the last output; further input is dropped. */
  #linger(): void {
    this.#phase = "lingering";
    this.#phaseEndMs = this.#context.clock.monotonicMs() + LINGER_MS;
    this.#streams.closeAll();
    this.#sender.flush();
    this.#output.close();
    this.#socket.resume();
    this.#socket.end();
  }

  #close(): void {
    if (this.#phase === "closed") return;
    this.#phase = "closed";
    this.#output.close();
    this.#streams.closeAll();
    this.#sender.close();
    this.#account.close();
    this.#socket.destroy();
    this.#onClosed(this);
  }

  #onSocketDrain(): void {
    if (this.#phase === "closed") return;
    this.#output.onDrain();
    this.#sender.pump();
    this.#sender.flush();
    this.#resume();
  }
}

// Keepalive in both directions, as in grpc-go's server.
//
// Enforcement: after more than two early client pings ("strikes"), the connection is closed with
// GOAWAY ENHANCE_YOUR_CALM "too_many_pings". A ping is early if it follows the previous one by less
// than `keepaliveMinTimeMs`. When no stream is open, that minimum is two hours. Sending on any
// stream clears the strikes, because clients estimate bandwidth with one ping per response.
//
// Probing: the server pings after `keepaliveIntervalMs` without input. If the client stays silent
// for another `keepaliveTimeoutMs`, the connection is considered dead.

/** @fixed Clients rely on gRPC's keepalive policy. */
const MAX_STRIKES = 2;
const IDLE_MIN_TIME_MS = 7_200_000;

type KeepaliveAction = "none" | "ping" | "close";

export class Keepalive {
  readonly #limits: Limits;
  #strikes = 0;
  #lastPingMs = Number.NEGATIVE_INFINITY;
  #sentCountAtLastPing = -1;
  #lastReadMs: number;
  #pingSentAtMs = -1;

  constructor(limits: Limits, nowMs: number) {
    this.#limits = limits;
    this.#lastReadMs = nowMs;
  }

  /**
   * Records a client ping. `sentFrameCount` is the number of HEADERS and DATA frames sent so far.
   * Returns false if there are too many strikes.
   */
  onPing(nowMs: number, hasStreams: boolean, sentFrameCount: number): boolean {
    const msSinceLastPing = nowMs - this.#lastPingMs;
    this.#lastPingMs = nowMs;
    if (sentFrameCount !== this.#sentCountAtLastPing) {
      this.#sentCountAtLastPing = sentFrameCount;
      this.#strikes = 0;
      return true;
    }
    const minTimeMs = hasStreams ? this.#limits.keepaliveMinTimeMs : IDLE_MIN_TIME_MS;
    if (msSinceLastPing < minTimeMs) this.#strikes++;
    return this.#strikes <= MAX_STRIKES;
  }

  /** Called every tick. `hasRead` is true if input has arrived since the previous tick. */
  onTick(nowMs: number, hasRead: boolean): KeepaliveAction {
    if (hasRead) {
      this.#lastReadMs = nowMs;
      this.#pingSentAtMs = -1;
      return "none";
    }
    const { keepaliveIntervalMs, keepaliveTimeoutMs } = this.#limits;
    if (keepaliveIntervalMs === 0) return "none";
    if (this.#pingSentAtMs >= 0) {
      const waitedMs = nowMs - this.#pingSentAtMs;
      return keepaliveTimeoutMs > 0 && waitedMs >= keepaliveTimeoutMs ? "close" : "none";
    }
    if (nowMs - this.#lastReadMs < keepaliveIntervalMs) return "none";
    this.#pingSentAtMs = nowMs;
    return "ping";
  }
}
