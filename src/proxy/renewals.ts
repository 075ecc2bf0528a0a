// Coalesces lease keep-alives. Clients with the same token share one upstream stream, and
// concurrent keep-alives for the same lease share one request. If the member fails, pending
// keep-alives are resent to another member.

import type { CallEngine, CallOptions, MessageStream } from "../client/rpc/call-engine.ts";
import { Lease } from "../client/rpc/lease.ts";
import { Errors } from "../wire/errors.ts";
import type {
  LeaseKeepAliveRequestInit,
  LeaseKeepAliveResponse,
} from "../wire/generated/codecs/rpc-lease.ts";
import {
  LeaseKeepAliveRequest_DESCRIPTOR,
  LeaseKeepAliveResponse_DESCRIPTOR,
} from "../wire/generated/descriptors/rpc-lease.ts";
import { decodeMessage, encodeMessage } from "../wire/protobuf/message-codec.ts";
import type { StreamCall, StreamHandler } from "../wire/rpc.ts";
import { Code, RpcError } from "../wire/status.ts";

/** Backoff before a lost stream is reopened. */
const REOPEN_MS = 100;
/**
 * Limits the pending keep-alives per client stream. It is high because a client may have many
 * leases.
 */
const WAITING_MAX = 100_000;

interface Renewal {
  readonly response: Promise<LeaseKeepAliveResponse>;
  readonly resolve: (response: LeaseKeepAliveResponse) => void;
  readonly reject: (error: unknown) => void;
}

export class JoinedRenewals {
  readonly #members: CallEngine;
  readonly #streams = new Map<string, MemberStream>();

  constructor(members: CallEngine) {
    this.#members = members;
  }

  /** Serves a client's stream. */
  open(call: StreamCall, options: CallOptions): StreamHandler {
    const key = `${options.token} ${options.requireLeader}`;
    const stream = this.#streams.get(key) ?? new MemberStream(this.#members, options);
    this.#streams.set(key, stream);
    stream.clients++;
    let last: Promise<unknown> = Promise.resolve();
    let isOpen = true;
    let waiting = 0;
    const leave = (): void => {
      if (!isOpen) return;
      isOpen = false;
      if (--stream.clients > 0) return;
      this.#streams.delete(key);
      stream.close();
    };
    const fail = (error: unknown): void => {
      if (!isOpen) return;
      leave();
      call.fail(error instanceof RpcError ? error : new RpcError(Code.Internal, `${error}`));
    };
    const renew = async (id: bigint, before: Promise<unknown>): Promise<void> => {
      const response = await stream.renew(id);
      await before;
      waiting--;
      if (!isOpen) return;
      const bytes = encodeMessage(LeaseKeepAliveResponse_DESCRIPTOR, response);
      const at = call.reserve(bytes.length);
      call.buffer.set(bytes, at);
      call.sendMessage();
    };
    return {
      onMessage(bytes, start, end) {
        const { id } = decodeMessage(LeaseKeepAliveRequest_DESCRIPTOR, bytes, start, end);
        if (++waiting > WAITING_MAX) fail(Errors.RequestTooManyRequests);
        else last = renew(id, last).catch(fail);
      },
      onEnd() {
        void last.then(() => {
          if (isOpen) call.end();
          leave();
        });
      },
      onCancel: leave,
    };
  }
}

/** The upstream stream for all clients that have the same token. */
class MemberStream {
  clients = 0;
  readonly #members: CallEngine;
  readonly #options: CallOptions;
  /** Pending keep-alives by lease ID. */
  readonly #open = new Map<bigint, Renewal>();
  #stream: MessageStream<LeaseKeepAliveRequestInit, LeaseKeepAliveResponse> | undefined;
  #isRunning = false;
  readonly #closed = new AbortController();

  constructor(members: CallEngine, options: CallOptions) {
    this.#members = members;
    this.#options = { ...options, signal: this.#closed.signal };
  }

  close(): void {
    this.#closed.abort();
  }

  renew(id: bigint): Promise<LeaseKeepAliveResponse> {
    const open = this.#open.get(id);
    if (open !== undefined) return open.response;
    let settle!: Pick<Renewal, "resolve" | "reject">;
    const response = new Promise<LeaseKeepAliveResponse>((resolve, reject) => {
      settle = { resolve, reject };
    });
    this.#open.set(id, { ...settle, response });
    this.#stream?.send({ id });
    if (!this.#isRunning) void this.#run();
    return response;
  }

  /** Keeps a stream open until it fails permanently or the last client leaves. */
  async #run(): Promise<void> {
    this.#isRunning = true;
    while (!this.#closed.signal.aborted) {
      try {
        await this.#receive();
      } catch (error) {
        if (!(error instanceof RpcError) || error.code !== Code.Unavailable) {
          for (const { reject } of this.#open.values()) reject(error);
          this.#open.clear();
          break;
        }
      } finally {
        this.#stream = undefined;
      }
      await new Promise<void>((resolve) => void this.#members.clock.after(REOPEN_MS, resolve));
    }
    this.#isRunning = false;
  }

  async #receive(): Promise<void> {
    const stream = await new Lease(this.#members).leaseKeepAlive(this.#options);
    this.#stream = stream;
    for (const id of this.#open.keys()) stream.send({ id });
    for (let one = await stream.next(); one !== undefined; one = await stream.next()) {
      this.#open.get(one.id)?.resolve(one);
      this.#open.delete(one.id);
    }
  }
}
