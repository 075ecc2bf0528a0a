// A member on its machine, across restarts, crashes and kills. An observer sees what the member
// does. The product does not know about the observer: we wrap the methods of this one instance.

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
export class ProcessEnd extends Error {
  override name = "ProcessEnd";
  readonly node: SimNode;
  readonly life: number;

  constructor(node: SimNode, cause: Error) {
    super(cause.message, { cause });
    this.node = node;
    this.life = node.life;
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
  /** Called when the member enters or leaves quarantine and must be started again. */
  restarting(node: SimNode): void;
  logged(node: SimNode, level: string, message: string, fields: object | undefined): void;
  /**
   * Called when the process exits by itself. The error is also thrown, but the product may catch
   * it.
   */
  ended(end: ProcessEnd): void;
}

export class SimNode {
  readonly number: number;
  readonly machine: SimMachine;
  readonly observer: NodeObserver;
  options: MemberOptions;
  /** The member id of the last process. */
  memberId: bigint | undefined;
  member: Member | undefined;
  methods: MethodTable | undefined;
  isReady = false;
  /** True after SIGTERM, until the process exits. */
  isStopping = false;
  /** The number of starts. */
  life = 0;
  /**
   * True if the member must not start again: its disk is damaged, it was removed, or the run is
   * over.
   */
  isLost = false;
  /** Why the last process exited by itself. */
  lastFault: Error | undefined;

  constructor(number: number, machine: SimMachine, options: MemberOptions, observer: NodeObserver) {
    this.number = number;
    this.machine = machine;
    this.options = options;
    this.observer = observer;
  }

  /** The URL at which its peers reach it. */
  get url(): string {
    return urlOf(this.machine.id);
  }

  get isUp(): boolean {
    return this.member !== undefined;
  }

  /** @throws the product's error when the data directory cannot be used */
  start(): void {
    this.life++;
    this.isReady = false;
    const io = this.machine.start();
    try {
      const member: Member = createMember({
        world: io,
        log: this.#logger(),
        options: { ...this.options, auth: AUTH },
        hasher: new SimHasher(io.clock),
        onFatal: (error) => {
          const end = new ProcessEnd(this, error);
          this.observer.ended(end);
          throw end;
        },
        onAnswered: () => {},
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
    this.#forget();
    this.machine.crash();
  }

  kill(): void {
    this.#forget();
    this.machine.kill();
  }

  /** Stops the member as SIGTERM does. */
  stop(done: () => void): void {
    const { member, life } = this;
    if (member === undefined || this.isStopping) return;
    this.isStopping = true;
    member.stop(() => {
      if (this.life !== life || this.member === undefined) return;
      this.kill();
      done();
    });
  }

  #forget(): void {
    this.member = undefined;
    this.methods = undefined;
    this.isReady = false;
    this.isStopping = false;
  }

  #observe(member: Member): void {
    const { callbacks } = member;
    const { apply, applySlice } = callbacks;
    let applying: Entry;
    const note = (isDone: boolean): boolean => {
      if (isDone && !member.status.isQuarantined) this.observer.applied(this, applying);
      return isDone;
    };
    callbacks.apply = (entry) => {
      applying = entry;
      this.observer.applying(this, entry);
      return note(apply.call(callbacks, entry));
    };
    callbacks.applySlice = () => note(applySlice.call(callbacks));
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
