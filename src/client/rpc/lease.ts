// The Lease service: keys that expire unless their owner keeps renewing the lease.

import { Errors } from "../../wire/errors.ts";
import type {
  LeaseGrantRequestInit,
  LeaseGrantResponse,
  LeaseKeepAliveRequestInit,
  LeaseKeepAliveResponse,
  LeaseLeasesResponse,
  LeaseRevokeRequestInit,
  LeaseRevokeResponse,
  LeaseTimeToLiveRequestInit,
  LeaseTimeToLiveResponse,
} from "../../wire/generated/codecs/rpc-lease.ts";
import {
  LeaseGrantRequest_DESCRIPTOR,
  LeaseGrantResponse_DESCRIPTOR,
  LeaseKeepAliveRequest_DESCRIPTOR,
  LeaseKeepAliveResponse_DESCRIPTOR,
  LeaseLeasesRequest_DESCRIPTOR,
  LeaseLeasesResponse_DESCRIPTOR,
  LeaseRevokeRequest_DESCRIPTOR,
  LeaseRevokeResponse_DESCRIPTOR,
  LeaseTimeToLiveRequest_DESCRIPTOR,
  LeaseTimeToLiveResponse_DESCRIPTOR,
} from "../../wire/generated/descriptors/rpc-lease.ts";
import { LeasePaths } from "../../wire/generated/paths/lease.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { CallOptions, Calls, MessageStream, UnaryMethod } from "./call-engine.ts";
import { streamMethod, unaryMethod } from "./methods.ts";

const leaseGrant = unaryMethod(
  LeasePaths.LeaseGrant,
  "write",
  LeaseGrantRequest_DESCRIPTOR,
  LeaseGrantResponse_DESCRIPTOR,
);
const leaseRevoke = unaryMethod(
  LeasePaths.LeaseRevoke,
  "write",
  LeaseRevokeRequest_DESCRIPTOR,
  LeaseRevokeResponse_DESCRIPTOR,
);
const leaseTimeToLive = unaryMethod(
  LeasePaths.LeaseTimeToLive,
  "read",
  LeaseTimeToLiveRequest_DESCRIPTOR,
  LeaseTimeToLiveResponse_DESCRIPTOR,
);
const leaseLeases = unaryMethod(
  LeasePaths.LeaseLeases,
  "read",
  LeaseLeasesRequest_DESCRIPTOR,
  LeaseLeasesResponse_DESCRIPTOR,
);
const keepAlive = {
  ...streamMethod(
    LeasePaths.LeaseKeepAlive,
    LeaseKeepAliveRequest_DESCRIPTOR,
    LeaseKeepAliveResponse_DESCRIPTOR,
  ),
  isRetryable: true,
} as const;
/** A single renewal, which is retried like a read. */
const keepAliveOnce: UnaryMethod<LeaseKeepAliveRequestInit, LeaseKeepAliveResponse> = {
  ...keepAlive,
  effect: "read",
  async exchange(stream, message) {
    try {
      // Keep the sending side of the stream open. If it were closed, etcd's grpc-proxy would drop
      // the response.
      stream.send(message);
      const response = await stream.next();
      if (response === undefined) throw new RpcError(Code.Unavailable, "EOF");
      return response;
    } finally {
      stream.cancel();
    }
  },
};

/** The Lease service. See `Store.lease` for a lease that is kept alive automatically. */
export class Lease {
  readonly #engine: Calls;

  constructor(engine: Calls) {
    this.#engine = engine;
  }

  /** Creates a lease. If `id` is 0, the server chooses the ID. */
  leaseGrant(request: LeaseGrantRequestInit, options?: CallOptions): Promise<LeaseGrantResponse> {
    return this.#engine.unary(leaseGrant, request, options);
  }

  /** Revokes a lease and deletes its keys. */
  leaseRevoke(
    request: LeaseRevokeRequestInit,
    options?: CallOptions,
  ): Promise<LeaseRevokeResponse> {
    return this.#engine.unary(leaseRevoke, request, options);
  }

  /** Returns a lease's remaining TTL in seconds (-1 if not found) and, if requested, its keys. */
  leaseTimeToLive(
    request: LeaseTimeToLiveRequestInit,
    options?: CallOptions,
  ): Promise<LeaseTimeToLiveResponse> {
    return this.#engine.unary(leaseTimeToLive, request, options);
  }

  /** Returns the IDs of all leases. */
  leaseLeases(options?: CallOptions): Promise<LeaseLeasesResponse> {
    return this.#engine.unary(leaseLeases, {}, options);
  }

  /**
   * Opens a stream on which each message renews a lease. The response has the new TTL; 0 if the
   * lease has expired.
   */
  leaseKeepAlive(
    options?: CallOptions,
  ): Promise<MessageStream<LeaseKeepAliveRequestInit, LeaseKeepAliveResponse>> {
    return this.#engine.stream(keepAlive, options);
  }

  /** Renews a lease once. @throws RpcError when it has expired */
  async leaseKeepAliveOnce(id: bigint, options?: CallOptions): Promise<LeaseKeepAliveResponse> {
    const response = await this.#engine.unary(keepAliveOnce, { id }, options);
    if (response.ttl <= 0) throw Errors.LeaseNotFound;
    return response;
  }
}
