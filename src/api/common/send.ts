// Helpers for sending responses outside the hot path.

import { copyOf } from "../../base/copy-bytes.ts";
import { toInternalError } from "../../server/replication/internal-error.ts";
import type { Waiter } from "../../server/replication/proposals.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { METHODS, type MethodTypes } from "../../wire/generated/services.ts";
import { decodeMessage, encodeMessage } from "../../wire/protobuf/message-codec.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import {
  type Caller,
  MAX_MESSAGE_BYTES,
  type StreamCall,
  type UnaryCall,
  type UnaryMethod,
  unary,
} from "../../wire/rpc.ts";
import { CallerError, Code, RpcError, RpcFailure } from "../../wire/status.ts";
import type { ServiceContext } from "./context.ts";

/**
 * Maximum size of a response that is encoded directly into the output buffer, without yielding to
 * the event loop. Encoding this much takes well under 1 ms.
 */
const MAX_IN_PLACE_BYTES = 256 << 10;

/** A response of up to this size never waits for memory, because waiting would take as much. */
const MAX_UNDELAYED_BYTES = 4096;

/** Reports whether to encode a response in one step, instead of streaming it with `sendFrom`. */
export function fitsInPlace(call: UnaryCall, sizeBytes: number): boolean {
  if (sizeBytes > MAX_IN_PLACE_BYTES) return false;
  return sizeBytes <= MAX_UNDELAYED_BYTES || call.isCongested !== true;
}

/**
 * The size and write functions that the protobuf generator emits for each message. `Init` is the
 * type of the plain object that they encode.
 */
export interface Encoder<Init> {
  size(message: Init): number;
  write(message: Init, target: Uint8Array, at: number): number;
}

/**
 * Fails the call and returns false if the response is too large for one message. Call this before
 * reserving memory, because a transaction with many ranges can return many times the store's size.
 */
export function checkResponseSize(call: UnaryCall | StreamCall, sizeBytes: number): boolean {
  if (sizeBytes <= MAX_MESSAGE_BYTES) return true;
  const errorMessage = `grpc: trying to send message larger than max (${sizeBytes} vs. ${MAX_MESSAGE_BYTES})`;
  call.fail(new CallerError(Code.ResourceExhausted, errorMessage));
  return false;
}

export function send<Init>(call: UnaryCall, encoder: Encoder<Init>, message: Init): void {
  const sizeBytes = encoder.size(message);
  if (!checkResponseSize(call, sizeBytes)) return;
  const at = call.reserve(sizeBytes);
  encoder.write(message, call.buffer, at);
  call.send();
}

export function sendStreamMessage<Init>(
  call: StreamCall,
  encoder: Encoder<Init>,
  message: Init,
): void {
  const sizeBytes = encoder.size(message);
  if (!checkResponseSize(call, sizeBytes)) return;
  const at = call.reserve(sizeBytes);
  encoder.write(message, call.buffer, at);
  call.sendMessage();
}

/** Sends a pre-encoded message. This costs a copy, which is fine for infrequent calls. */
export function sendBytes(call: UnaryCall, message: Uint8Array): void {
  if (!checkResponseSize(call, message.length)) return;
  const at = call.reserve(message.length);
  call.buffer.set(message, at);
  call.send();
}

/**
 * Waits for a Raft proposal to be applied, for methods that are not on the hot path. Fails the call
 * on error, and otherwise passes the outcome to a callback that sends the response.
 */
export class ProposalWaiter implements Waiter {
  /** Set by `Proposals.propose`. */
  proposedAtMs = 0;
  readonly #call: UnaryCall;
  readonly #respond: (outcome: ApplyOutcome) => void;

  constructor(call: UnaryCall, respond: (outcome: ApplyOutcome) => void) {
    this.#call = call;
    this.#respond = respond;
  }

  settle(outcome: ApplyOutcome): void {
    if (outcome.error !== null) this.#call.fail(outcome.error);
    else this.#respond(outcome);
  }

  fail(error: RpcError): void {
    this.#call.fail(error);
  }
}

/**
 * Converts a caught exception to a gRPC error and fails the call with it. A malformed request gets
 * the same error as in grpc-go.
 */
export function failWith(
  context: Pick<ServiceContext, "log">,
  method: string,
  call: Caller & { fail(error: RpcError): void },
  error: unknown,
): void {
  if (error instanceof RpcError) call.fail(error);
  else if (error instanceof RpcFailure) call.fail(error.rpcError);
  else if (error instanceof ProtoError) {
    const errorMessage = `grpc: error unmarshalling request: ${error.message}`;
    call.fail(new CallerError(Code.Internal, errorMessage));
  } else {
    const { remoteAddress } = call.clientInfo;
    call.fail(toInternalError(context.log, error, { method, "remote-addr": remoteAddress }));
  }
}

type RequestOf<Path extends keyof MethodTypes> = NonNullable<
  MethodTypes[Path]["request"]["message"]
>;

/** Sends the response of the method at `Path`. */
type Respond<Path extends keyof MethodTypes> = (
  response: NonNullable<MethodTypes[Path]["response"]["init"]>,
) => void;

/**
 * Returns the method table entry of a unary method outside the hot path. `handle` receives the
 * decoded request, which it may keep, and must either call `respond` or fail the call. The
 * transport rejects a malformed request.
 */
export function unaryRpc<Path extends keyof MethodTypes>(
  path: Path,
  handle: (call: UnaryCall, request: RequestOf<Path>, respond: Respond<Path>) => void,
): [string, UnaryMethod] {
  const { request, response } = METHODS.get(path)!;
  const method = unary((call, bytes, start, end) => {
    // Copy the input, because decoded bytes are views and the transport reuses its buffer.
    const message = decodeMessage(request, copyOf(bytes, start, end));
    handle(call, message as RequestOf<Path>, (init) =>
      sendBytes(call, encodeMessage(response, init)),
    );
  });
  return [path, method];
}

/** Runs `ready` once this member has applied everything that was committed before the call. */
export function afterReadBarrier(
  { reads }: { readonly reads: ReadBarrier },
  call: UnaryCall,
  ready: () => void,
): void {
  if (reads.readyOrWait({ ready, fail: (error) => call.fail(error) })) ready();
}
