// A simulated snapshot transfer: the raft message, followed by the database in chunks, one chunk in
// flight at a time. It can fail at any chunk because of a partition, a crash on either side, a
// receiver error or an injected fault. Each surviving side is notified.

import type { SnapshotSink, SnapshotSource } from "../../src/io/io.ts";
import { decodeMessage } from "../../src/wire/generated/messages/raft.ts";
import type { SimLink } from "./sim-link.ts";
import type { SimNetwork } from "./sim-network.ts";

/** Abort the transfer after the other side has been silent for this long. */
const SILENCE_MS = 5000;
/** The retransmission interval of the simulated TCP. */
const RESEND_MS = 200;

export class SnapshotTransfer {
  readonly #link: SimLink;
  readonly #message: Uint8Array;
  readonly #database: SnapshotSource;
  readonly #done: (isOk: boolean) => void;
  readonly #onEnd: () => void;
  /** The offset of the injected failure, or Infinity. */
  readonly #breaksAt: number;
  #receiver: SimNetwork | undefined;
  #sink: SnapshotSink | undefined;
  #position = 0;
  #isFinished = false;
  #chunksWritten = 0;

  constructor(
    link: SimLink,
    message: Uint8Array,
    database: SnapshotSource,
    done: (isOk: boolean) => void,
    onEnd: () => void,
  ) {
    this.#link = link;
    this.#message = message;
    this.#database = database;
    this.#done = done;
    this.#onEnd = onEnd;
    const { random, faults } = link.network.fabric;
    const { snapshotCutOneIn } = faults;
    const breaks = snapshotCutOneIn !== Infinity && random.oneIn(snapshotCutOneIn);
    this.#breaksAt = breaks ? random.below(database.sizeBytes + 1) : Infinity;
  }

  start(): void {
    this.#startWatchdog();
    this.#runOnReceiver(() => {
      const receiver = this.#receiver!;
      if (receiver.handlers?.memberId !== this.#link.memberId || !receiver.admits(this.#sender)) {
        this.abort("refused");
        return;
      }
      this.#sink = receiver.handlers.onSnapshot(decodeMessage(this.#message));
      this.#sendChunk();
    });
  }

  /** Called when the sending process dies, which also closes its file. */
  senderDied(): void {
    if (this.#isFinished) return;
    this.#finish();
    this.#notifyReceiver("unexpected EOF");
  }

  abort(reason: string): void {
    if (this.#isFinished) return;
    this.#finish();
    this.#database.close();
    this.#notifyReceiver(reason);
    const { network, memberId } = this.#link;
    network.later(() => {
      network.handlers?.onUnreachable(memberId);
      this.#done(false);
    });
  }

  get #sender(): SimNetwork {
    return this.#link.network;
  }

  #notifyReceiver(reason: string): void {
    const sink = this.#sink;
    this.#sink = undefined;
    // If the receiver has died, its sink no longer exists.
    if (sink === undefined || !this.#isReceiverAlive) return;
    this.#receiver?.clock.whenAwake(() => sink.abort(new Error(reason)));
  }

  get #isReceiverAlive(): boolean {
    const receiver = this.#receiver;
    return receiver !== undefined && receiver === receiver.fabric.networkOf(receiver.machine);
  }

  #finish(): void {
    this.#isFinished = true;
    this.#onEnd();
  }

  /** Runs `task` on the receiver after the one-way latency. Retries while the link is cut. */
  #runOnReceiver(task: () => void): void {
    const { fabric, machine } = this.#sender;
    const { target } = this.#link;
    if (target === undefined) {
      this.abort("no such host");
      return;
    }
    fabric.schedule.after(fabric.delayMs(machine, target), () => {
      if (this.#isFinished) return;
      if (!fabric.canReach(machine, target)) {
        this.#sender.clock.after(RESEND_MS, () => this.#isFinished || this.#runOnReceiver(task));
        return;
      }
      const receiver = fabric.networkOf(target);
      this.#receiver ??= receiver;
      if (receiver === undefined || receiver !== this.#receiver) this.abort("connection reset");
      else receiver.clock.whenAwake(() => this.#isFinished || task());
    });
  }

  #sendChunk(): void {
    const { fabric } = this.#sender;
    if (this.#position >= this.#breaksAt) {
      this.abort("the connection broke");
      return;
    }
    if (this.#position >= this.#database.sizeBytes) {
      this.#runOnReceiver(() => this.#sink?.end((error) => this.#onSinkEnded(error)));
      return;
    }
    const chunk = new Uint8Array(fabric.faults.snapshotChunkBytes);
    const length = this.#database.read(this.#position, chunk);
    if (length === 0) {
      this.abort("the database ends early");
      return;
    }
    this.#position += length;
    this.#runOnReceiver(() => {
      this.#sink?.write(chunk.subarray(0, length), (error) => {
        if (this.#isFinished) return;
        this.#chunksWritten++;
        if (error === null) this.#sender.clock.whenAwake(() => this.#sendChunk());
        else this.#onWriteFailed();
      });
    });
  }

  /** Called when the receiver has aborted the transfer. */
  #onWriteFailed(): void {
    this.#sink = undefined;
    this.abort("refused");
  }

  #onSinkEnded(error: Error | null): void {
    if (this.#isFinished) return;
    this.#sink = undefined;
    if (error !== null) {
      this.abort(error.message);
      return;
    }
    this.#finish();
    this.#database.close();
    const { fabric, machine } = this.#sender;
    const { target } = this.#link;
    fabric.schedule.after(fabric.delayMs(target!, machine), () => {
      const isAcknowledged = fabric.canReach(target!, machine);
      this.#sender.clock.whenAwake(() => this.#done(isAcknowledged));
    });
  }

  /**
   * Aborts the transfer if the receiver is unreachable and nothing has progressed in `SILENCE_MS`.
   */
  #startWatchdog(): void {
    const before = this.#chunksWritten;
    this.#sender.clock.after(SILENCE_MS, () => {
      if (this.#isFinished) return;
      const isCut = !this.#isReceiverAlive || !this.#canReachReceiver;
      if (this.#chunksWritten === before && isCut) this.abort("timed out");
      else this.#startWatchdog();
    });
  }

  get #canReachReceiver(): boolean {
    const { fabric, machine } = this.#sender;
    const { target } = this.#link;
    return target !== undefined && fabric.canReach(machine, target);
  }
}
