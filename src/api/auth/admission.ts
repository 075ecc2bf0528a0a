// Checks the right that a method needs before it is called.

import { assert } from "../../base/assert.ts";
import type { Member } from "../../server/member.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { Caller, Method, StreamCall, UnaryCall } from "../../wire/rpc.ts";
import { RpcError } from "../../wire/status.ts";
import { errorOf } from "../send.ts";
import { METHOD_RIGHTS, type Right } from "./method-rights.ts";

/** What this needs of a member. */
type AdmissionMember = Pick<Member, "auth" | "awaitRead" | "hasLeader" | "isReadReady">;

/** Ends a call whose method has thrown. */
export type FailWith = (call: UnaryCall | StreamCall, error: unknown) => void;

/** Wraps a method so that only authorised callers reach it. */
export function withRights(
  member: AdmissionMember,
  path: string,
  method: Method,
  failWith: FailWith,
): Method {
  const right = METHOD_RIGHTS.get(path);
  assert(right !== undefined, "method missing in the table of rights", path);
  if (right === "anyone" || right === "messages") return method;
  assert(method.kind !== "bidi-stream", "stream does not check the rights for its messages", path);
  const admission = new Admission(member, path, right, failWith);
  if (method.kind === "unary") {
    return {
      kind: "unary",
      handle: (call, bytes, start, end) => {
        const refusal = admission.refuse(call);
        if (refusal === null) method.handle(call, bytes, start, end);
        else {
          admission.review(call, refusal, bytes.subarray(start, end), (request) =>
            method.handle(call, request, 0, request.length),
          );
        }
      },
    };
  }
  return {
    kind: "server-stream",
    handle: (call, bytes, start, end) => {
      const refusal = admission.refuse(call);
      if (refusal === null) return method.handle(call, bytes, start, end);
      const stream = new LateStream();
      admission.review(call, refusal, bytes.subarray(start, end), (request) => {
        if (!stream.isCancelled) stream.handler = method.handle(call, request, 0, request.length);
      });
      return stream;
    },
  };
}

/** A stream whose method may be called only after this member has caught up. */
class LateStream {
  handler: { onCancel(): void } | undefined;
  isCancelled = false;

  onCancel(): void {
    this.isCancelled = true;
    this.handler?.onCancel();
  }
}

class Admission {
  readonly #member: AdmissionMember;
  readonly #path: string;
  readonly #right: Right;
  readonly #failWith: FailWith;

  constructor(member: AdmissionMember, path: string, right: Right, failWith: FailWith) {
    this.#member = member;
    this.#path = path;
    this.#right = right;
    this.#failWith = failWith;
  }

  /** Fails a refused call, unless the caller turns out to have the right after catching up. */
  review(
    call: UnaryCall | StreamCall,
    refusal: RpcError,
    request: Uint8Array,
    handle: (request: Uint8Array) => void,
  ): void {
    if (!mayBeOutdated(this.#member)) {
      call.fail(errorOf(this.#path, refusal));
      return;
    }
    const copy = request.slice();
    const ready = (): void => {
      const again = this.refuse(call);
      try {
        if (again === null) handle(copy);
        else call.fail(errorOf(this.#path, again));
      } catch (error) {
        this.#failWith(call, error);
      }
    };
    this.#member.awaitRead({ ready, fail: (error) => call.fail(errorOf(this.#path, error)) });
  }

  /** Returns why the caller may not use the method, or null. */
  refuse(call: Caller): RpcError | null {
    const { auth } = this.#member;
    if (!auth.isEnabled) return null;
    if (this.#path === Paths.Admin.Status && !this.#member.hasLeader) return null;
    const who = auth.identify(call);
    if (who instanceof RpcError) return who;
    return this.#right === "admin" ? auth.refuseNonAdmin(who) : auth.refuseAnonymous(who);
  }
}

// A member that lags behind may wrongly reject a call: the login or the role may be in entries that
// it has not applied yet. So before it rejects a call, it applies everything that was committed
// when the call arrived, and checks again.

/** Reports whether this member's rejection may be based on stale state and can be checked again. */
export function mayBeOutdated(member: AdmissionMember): boolean {
  // Without a leader the member cannot learn the commit index.
  return !member.isReadReady && member.hasLeader;
}
