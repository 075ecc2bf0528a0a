// The RPCs that manage throttles, which rate-limit or block the requests of selected clients. See
// server/admission/throttles.ts for their enforcement.

import type { ServiceContext } from "../../api/common/context.ts";
import { afterReadBarrier, ProposalWaiter, sendBytes, unaryRpc } from "../../api/common/send.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import type { WriteAdmission } from "../../server/admission/admission.ts";
import {
  DEFAULT_THROTTLE_MS,
  encodeLimit,
  encodeSelector,
  MAX_THROTTLES,
  selectorText,
  THROTTLE_PREFIX,
  UNLIMITED,
} from "../../server/admission/throttle-keys.ts";
import type { Throttles } from "../../server/admission/throttles.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import {
  type ClientSelector,
  encodeThrottleResponse,
  type ThrottleAddRequest,
} from "../../wire/generated/messages/quorate.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { Method, UnaryCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";

/** What the throttle RPCs need from the member. */
interface ThrottleAdmin extends ServiceContext {
  readonly admission: WriteAdmission;
  readonly reads: ReadBarrier;
  readonly throttles: Pick<Throttles, "active" | "refresh">;
}

/**
 * Limits the size of a throttle's key, and the cost of matching a request against the selector.
 * @atLeast 128 An ordinary selector must fit.
 */
const MAX_SELECTOR_BYTES = 2048;
/** Upper bound of the rate and of the duration (ms), so that both fit into the stored value. */
const MAX_RATE_OR_DURATION = 1e14;

export function throttleMethods(member: ThrottleAdmin): [string, Method][] {
  return [
    unaryRpc(Paths.Admin.ThrottleAdd, (call, request) => add(member, call, request)),
    unaryRpc(Paths.Admin.ThrottleRemove, (call, request) => {
      const selector = normalize(request.selector);
      if (selector instanceof RpcError) call.fail(selector);
      else afterReadBarrier(member, call, () => remove(member, call, selector));
    }),
    unaryRpc(Paths.Admin.ThrottleList, (call) => {
      afterReadBarrier(member, call, () => sendThrottles(member, call));
    }),
  ];
}

function add(member: ThrottleAdmin, call: UnaryCall, request: ThrottleAddRequest): void {
  const { durationMs } = request;
  const writesPerSecond = rateOf(request.writesPerSecond, request.block);
  const readsPerSecond = rateOf(request.readsPerSecond, request.blockReads);
  const selector = normalize(request.selector);
  if (selector instanceof RpcError) {
    call.fail(selector);
  } else if (writesPerSecond === undefined) {
    call.fail(invalid("set either a positive writes_per_second or block"));
  } else if (readsPerSecond === undefined) {
    call.fail(invalid("set either a positive reads_per_second or block_reads"));
  } else if (writesPerSecond === UNLIMITED && readsPerSecond === UNLIMITED) {
    call.fail(invalid("set writes_per_second, block, reads_per_second or block_reads"));
  } else if (durationMs < -1 || durationMs > MAX_RATE_OR_DURATION) {
    call.fail(invalid("duration_ms is out of range"));
  } else if (!hasThrottle(member, selector) && member.throttles.active.length >= MAX_THROTTLES) {
    const message = `etcdserver: ${MAX_THROTTLES} throttles are already active; remove one first`;
    call.fail(new RpcError(Code.ResourceExhausted, message));
  } else {
    // A duration of -1 means that the throttle never expires, and 0 selects the default.
    const expiresUnixMs =
      durationMs < 0
        ? Number.POSITIVE_INFINITY
        : Math.floor(member.clock.wallMs()) + (durationMs || DEFAULT_THROTTLE_MS);
    const value = latin1Bytes(encodeLimit({ writesPerSecond, readsPerSecond, expiresUnixMs }));
    propose(
      member,
      call,
      RequestField.Put,
      encodePutRequest({ key: throttleKey(selector), value }),
    );
  }
}

/**
 * Combines a request's rate and block fields. Returns undefined if they are invalid or conflict.
 */
function rateOf(perSecond: number, isBlocked: boolean): number | undefined {
  if (perSecond === 0) return isBlocked ? 0 : UNLIMITED;
  return isBlocked || perSecond < 0 || perSecond > MAX_RATE_OR_DURATION ? undefined : perSecond;
}

function remove(member: ThrottleAdmin, call: UnaryCall, selector: ClientSelector): void {
  if (hasThrottle(member, selector)) {
    const request = encodeDeleteRangeRequest({ key: throttleKey(selector) });
    propose(member, call, RequestField.DeleteRange, request);
    return;
  }
  const active = member.throttles.active.map((throttle) => selectorText(throttle.selector));
  const hint = active.length === 0 ? "none is active" : `active: ${active.join("; ")}`;
  const message = `etcdserver: no throttle has the selector ${selectorText(selector)} (${hint})`;
  call.fail(new RpcError(Code.NotFound, message));
}

/** Proposes a write to a throttle's key, and responds with the resulting list of throttles. */
function propose(member: ThrottleAdmin, call: UnaryCall, field: number, body: Uint8Array): void {
  const waiter = new ProposalWaiter(call, () => sendThrottles(member, call));
  member.admission.writeMessage(call, field, body, waiter);
}

function sendThrottles(member: ThrottleAdmin, call: UnaryCall): void {
  const { throttles } = member;
  // Reload the throttles from their keys now. Otherwise the list could be outdated, because the
  // member reloads them only after it has applied a whole batch of Raft entries, and the current
  // batch may still be in progress.
  throttles.refresh();
  const header = member.headers.encode();
  sendBytes(call, encodeThrottleResponse({ header, throttles: throttles.active }));
}

function hasThrottle({ throttles }: ThrottleAdmin, selector: ClientSelector): boolean {
  throttles.refresh();
  const name = encodeSelector(selector);
  return throttles.active.some((throttle) => encodeSelector(throttle.selector) === name);
}

function throttleKey(selector: ClientSelector): Uint8Array {
  return latin1Bytes(THROTTLE_PREFIX + encodeSelector(selector));
}

/**
 * Validates a selector, and rewrites its address to the form in which the server records client
 * addresses, so that the two can be compared.
 */
function normalize(selector: ClientSelector | undefined): ClientSelector | RpcError {
  const sizeBytes = selector === undefined ? 0 : encodeSelector(selector).length;
  if (selector === undefined || sizeBytes === 0) {
    return invalid("select clients by user, certificate name, address or agent");
  }
  if (sizeBytes > MAX_SELECTOR_BYTES) return invalid("the selector is too long");
  // "@" is the address of clients on a Unix socket.
  if (selector.address === "" || selector.address === "@") return selector;
  const address = canonicalIp(selector.address);
  if (address !== undefined) return { ...selector, address };
  return invalid(`${JSON.stringify(selector.address)} is not an IP address without a port`);
}

/** Returns "10.0.0.7" or "[fd00::7]", or undefined if `text` is not an IP address. */
function canonicalIp(text: string): string | undefined {
  const ipv6 = /^\[?([\da-f]*:[\da-f:]*)\]?$/i.exec(text)?.[1];
  if (ipv6 === undefined && !/^\d+(\.\d+){3}$/.test(text)) return undefined;
  const url = `http://${ipv6 === undefined ? text : `[${ipv6}]`}`;
  return URL.canParse(url) ? new URL(url).hostname : undefined;
}

function invalid(reason: string): RpcError {
  return new RpcError(Code.InvalidArgument, `etcdserver: invalid throttle: ${reason}`);
}
