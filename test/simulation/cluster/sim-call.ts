// One unary call of a simulated client: the method's answer is passed on immediately.

import type { RpcError } from "../../../src/wire/status.ts";
import { FakeUnary } from "../watch/fake-call.ts";

export class SimCall extends FakeUnary {
  readonly #done: (response: Uint8Array | RpcError) => void;

  /** `commonName` is the user while authentication is enabled. */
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
