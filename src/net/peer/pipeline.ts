// Sends each raft message in its own POST /raft request. This is used while the long-lived
// streaming connection to a peer is not established, and for replies to senders that are not in the
// known membership yet.

import type { PeerResponse } from "../../io/io.ts";
import { all, Condition, type Task, type TaskScope } from "../../io/task.ts";
import type { Message } from "../../wire/generated/messages/raft.ts";
import { httpStatusText } from "../http1/connection.ts";
import { CLUSTER_ID_MISMATCH, hexId, INCOMPATIBLE_VERSION } from "./compatibility.ts";
import { REMOVED_TEXT } from "./http-bodies.ts";
import type { PeerActivity } from "./peer-activity.ts";
import type { PeerContext } from "./peer-context.ts";
import { encodeRaftMessage } from "./raft-message.ts";
import type { UrlPicker } from "./url-picker.ts";

/**
 * Maximum number of queued messages. etcd uses the same limit, which covers a one-second network
 * outage.
 */
const MAX_QUEUED_MESSAGES = 64;
const MAX_REQUESTS_IN_FLIGHT = 4;

interface PipelineDeps {
  readonly context: PeerContext;
  /** Canceled when the peer is removed or the transport is closed. */
  readonly tasks: TaskScope;
  readonly peerId: bigint;
  readonly picker: UrlPicker;
  readonly status: PeerActivity;
}

export class Pipeline {
  readonly #deps: PipelineDeps;
  readonly #peerIdHex: string;
  readonly #queue: Uint8Array[] = [];
  readonly #queued = new Condition();

  constructor(deps: PipelineDeps) {
    this.#deps = deps;
    this.#peerIdHex = hexId(deps.peerId);
    deps.tasks.spawn("peer pipeline", this.#run());
  }

  /** Returns false when the queue is full. */
  send(message: Message): boolean {
    if (this.#queue.length >= MAX_QUEUED_MESSAGES) return false;
    this.#queue.push(encodeRaftMessage(message));
    this.#queued.notify();
    return true;
  }

  *#run(): Task {
    this.#log("started HTTP pipelining with remote peer");
    try {
      yield* all(Array.from({ length: MAX_REQUESTS_IN_FLIGHT }, () => this.#postQueued()));
    } finally {
      this.#log("stopped HTTP pipelining with remote peer");
    }
  }

  /** Posts one message at a time. */
  *#postQueued(): Task {
    const { context, tasks, peerId, picker } = this.#deps;
    for (;;) {
      yield* this.#queued.until(() => this.#queue.length > 0);
      const body = this.#queue.shift()!;
      const url = picker.pick();
      const headers = { ...context.requestHeaders(), "Content-Type": "application/protobuf" };
      const timeoutMs = context.timeouts.dialMs + context.timeouts.readMs;
      const call = { method: "POST", url, path: "/raft", headers, body, timeoutMs } as const;
      const response = yield* context.client.fetch(call);
      const error =
        response instanceof Error
          ? response.message
          : checkPostResponse(context, peerId, `${url}/raft`, response);
      // The response may have told this member that it was removed, which stops the transport.
      if (!tasks.isCanceled) this.#onPosted(body.length, url, error);
    }
  }

  #onPosted(sizeBytes: number, url: string, error: string | null): void {
    const { context, peerId, picker, status } = this.#deps;
    const { metrics, local } = context;
    if (error === null) {
      status.activate();
      metrics.sentBytes.with(this.#peerIdHex).add(sizeBytes);
    } else {
      picker.markUnreachable(url);
      status.deactivate("pipeline", "write", error);
      metrics.sentFailures.with(this.#peerIdHex).add();
      local.onUnreachable(peerId);
    }
  }

  #log(message: string): void {
    const { context } = this.#deps;
    context.log.info(message, {
      "local-member-id": context.localId,
      "remote-peer-id": this.#peerIdHex,
    });
  }
}

/**
 * Returns null if the raft message was accepted, or else an error message. Logs version and cluster
 * ID mismatches, and notifies the server if this member has been removed.
 */
export function checkPostResponse(
  context: PeerContext,
  peerId: bigint,
  url: string,
  response: PeerResponse,
): string | null {
  const { log, local } = context;
  const id = { "remote-peer-id": hexId(peerId) };
  switch (response.status) {
    case 204:
      return null;
    case 403:
      // etcd also sends 403 for a misaddressed message, and a proxy may send it for other reasons.
      if (!Buffer.from(response.body).toString("latin1").includes(REMOVED_TEXT)) break;
      context.onRemoved();
      return "the member has been permanently removed from the cluster";
    case 412: {
      const text = Buffer.from(response.body).toString("latin1");
      const reason = text.replace(/\n$/, "");
      if (reason === INCOMPATIBLE_VERSION) {
        log.error("request sent was ignored by peer", id);
        return reason;
      }
      if (reason === CLUSTER_ID_MISMATCH) {
        log.error("request sent was ignored due to cluster ID mismatch", {
          ...id,
          "remote-peer-cluster-id": response.headers["x-etcd-cluster-id"] ?? "",
          "local-member-cluster-id": hexId(local.clusterId),
        });
        return reason;
      }
      return `unhandled error ${JSON.stringify(text)} when precondition failed`;
    }
  }
  const text = httpStatusText(response.status);
  return `unexpected http status ${text} while posting to ${JSON.stringify(url)}`;
}
