// The interceptor around every gRPC method. It counts the call, applies admission control
// (server/admission/admission.ts), and converts an exception in the handler into an error response,
// so that no request can crash the member.

import { assert } from "../base/assert.ts";
import type { Logger } from "../base/log.ts";
import { Counter, Family } from "../base/metrics.ts";
import { stallMeter } from "../io/stall-meter.ts";
import type { Admission, CallDecision } from "../server/admission/admission.ts";
import { errorForMethod } from "../server/admission/lock-errors.ts";
import type { Permit } from "../server/admission/rate-limiter.ts";
import { HeldRequest, type RequestBudget } from "../server/auth/held-request.ts";
import type { ReadBarrier } from "../server/replication/reads.ts";
import { type MethodPolicy, policyOf } from "../wire/method-policy.ts";
import { ProtoError } from "../wire/protobuf/reader.ts";
import type {
  Caller,
  Method,
  StreamCall,
  StreamHandler,
  UnaryCall,
  UnaryHandler,
} from "../wire/rpc.ts";
import { RpcError } from "../wire/status.ts";
import { failWith } from "./common/send.ts";
import { ObservedUnaryCall } from "./observed-calls.ts";
import { type Cancelable, StreamMonitor, type StreamMonitorDeps } from "./stream-monitor.ts";

interface GuardDeps extends StreamMonitorDeps {
  readonly log: Logger;
  readonly reads: Pick<ReadBarrier, "wait">;
  readonly admission: Pick<Admission, "checkCallerLimits" | "checkCall" | "recheckCall">;
  readonly budget: RequestBudget;
}

/** The metric label for clients that do not send their API version. */
const UNKNOWN_VERSION = "unknown";
/**
 * Bounds the metric's label cardinality. Clients may send any string as their version, although
 * real clients use about a dozen.
 */
const MAX_VERSION_LABELS = 50;
/** A member notices within two election timeouts that it has no leader. The rest is a margin. */
const LEADER_LOSS_ELECTION_TIMEOUTS = 2.5;

export class Guard {
  readonly clientRequests: Family<Counter> = new Family(
    ["type", "client_api_version"],
    () => new Counter(),
    MAX_VERSION_LABELS,
  );
  readonly #deps: GuardDeps;
  readonly #streams: StreamMonitor;
  #lastType: "unary" | "stream" = "unary";
  #lastVersion: string | undefined;
  #lastCounter: Counter;

  constructor(deps: GuardDeps) {
    this.#deps = deps;
    this.#streams = new StreamMonitor(deps);
    this.#lastCounter = this.clientRequests.with("unary", UNKNOWN_VERSION);
  }

  wrap(path: string, method: Method): Method {
    const policy = policyOf(path);
    switch (method.kind) {
      case "unary":
        return {
          kind: "unary",
          handle: (call, bytes, start, end) =>
            this.#unary(policy, method.handle, call, bytes, start, end),
        };
      case "server-stream":
        return {
          kind: "server-stream",
          handle: (call, bytes, start, end) =>
            this.#serverStream(policy, method.handle, call, bytes, start, end),
        };
      case "bidi-stream":
        assert(
          policy.permission === "anyone" || policy.permission === "messages",
          "a bidirectional stream must check permissions per message",
          path,
        );
        return {
          kind: "bidi-stream",
          open: (call) => {
            const decision = this.#admit(policy, call, "stream");
            if (decision === "admitted")
              return this.#isolateErrors(policy, call, method.open(call));
            assert(
              decision !== "needsReadBarrier",
              "a stream was denied before its first message",
              path,
            );
            call.fail(decision);
            return { ...NOOP_CANCELABLE, onMessage() {}, onEnd() {} };
          },
        };
    }
  }

  /** Handles a unary call. This is the hot path, so it avoids allocating closures. */
  #unary(
    policy: MethodPolicy,
    handle: UnaryHandler,
    original: UnaryCall,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    stallMeter.label(policy.path, original.clientInfo);
    let call = original;
    try {
      const permit = this.#deps.admission.checkCallerLimits(policy, call, bytes, start, end);
      if (permit instanceof RpcError) {
        call.fail(permit);
        return;
      }
      if (permit !== undefined) call = releaseOnCompletion(original, permit);
      const decision = this.#admit(policy, call, "unary");
      if (decision === "admitted") handle(call, bytes, start, end);
      else if (decision !== "needsReadBarrier") call.fail(decision);
      else this.#afterReadBarrier(policy, this.#hold(call, bytes.subarray(start, end), handle));
    } catch (error) {
      this.#failWith(policy.path, call, error);
    }
  }

  #serverStream(
    policy: MethodPolicy,
    handle: ServerStreamHandler,
    call: StreamCall,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): Cancelable {
    stallMeter.label(policy.path, call.clientInfo);
    try {
      const decision = this.#admit(policy, call, "stream");
      if (decision === "admitted")
        return this.#streams.monitor(policy, call, handle(call, bytes, start, end));
      if (decision === "needsReadBarrier") {
        let stream: Cancelable | undefined;
        let isCanceled = false;
        const held = this.#hold(call, bytes.subarray(start, end), (...request) => {
          if (!isCanceled) stream = handle(...request);
        });
        this.#afterReadBarrier(policy, held);
        return this.#streams.monitor(policy, call, {
          onCancel() {
            isCanceled = true;
            stream?.onCancel();
          },
        });
      }
      call.fail(decision);
    } catch (error) {
      this.#failWith(policy.path, call, error);
    }
    return NOOP_CANCELABLE;
  }

  /**
   * Handles a call that failed its permission check, possibly because this member's auth state is
   * stale. Waits until the member has caught up as for a linearizable read (a read barrier),
   * repeats the admission check, and then handles the call.
   */
  #afterReadBarrier<Call extends UnaryCall | StreamCall>(
    policy: MethodPolicy,
    held: HeldRequest<DeniedRequest<Call>>,
  ): void {
    const { admission, reads, clock, options } = this.#deps;
    const ready = (): void => {
      timer?.cancel();
      const request = held.take();
      if (request === undefined) return;
      const { call, bytes, handle } = request;
      try {
        const decision = admission.recheckCall(policy, call);
        if (decision === "admitted") handle(call, bytes, 0, bytes.length);
        else call.fail(decision);
      } catch (error) {
        this.#failWith(policy.path, call, error);
      }
    };
    const fail = (error: RpcError): void => {
      timer?.cancel();
      held.take()?.call.fail(errorForMethod(policy.path, error));
    };
    // Just after a quorum loss, the barrier would outlast the client's timeout. A status request
    // needs no login once the member has noticed that loss.
    const timer = policy.isAdminStatus
      ? clock.after(LEADER_LOSS_ELECTION_TIMEOUTS * options.electionMs, ready)
      : undefined;
    reads.wait({ ready, fail });
  }

  #hold<Call extends UnaryCall | StreamCall>(
    call: Call,
    view: Uint8Array,
    handle: DeniedRequest<Call>["handle"],
  ): HeldRequest<DeniedRequest<Call>> {
    return new HeldRequest(
      this.#deps.budget,
      { call, bytes: new Uint8Array(view), handle },
      view.length,
    );
  }

  /** Wraps a stream so that an exception while handling a message fails only that stream. */
  #isolateErrors(policy: MethodPolicy, call: StreamCall, handler: StreamHandler): StreamHandler {
    const { path } = policy;
    const monitored = this.#streams.monitor(policy, call, handler);
    const abort = (error: unknown): void => {
      // The transport reports malformed messages itself.
      if (error instanceof ProtoError) throw error;
      this.#failWith(path, call, error);
      monitored.onCancel();
    };
    return {
      onMessage(bytes, start, end) {
        stallMeter.label(path, call.clientInfo);
        try {
          handler.onMessage(bytes, start, end);
        } catch (error) {
          abort(error);
        }
      },
      onEnd() {
        try {
          handler.onEnd();
        } catch (error) {
          abort(error);
        }
      },
      onCancel: () => monitored.onCancel(),
    };
  }

  /** Fails the call. A malformed request gets the same error as in grpc-go. */
  #failWith(path: string, call: UnaryCall | StreamCall, error: unknown): void {
    failWith(this.#deps, path, call, error);
  }

  /** Counts the call in `clientRequests`, and applies admission control. */
  #admit(policy: MethodPolicy, call: Caller, type: "unary" | "stream"): CallDecision {
    this.#count(call, type);
    return this.#deps.admission.checkCall(policy, call);
  }

  #count(call: Caller, type: "unary" | "stream"): void {
    const version = call.metadata("client-api-version");
    // Skip the lookup if the labels are the same as for the previous call, which is typical.
    if (type !== this.#lastType || version !== this.#lastVersion) {
      this.#lastType = type;
      this.#lastVersion = version;
      this.#lastCounter = this.clientRequests.with(type, version ?? UNKNOWN_VERSION);
    }
    this.#lastCounter.add();
  }
}

interface DeniedRequest<Call> {
  readonly call: Call;
  readonly bytes: Uint8Array;
  readonly handle: (call: Call, bytes: Uint8Array, start: number, end: number) => void;
}

type ServerStreamHandler = Extract<Method, { kind: "server-stream" }>["handle"];

const NOOP_CANCELABLE: Cancelable = { onCancel() {} };

/**
 * Wraps a call so that its permit is released when it ends. A permit is the share of the
 * connection's and the user's limits that a request holds while it is in flight.
 */
function releaseOnCompletion(call: UnaryCall, permit: Permit): UnaryCall {
  return new ObservedUnaryCall(call, () => permit.release());
}
