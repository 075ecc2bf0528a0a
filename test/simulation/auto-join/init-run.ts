// One run of `etcd init`, on an operator's machine.

import { ClusterInit, type InitOutcome } from "../../../src/additions/auto-join/init.ts";
import type { PeerRequest } from "../../../src/io/io.ts";
import { TaskScope } from "../../../src/io/task.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import type { SimMachine, SimWorld } from "../world.ts";

export const OPERATOR_MACHINE = 200n;

export interface InitRunOptions {
  /** A member's options, from which the command takes the founders and the secret. */
  readonly flags: Pick<MemberOptions, "initialCluster" | "autoJoin">;
  /** Default: longer than any test. */
  readonly timeoutMs?: number;
  /** Default: `OPERATOR_MACHINE`. A run ends the earlier one on the same machine. */
  readonly machine?: bigint;
  /** Called for each request. If it returns false, the request is not delivered. */
  readonly onRequest?: (url: string, request: PeerRequest) => boolean;
  readonly onOutcome?: (outcome: InitOutcome) => void;
}

export class InitRun {
  outcome: InitOutcome | undefined;
  waitReason = "";
  hasRequestedBootstrap = false;
  isRunning = true;
  readonly #machine: SimMachine;

  constructor(world: SimWorld, options: InitRunOptions) {
    const { flags, timeoutMs = 86_400_000, machine = OPERATOR_MACHINE, onRequest } = options;
    this.#machine = world.machine(machine);
    this.#machine.kill();
    const io = this.#machine.start();
    const request: typeof io.network.request = (url, sent, done) => {
      this.hasRequestedBootstrap ||= sent.path.includes("bootstrap");
      if (onRequest?.(url, sent) !== false) io.network.request(url, sent, done);
    };
    const init = new ClusterInit(
      { ...io, network: { request } },
      {
        initialCluster: flags.initialCluster,
        secret: flags.autoJoin?.secret,
        timeoutMs,
        onWaiting: (reason) => {
          this.waitReason = reason;
        },
      },
    );
    const finish = (outcome: InitOutcome): void => {
      this.outcome = outcome;
      this.isRunning = false;
      options.onOutcome?.(outcome);
    };
    new TaskScope().serve<InitOutcome, InitOutcome>("etcd init", init.run(), finish, {
      kind: "failed",
      reason: "canceled",
    });
  }

  /** Kills the command. The requests that it has sent still arrive. */
  interrupt(): void {
    if (this.isRunning) this.#machine.kill();
    this.isRunning = false;
  }
}
