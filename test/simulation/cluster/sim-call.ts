// A unary call that passes its response or error to a callback synchronously.

import type { RpcError } from "../../../src/wire/status.ts";
import { FakeUnary } from "../watch/fake-call.ts";

export class SimCall extends FakeUnary {
  readonly #done: (response: Uint8Array | RpcError) => void;

  /** `commonName` identifies the user if authentication is enabled. */
  constructor(done: (response: Uint8Array | RpcError) => void, commonName = "root") {
    super({}, commonName);
    this.#done = done;
  }

  override send(): void {
    const isFirst = !this.isCanceled;
    super.send();
    if (isFirst) this.#done(this.buffer);
  }

  override fail(error: RpcError): void {
    const isFirst = !this.isCanceled;
    super.fail(error);
    if (isFirst) this.#done(error);
  }
}
