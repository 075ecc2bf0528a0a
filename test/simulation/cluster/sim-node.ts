// A simulated node: one machine and the successive member processes that run on it. It reports the
// member's activity to an observer by wrapping methods of the instance, so production code needs no
// test hooks.

import { Api } from "../../../src/api/api.ts";
import type { Logger } from "../../../src/base/log.ts";
import type { Entry } from "../../../src/raft/ready.ts";
import { createMember } from "../../../src/server/bootstrap/create-member.ts";
import type { Member } from "../../../src/server/member/member.ts";
import { type AuthOptions, DEFAULT_AUTH, type MemberOptions } from "../../../src/server/options.ts";
import type { MethodTable } from "../../../src/wire/rpc.ts";
import { SimHasher } from "../sim-hasher.ts";
import { urlOf } from "../sim-network.ts";
import type { SimMachine } from "../world.ts";

/** Thrown where the real process would exit, so that no later code runs. */
export class ProcessExit extends Error {
  override name = "ProcessEnd";
  readonly node: SimNode;
  readonly generation: number;

  constructor(node: SimNode, cause: Error) {
    super(cause.message, { cause });
    this.node = node;
    this.generation = node.generation;
  }
}

const AUTH: AuthOptions = { ...DEFAULT_AUTH, clientCertAuth: true };

export interface NodeObserver {
  /** Called before and after a member applies an entry. */
  applying(node: SimNode, entry: Entry): void;
  applied(node: SimNode, entry: Entry): void;
  /** Called when the data directory is open, before the member does anything else. */
  opened(node: SimNode): void;
  ready(node: SimNode): void;
  /** Called when the member learns that it was removed; its process exits. */
  removed(node: SimNode): void;
  /** Called when the member enters or leaves quarantine, which requires a restart. */
  restarting(node: SimNode): void;
  logged(node: SimNode, level: string, message: string, fields: object | undefined): void;
  /** Called on a fatal error. The error is also thrown, but production code may catch it. */
  exited(end: ProcessExit): void;
}

export class SimNode {
  readonly number: number;
  readonly machine: SimMachine;
  readonly observer: NodeObserver;
  options: MemberOptions;
  /** The member ID of the most recent process. */
  memberId: bigint | undefined;
  member: Member | undefined;
  methods: MethodTable | undefined;
  isReady = false;
  /** True after SIGTERM, until the process exits. */
  isStopping = false;
  /** The number of times a process has been started on this node. */
  generation = 0;
  /** True if the node must stay down, for example because it is corrupted or was removed. */
  staysDown = false;
  /** The fatal error of the most recent process that exited on its own. */
  lastError: Error | undefined;

  constructor(number: number, machine: SimMachine, options: MemberOptions, observer: NodeObserver) {
    this.number = number;
    this.machine = machine;
    this.options = options;
    this.observer = observer;
  }

  /** The member's peer URL. */
  get url(): string {
    return urlOf(this.machine.id);
  }

  get isUp(): boolean {
    return this.member !== undefined;
  }

  /** Starts a member process. Throws the startup error if the data directory is unusable. */
  start(): void {
    this.generation++;
    this.isReady = false;
    const io = this.machine.start();
    try {
      const member: Member = createMember({
        io,
        log: this.#logger(),
        options: { ...this.options, auth: AUTH },
        hasher: new SimHasher(io.clock),
        onFatal: (error) => {
          const end = new ProcessExit(this, error);
          this.observer.exited(end);
          throw end;
        },
        flushResponses: () => {},
        onRemoved: () => this.observer.removed(this),
        onRestart: () => this.observer.restarting(this),
        onReady: () => {
          this.isReady = true;
          this.observer.ready(this);
        },
      });
      this.#observe(member);
      this.member = member;
      this.memberId = member.id;
      this.methods = new Api(member, this.#logger()).methods;
      this.observer.opened(this);
      member.start();
    } catch (error) {
      this.kill();
      throw error;
    }
  }

  /** Simulates a power failure. */
  crash(): void {
    this.#clearProcess();
    this.machine.crash();
  }

  kill(): void {
    this.#clearProcess();
    this.machine.kill();
  }

  /** Shuts the member down gracefully, as on SIGTERM. */
  stop(done: () => void): void {
    const { member, generation } = this;
    if (member === undefined || this.isStopping) return;
    this.isStopping = true;
    member.stop(() => {
      if (this.generation !== generation || this.member === undefined) return;
      this.kill();
      done();
    });
  }

  #clearProcess(): void {
    this.member = undefined;
    this.methods = undefined;
    this.isReady = false;
    this.isStopping = false;
  }

  #observe(member: Member): void {
    const { loopHooks } = member;
    const { apply, applyNextPart } = loopHooks;
    let applying: Entry;
    const reportApplied = (isDone: boolean): boolean => {
      if (isDone && !member.status.isQuarantined) this.observer.applied(this, applying);
      return isDone;
    };
    loopHooks.apply = (entry) => {
      applying = entry;
      this.observer.applying(this, entry);
      return reportApplied(apply.call(loopHooks, entry));
    };
    loopHooks.applyNextPart = () => reportApplied(applyNextPart.call(loopHooks));
  }

  #logger(): Logger {
    const log = (level: string) => (message: string, fields?: object) =>
      this.observer.logged(this, level, message, fields);
    const logger: Logger = {
      debug() {},
      info: log("info"),
      warn: log("warn"),
      error: log("error"),
      named: () => logger,
    };
    return logger;
  }
}
