// Tells an audited call what its write did. The effect comes from the applied entry and not from
// the response, so it is known even if the client has disconnected or the response is an error.

import type { ApplyOutcome } from "../../state/outcome.ts";
import type { RequestEffect } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import type { Waiter } from "../replication/proposals.ts";

export class EffectReporter implements Waiter {
  readonly #waiter: Waiter;
  readonly #onEffect: (effect: RequestEffect) => void;

  constructor(waiter: Waiter, onEffect: (effect: RequestEffect) => void) {
    this.#waiter = waiter;
    this.#onEffect = onEffect;
  }

  get proposedAtMs(): number {
    return this.#waiter.proposedAtMs!;
  }

  set proposedAtMs(proposedAtMs: number) {
    this.#waiter.proposedAtMs = proposedAtMs;
  }

  settle(outcome: ApplyOutcome): void {
    const { revision, previousRevision, txn } = outcome;
    const createdRevision = revision > previousRevision ? revision : 0;
    this.#onEffect({ createdRevision, succeeded: txn?.succeeded });
    this.#waiter.settle(outcome);
  }

  fail(error: RpcError): void {
    this.#waiter.fail(error);
  }
}
