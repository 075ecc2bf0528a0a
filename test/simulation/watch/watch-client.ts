// A Watch client that behaves like the client libraries: several watchers share a stream, responses
// are routed by watch ID, and after a disconnect each watcher resumes after its last event.

import assert from "node:assert/strict";
import type { Member } from "../../../src/server/member/member.ts";
import {
  decodeWatchResponse,
  encodeWatchRequest,
  newWatchCreateRequest,
  type WatchCreateRequest,
  type WatchRequestInit,
  type WatchResponse,
} from "../../../src/wire/generated/messages/rpc-watch.ts";
import type { MethodTable, StreamHandler } from "../../../src/wire/rpc.ts";
import { FakeStream } from "../../support/fake-call.ts";
import type { Received, WatchRecord } from "./guarantees.ts";

export class ClientWatch implements WatchRecord {
  readonly request: WatchCreateRequest;
  readonly received: WatchRecord["received"] = [];
  readonly revisionAtCreate: number;
  readonly compactRevisionAtCreate: number;
  readonly floorRevisionAtCreate: number;
  completeThrough = 0;
  id: bigint | undefined;
  /** The revision from which a new watcher would continue. */
  nextRevision: number;

  constructor(request: WatchCreateRequest, member: Member) {
    this.request = request;
    this.revisionAtCreate = member.status.revision;
    this.compactRevisionAtCreate = member.mvcc.compactRevision;
    this.floorRevisionAtCreate = member.mvcc.tombstoneSummary.floorRevision;
    this.nextRevision = request.startRevision;
  }

  receive(received: Received): void {
    this.received.push(received);
    const { response } = received;
    // A fragmented response counts when its last part has arrived.
    if (response.fragment) return;
    const { revision } = response.header!;
    const last = response.events.at(-1);
    if (last !== undefined) this.nextRevision = last.kv!.modRevision + 1;
    else if (!response.canceled && (!response.created || this.request.startRevision === 0)) {
      this.nextRevision = Math.max(this.nextRevision, revision + 1);
    }
  }

  get hasEnded(): boolean {
    return this.received.at(-1)?.response.canceled === true;
  }
}

export class WatchClient {
  readonly call: FakeStream;
  /** Watchers that were requested and have not ended, by id. */
  readonly live: Map<bigint, ClientWatch> = new Map();
  readonly member: Member;
  readonly #handler: StreamHandler;
  readonly #pendingCreates: ClientWatch[] = [];
  /** As in etcd, these are canceled a second time if the client's own request was under way. */
  readonly #compactedIds = new Set<bigint>();

  constructor(member: Member, methods: MethodTable) {
    this.member = member;
    const receive = (bytes: Uint8Array): void => this.#receive(decodeWatchResponse(bytes));
    this.call = new FakeStream(receive, {}, "root");
    const method = methods.get("/etcdserverpb.Watch/Watch");
    assert.ok(method?.kind === "bidi-stream");
    this.#handler = method.open(this.call);
  }

  watch(options: Partial<WatchCreateRequest>): ClientWatch {
    const request = { ...newWatchCreateRequest(), ...options };
    const watch = new ClientWatch(request, this.member);
    this.#pendingCreates.push(watch);
    this.send({ createRequest: request });
    return watch;
  }

  cancel(id: bigint): void {
    this.send({ cancelRequest: { watchId: id } });
  }

  requestProgress(): void {
    this.send({ progressRequest: {} });
  }

  send(request: WatchRequestInit): void {
    const bytes = encodeWatchRequest(request);
    this.#handler.onMessage(bytes, 0, bytes.length);
  }

  /** Simulates a lost connection. */
  close(): void {
    this.call.isCanceled = true;
    this.#handler.onCancel();
  }

  #receive(response: WatchResponse): void {
    const { compactRevision, tombstoneSummary } = this.member.mvcc;
    const received = { response, compactRevision, floorRevision: tombstoneSummary.floorRevision };
    if (response.created) {
      const watch = this.#pendingCreates.shift();
      assert.ok(watch !== undefined, "a response for an unknown watcher");
      watch.receive(received);
      if (response.canceled) return;
      watch.id = response.watchId;
      assert.ok(!this.live.has(watch.id), `duplicate watch ID ${watch.id}`);
      this.live.set(watch.id, watch);
    } else if (response.watchId === -1n) {
      for (const watch of this.live.values()) watch.receive(received);
    } else if (!(response.canceled && this.#compactedIds.delete(response.watchId))) {
      const watch = this.live.get(response.watchId);
      assert.ok(watch !== undefined, `a response for unknown watch ID ${response.watchId}`);
      watch.receive(received);
      if (response.canceled) this.live.delete(response.watchId);
      if (response.compactRevision > 0) this.#compactedIds.add(response.watchId);
    }
  }
}
