// Charges a request that waits before its caller has logged in to the clients' memory budget.
//
// Such a request may wait for a read barrier or for bcrypt. Those queues do not shrink when a
// client disconnects, and a few kilobytes on the wire can decompress to megabytes. A queue
// therefore refers to the request only through a `HeldRequest`, which drops it if the budget evicts
// it.

import type { MemoryAccount, SharedBudget } from "../../io/shared-budget.ts";
import { networkOfRemoteAddress } from "../../net/remote-address.ts";
import { Errors } from "../../wire/errors.ts";
import type { UnaryCall } from "../../wire/rpc.ts";

/** The memory of a call and its metadata, which remains after its stream has closed. */
const CALL_BYTES = 8 * 1024;

export type RequestBudget = Pick<SharedBudget, "open">;

export class HeldRequest<
  Request extends { readonly call: Pick<UnaryCall, "fail" | "clientInfo"> },
> {
  /** Undefined once the request has been taken, or evicted, which fails its call. */
  request: Request | undefined;
  readonly #account: MemoryAccount;

  /** `sizeBytes` is the size after decompression. The owner must eventually call `take`. */
  constructor(budget: RequestBudget, request: Request, sizeBytes: number) {
    this.request = request;
    this.#account = budget.open(
      networkOfRemoteAddress(request.call.clientInfo.remoteAddress),
      this,
    );
    this.#account.charge(CALL_BYTES + sizeBytes);
  }

  /** Releases the memory, and returns the request unless it has been evicted. */
  take(): Request | undefined {
    const { request } = this;
    this.request = undefined;
    this.#account.close();
    return request;
  }

  evict(): void {
    this.take()?.call.fail(Errors.RequestTooManyRequests);
  }
}
