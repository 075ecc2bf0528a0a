// Checks that every call passes before its method runs: counts the client's API version, requires a
// leader if the client asks for one, and rejects what a learner or a member that has not joined
// yet may not serve. Costs little for calls without special metadata.

import { Counter, Family } from "../base/metrics.ts";
import type { Timer } from "../io/io.ts";
import { stallMeter } from "../io/stall-meter.ts";
import type { Member } from "../server/member.ts";
import { quarantined } from "../server/replication/fault.ts";
import { Errors } from "../wire/errors.ts";
import { Paths } from "../wire/generated/services.ts";
import { ProtoError } from "../wire/protobuf/reader.ts";
import type { Caller, Method, StreamCall, StreamHandler, UnaryCall } from "../wire/rpc.ts";
import { Code, RpcError } from "../wire/status.ts";
import { failWith } from "./send.ts";

/** What this needs of a member. */
type GuardMember = Pick<
  Member,
  "clock" | "hasLeader" | "isLearner" | "isQuarantined" | "log" | "options"
>;

/**
 * Methods that a learner serves. Of Range it serves only serializable reads, which `kv.ts` checks.
 */
const LEARNER_METHODS: ReadonlySet<string> = new Set<string>([
  Paths.Maintenance.Status,
  Paths.Maintenance.Snapshot,
  Paths.KV.Range,
  Paths.Admin.Usage,
  Paths.Admin.Writers,
  Paths.Admin.Forecast,
  Paths.Admin.MaintenanceLog,
  Paths.Admin.Quotas,
  Paths.Admin.Status,
  Paths.Admin.TimeSeries,
  Paths.Health.Check,
  Paths.Health.Watch,
]);
/** Label for clients that do not send their version. */
const UNKNOWN_VERSION = "unknown";
/**
 * Limits the version labels of the metric. Clients may send any text; real ones use about a dozen
 * versions.
 */
const VERSIONS_MAX = 50;

export const notJoined: RpcError = new RpcError(
  Code.Unavailable,
  "etcdserver: this member has not joined the others since its start, and tells only its status",
);

/**
 * etcd's Go client balances over all endpoints and retries a write only after this exact error,
 * which promises that the write was not attempted. With any other error, one quarantined member
 * would fail a third of the writes of every client, although the cluster has a leader.
 */
export const retryElsewhere: RpcError = new RpcError(
  Code.Unavailable,
  "there is no connection available",
);
const WRITE_METHODS: ReadonlySet<string> = new Set(
  Object.values(Paths.KV).filter(
    (path) => path !== Paths.KV.Range && path !== Paths.KV.RangeStream,
  ),
);

export class Guard {
  /**
   * True from the start of a member until it has joined its cluster. It may have been away for
   * months, so its data, users and roles must not be used.
   */
  isJoining = false;
  readonly clientRequests: Family<Counter> = new Family(
    ["type", "client_api_version"],
    () => new Counter(),
    VERSIONS_MAX,
  );
  readonly #member: GuardMember;
  readonly #leaderRequired: LeaderRequired;
  #lastType: "unary" | "stream" = "unary";
  #lastVersion: string | undefined;
  #lastCounter: Counter;

  constructor(member: GuardMember) {
    this.#member = member;
    this.#leaderRequired = new LeaderRequired(member);
    this.#lastCounter = this.clientRequests.with("unary", UNKNOWN_VERSION);
  }

  /** Wraps a method with these checks and with the handling of its errors. */
  wrap(path: string, method: Method): Method {
    const isForLearner = LEARNER_METHODS.has(path);
    switch (method.kind) {
      case "unary":
        return {
          kind: "unary",
          handle: (call, bytes, start, end) => {
            stallMeter.about(path, call.origin);
            const refusal = this.#refuse(path, call, "unary", isForLearner);
            if (refusal !== null) return void call.fail(refusal);
            try {
              method.handle(call, bytes, start, end);
            } catch (error) {
              this.failWith(path, call, error);
            }
          },
        };
      case "server-stream":
        return {
          kind: "server-stream",
          handle: (call, bytes, start, end) => {
            stallMeter.about(path, call.origin);
            const refusal = this.#refuse(path, call, "stream", isForLearner);
            try {
              if (refusal !== null) call.fail(refusal);
              else return this.#supervise(call, method.handle(call, bytes, start, end));
            } catch (error) {
              this.failWith(path, call, error);
            }
            return noStream;
          },
        };
      case "bidi-stream":
        return {
          kind: "bidi-stream",
          open: (call) => {
            const refusal = this.#refuse(path, call, "stream", isForLearner);
            if (refusal === null) {
              return this.#contained(path, call, method.open(call));
            }
            call.fail(refusal);
            return { ...noStream, onMessage() {}, onEnd() {} };
          },
        };
    }
  }

  /** Ends the stream if its client requires a leader and there has been none for too long. */
  #supervise(call: StreamCall, handler: { onCancel(): void }): { onCancel(): void } {
    if (call.metadata("hasleader") !== "true") return handler;
    const release = this.#leaderRequired.add(call, handler);
    return {
      onCancel() {
        release();
        handler.onCancel();
      },
    };
  }

  #superviseBidi(call: StreamCall, handler: StreamHandler): StreamHandler {
    if (call.metadata("hasleader") !== "true") return handler;
    return {
      ...this.#supervise(call, handler),
      onMessage: (bytes, start, end) => handler.onMessage(bytes, start, end),
      onEnd: () => handler.onEnd(),
    };
  }

  /** Wraps a stream so that an error in one of its messages ends only this stream. */
  #contained(path: string, call: StreamCall, handler: StreamHandler): StreamHandler {
    const supervised = this.#superviseBidi(call, handler);
    const giveUp = (error: unknown): void => {
      // The transport reports malformed messages itself.
      if (error instanceof ProtoError) throw error;
      this.failWith(path, call, error);
      supervised.onCancel();
    };
    return {
      onMessage(bytes, start, end) {
        stallMeter.about(path, call.origin);
        try {
          supervised.onMessage(bytes, start, end);
        } catch (error) {
          giveUp(error);
        }
      },
      onEnd() {
        try {
          supervised.onEnd();
        } catch (error) {
          giveUp(error);
        }
      },
      onCancel: () => supervised.onCancel(),
    };
  }

  /** Fails the call. A malformed request gets the same error as from grpc-go. */
  failWith(path: string, call: UnaryCall | StreamCall, error: unknown): void {
    failWith(this.#member, path, call, error);
  }

  #refuse(
    path: string,
    call: Caller,
    type: "unary" | "stream",
    isForLearner: boolean,
  ): RpcError | null {
    const version = call.metadata("client-api-version");
    // Most calls have the same labels as the previous one, which saves the lookup.
    if (type !== this.#lastType || version !== this.#lastVersion) {
      this.#lastType = type;
      this.#lastVersion = version;
      this.#lastCounter = this.clientRequests.with(type, version ?? UNKNOWN_VERSION);
    }
    this.#lastCounter.add();
    if (this.#member.isQuarantined && path !== Paths.Admin.Status) {
      return this.#member.hasLeader && WRITE_METHODS.has(path) ? retryElsewhere : quarantined;
    }
    if (this.isJoining && path !== Paths.Admin.Status) return notJoined;
    if (!isForLearner && this.#member.isLearner) return Errors.NotSupportedForLearner;
    if (!this.#member.hasLeader && call.metadata("hasleader") === "true") return Errors.NoLeader;
    return null;
  }
}

const noStream = { onCancel(): void {} };

// Streams whose client requires a leader (metadata `hasleader: true`). A watcher without events
// cannot tell a quiet cluster from a lost one. So these streams end when no leader is known for
// three election timeouts, and the client tries another member.

/** Consecutive checks without a leader before the streams end. */
const CHECKS_MAX = 3;
/** Ending so many takes half a millisecond. */
const STREAMS_PER_STEP = 200;

interface Stream {
  readonly call: StreamCall;
  readonly handler: { onCancel(): void };
}

class LeaderRequired {
  readonly #member: GuardMember;
  readonly #streams = new Set<Stream>();
  #timer: Timer | undefined;
  #leaderlessChecks = 0;

  constructor(member: GuardMember) {
    this.#member = member;
  }

  /** Supervises the stream until the returned function is called. */
  add(call: StreamCall, handler: { onCancel(): void }): () => void {
    const stream = { call, handler };
    this.#streams.add(stream);
    this.#schedule();
    return () => void this.#streams.delete(stream);
  }

  #schedule(): void {
    if (this.#timer !== undefined || this.#streams.size === 0) return;
    const { clock, options } = this.#member;
    this.#timer = clock.after(options.electionMs, () => {
      this.#leaderlessChecks = this.#member.hasLeader ? 0 : this.#leaderlessChecks + 1;
      const isLost = this.#leaderlessChecks >= CHECKS_MAX;
      if (isLost) this.#leaderlessChecks = 0;
      const left = this.#streams.values();
      const purpose = { what: "streams that require a leader", peer: null };
      clock.jobs.clients.run({ step: () => this.#checkSome(left, isLost) }, purpose, () => {
        this.#timer = undefined;
        this.#schedule();
      });
    });
  }

  /** Returns true when all streams were checked. */
  #checkSome(left: Iterator<Stream>, isLost: boolean): boolean {
    for (let count = 0; count < STREAMS_PER_STEP; count++) {
      const { value: stream, done } = left.next();
      if (done === true) return true;
      const { call, handler } = stream;
      // Streams that have ended normally are not reported, so remove them here.
      if (!isLost && !call.isCanceled) continue;
      this.#streams.delete(stream);
      if (call.isCanceled) continue;
      handler.onCancel();
      call.fail(Errors.NoLeader);
    }
    return false;
  }
}
