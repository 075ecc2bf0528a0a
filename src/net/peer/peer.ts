// All connections between this member and one peer. As in etcd's rafthttp, each direction has two
// long-lived streams: "msgapp" carries MsgApp, and "message" carries the other Raft messages.
// Arrows show the direction of the data.
//
//   StreamReader msgapp, message ◄── the peer's messages to us (we dial)
//   StreamWriter msgapp, message ──► our messages to the peer (the peer dials)
//   Pipeline                     ──► our messages by POST, while the peer has no stream open
//   SnapshotUpload               ──► database snapshots (one instance per transfer)
//   Prober                       ──► probes for health and round-trip time (as in etcd, one for the
//                                    snapshot transport and one for the message transport)

import type { Socket } from "node:net";
import type { SnapshotSource } from "../../io/io.ts";
import { TaskScope } from "../../io/task.ts";
import { type Message, MessageType } from "../../wire/generated/messages/raft.ts";
import { hexId } from "./compatibility.ts";
import { PeerActivity } from "./peer-activity.ts";
import type { PeerContext } from "./peer-context.ts";
import { Pipeline } from "./pipeline.ts";
import { Prober } from "./prober.ts";
import { messageTypeName } from "./raft-message.ts";
import { SnapshotUpload } from "./snapshots.ts";
import type { StreamKind } from "./stream-codecs.ts";
import { StreamReader } from "./stream-reader.ts";
import { StreamWriter } from "./stream-writer.ts";
import { UrlPicker } from "./url-picker.ts";

export class Peer {
  readonly status: PeerActivity;
  readonly #context: PeerContext;
  readonly #peerId: bigint;
  readonly #peerIdHex: string;
  readonly #picker: UrlPicker;
  readonly #pipeline: Pipeline;
  readonly #writers: Readonly<Record<StreamKind, StreamWriter>>;
  readonly #readers: readonly StreamReader[];
  readonly #tasks = new TaskScope();
  readonly #prober: Prober;
  readonly #snapshots = new Set<SnapshotUpload>();

  constructor(context: PeerContext, peerId: bigint, urls: readonly string[]) {
    const id = hexId(peerId);
    context.log.info("starting remote peer", { "remote-peer-id": id });
    this.#context = context;
    this.#peerId = peerId;
    this.#peerIdHex = id;
    this.status = new PeerActivity(context, id);
    this.#picker = new UrlPicker(urls);
    const common = { context, peerId, picker: this.#picker, status: this.status };
    this.#pipeline = new Pipeline({ ...common, tasks: this.#tasks });
    this.#writers = {
      msgapp: new StreamWriter({ ...common, kind: "msgapp" }),
      message: new StreamWriter({ ...common, kind: "message" }),
    };
    this.#readers = [
      new StreamReader({ ...common, kind: "msgapp" }),
      new StreamReader({ ...common, kind: "message" }),
    ];
    for (const reader of this.#readers) this.#tasks.spawn("peer stream reader", reader.run());
    this.#prober = new Prober(context, peerId, urls);
    this.#prober.start(this.#tasks);
    context.log.info("started remote peer", { "remote-peer-id": id });
  }

  /**
   * Sends the message on a stream if one is attached, or else through the pipeline. If the queue is
   * full or the peer has exited, the message is dropped and the peer is reported as unreachable.
   */
  send(message: Message): void {
    const { msgapp, message: other } = this.#writers;
    if (message.type === MessageType.MsgApp && msgapp.isAttached) {
      if (!msgapp.send(message)) this.#drop(message, "streamMsgAppV2");
    } else if (other.isAttached) {
      if (!other.send(message)) this.#drop(message, "streamMsg");
    } else if (this.#picker.isRefusedEverywhere) {
      // The pipeline would dial once for each message. The readers notice when the peer is back.
      this.#context.metrics.sentFailures.with(this.#peerIdHex).add();
      this.#context.local.onUnreachable(this.#peerId);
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
        onDone: (isOk) => {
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
    this.#picker.clearRefusals();
  }

  update(urls: readonly string[]): void {
    this.#picker.update(urls);
    this.#prober.update(urls);
  }

  tick(): void {
    this.#writers.msgapp.tick();
    this.#writers.message.tick();
    if (this.#hasRecovered()) this.status.activate();
  }

  /**
   * Reports whether all streams have outlived the last failure by a read timeout, which shows that
   * the peer is still sending. A failed stream reconnects and thereby reactivates the peer, but a
   * failed POST or snapshot may never be repeated, and would leave it inactive indefinitely. While
   * a snapshot is being retried, its outcome decides.
   */
  #hasRecovered(): boolean {
    return (
      this.status.sinceFailureMs > this.#context.timeouts.readMs &&
      this.#snapshots.size === 0 &&
      this.#readers.every((reader) => reader.isConnected) &&
      Object.values(this.#writers).every((writer) => writer.isAttached)
    );
  }

  stop(): void {
    const { log } = this.#context;
    log.info("stopping remote peer", { "remote-peer-id": this.#peerIdHex });
    this.#writers.msgapp.stop();
    this.#writers.message.stop();
    this.#tasks.cancel();
    for (const upload of this.#snapshots) upload.abort();
    this.status.stopTracking();
    log.info("stopped remote peer", { "remote-peer-id": this.#peerIdHex });
  }

  #drop(message: Message, channel: string): void {
    reportDropped(this.#context, this.status, message, channel);
  }
}

/**
 * A member that has contacted this member but is not in this member's member list yet. Messages to
 * it are sent only by POST, never on a stream.
 */
export class Remote {
  readonly #context: PeerContext;
  readonly #status: PeerActivity;
  readonly #tasks = new TaskScope();
  readonly #pipeline: Pipeline;

  constructor(context: PeerContext, peerId: bigint, urls: readonly string[]) {
    this.#context = context;
    this.#status = new PeerActivity(context, hexId(peerId));
    const picker = new UrlPicker(urls);
    this.#pipeline = new Pipeline({
      context,
      tasks: this.#tasks,
      peerId,
      picker,
      status: this.#status,
    });
  }

  send(message: Message): void {
    if (this.#pipeline.send(message)) return;
    reportDropped(this.#context, this.#status, message, "pipeline");
  }

  stop(): void {
    this.#tasks.cancel();
    this.#status.stopTracking();
  }
}

function reportDropped(
  context: PeerContext,
  status: PeerActivity,
  message: Message,
  channel: string,
): void {
  const id = hexId(message.to);
  context.log.warn("dropped internal Raft message since sending buffer is full", {
    "message-type": messageTypeName(message.type),
    "local-member-id": context.localId,
    from: hexId(message.from),
    "remote-peer-id": id,
    "remote-peer-name": channel,
    "remote-peer-active": status.isActive,
  });
  context.metrics.sentFailures.with(id).add();
  context.local.onUnreachable(message.to);
}
