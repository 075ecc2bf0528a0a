// gRPC's text formats: timeouts, status messages, and grpc-go's errors for malformed calls. The
// wording must match, because some clients compare it.

import type { ProtoError } from "../../wire/protobuf/reader.ts";
import { CallerError, Code, RpcError } from "../../wire/status.ts";

/** Milliseconds in each unit of a timeout. */
export const TIMEOUT_UNIT_MS: Readonly<Record<string, number>> = {
  H: 3_600_000,
  M: 60_000,
  S: 1000,
  m: 1,
  u: 1e-3,
  n: 1e-6,
};
/** The protocol allows eight digits and a unit. */
const MAX_TIMEOUT_CHARS = 9;
/** @atLeast 128 Clients recognize etcd's errors by their full text. */
const MAX_STATUS_MESSAGE_CHARS = 4096;

/** Parses a "grpc-timeout" value into milliseconds. Returns -1 when it is malformed. */
export function parseTimeout(text: string): number {
  if (text.length > MAX_TIMEOUT_CHARS || !/^[0-9]+[HMSmun]$/.test(text)) return -1;
  return Number(text.slice(0, -1)) * TIMEOUT_UNIT_MS[text.at(-1)!]!;
}

export function malformedTimeout(text: string): RpcError {
  const quoted = JSON.stringify(text);
  let reason = `transport: timeout unit is not recognized: ${quoted}`;
  if (text.length < 2) reason = `transport: timeout string is too short: ${quoted}`;
  else if (text.length > MAX_TIMEOUT_CHARS)
    reason = `transport: timeout string is too long: ${quoted}`;
  else if (TIMEOUT_UNIT_MS[text.at(-1)!] !== undefined)
    reason = `strconv.ParseUint: parsing ${JSON.stringify(text.slice(0, -1))}: invalid syntax`;
  return new RpcError(Code.Internal, `malformed grpc-timeout: ${reason}`);
}

/** Reports whether a "content-type" is gRPC's: "application/grpc", "…+proto", "…;charset". */
export function isGrpcContentType(value: string): boolean {
  return /^application\/grpc($|[+;])/i.test(value);
}

/**
 * Encodes a "grpc-message" value. The UTF-8 bytes of "%" and of every character that is not
 * printable ASCII are written as %XX.
 */
export function percentEncode(message: string): string {
  const text =
    message.length > MAX_STATUS_MESSAGE_CHARS
      ? message.slice(0, MAX_STATUS_MESSAGE_CHARS)
      : message;
  // Fast path: only printable ASCII, without "%".
  if (/^[ -$&-~]*$/.test(text)) return text;
  let result = "";
  for (const byte of Buffer.from(text, "utf8")) {
    const isPlain = byte >= 0x20 && byte <= 0x7e && byte !== 0x25;
    result += isPlain
      ? String.fromCharCode(byte)
      : `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
  }
  return result;
}

export function unknownMethod(path: string, services: ReadonlySet<string>): RpcError {
  const name = path.startsWith("/") ? path.slice(1) : path;
  const slash = name.lastIndexOf("/");
  if (slash < 0) {
    return new RpcError(Code.Unimplemented, `malformed method name: ${JSON.stringify(path)}`);
  }
  const service = name.slice(0, slash);
  if (!services.has(service)) return new RpcError(Code.Unimplemented, `unknown service ${service}`);
  const method = name.slice(slash + 1);
  return new RpcError(Code.Unimplemented, `unknown method ${method} for service ${service}`);
}

export function unknownEncoding(encoding: string): RpcError {
  const quoted = JSON.stringify(encoding);
  return new RpcError(
    Code.Unimplemented,
    `grpc: Decompressor is not installed for grpc-encoding ${quoted}`,
  );
}

/** The error for a request message that fails to decode. */
export function unmarshalError({ message }: ProtoError): RpcError {
  return new RpcError(Code.Internal, `grpc: error unmarshalling request: ${message}`);
}

export function messageTooLarge(bytes: number, maxBytes: number): RpcError {
  return new RpcError(
    Code.ResourceExhausted,
    `grpc: received message larger than max (${bytes} vs. ${maxBytes})`,
  );
}

export function decompressedTooLarge(maxBytes: number): RpcError {
  return new RpcError(
    Code.ResourceExhausted,
    `grpc: received message after decompression larger than max ${maxBytes}`,
  );
}

export function tooLargeToSend(bytes: number, maxBytes: number): RpcError {
  return new CallerError(
    Code.ResourceExhausted,
    `grpc: trying to send message larger than max (${bytes} vs. ${maxBytes})`,
  );
}

export const compressedWithoutEncoding: RpcError = new RpcError(
  Code.Internal,
  "grpc: compressed flag set with identity or empty encoding",
);

export const deadlineExceeded: RpcError = new RpcError(
  Code.DeadlineExceeded,
  "context deadline exceeded",
);

/** The error for a request message that arrives too slowly. etcd has no such timeout. */
export const requestStalled: RpcError = new RpcError(
  Code.Canceled,
  "grpc: the request message did not arrive in time",
);
