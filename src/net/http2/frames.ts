// HTTP/2 protocol constants and the 9-byte frame header (RFC 9113).
//
//   byte offset  0        3      4       5                                9
//                | length | type | flags | reserved bit, 31-bit stream ID | payload …

import type { OutputBuffer } from "./output-buffer.ts";

export const FrameType = {
  Data: 0,
  Headers: 1,
  Priority: 2,
  RstStream: 3,
  Settings: 4,
  PushPromise: 5,
  Ping: 6,
  GoAway: 7,
  WindowUpdate: 8,
  Continuation: 9,
} as const;

export const Flag = {
  /** On DATA and HEADERS frames: the sender has ended its side of the stream. */
  EndStream: 0x1,
  /** On SETTINGS and PING frames: acknowledges the peer's frame. */
  Ack: 0x1,
  EndHeaders: 0x4,
  Padded: 0x8,
  Priority: 0x20,
} as const;

/** The error codes of RFC 9113, section 7. */
export const ErrorCode = {
  NoError: 0,
  ProtocolError: 1,
  InternalError: 2,
  FlowControlError: 3,
  SettingsTimeout: 4,
  StreamClosed: 5,
  FrameSizeError: 6,
  RefusedStream: 7,
  Cancel: 8,
  CompressionError: 9,
  ConnectError: 10,
  EnhanceYourCalm: 11,
  InadequateSecurity: 12,
  Http11Required: 13,
} as const;
export type ErrorCode = (typeof ErrorCode)[keyof typeof ErrorCode];

/** The RFC's names for the error codes, in numeric order. */
const ERROR_NAMES =
  "NO_ERROR PROTOCOL_ERROR INTERNAL_ERROR FLOW_CONTROL_ERROR SETTINGS_TIMEOUT STREAM_CLOSED " +
  "FRAME_SIZE_ERROR REFUSED_STREAM CANCEL COMPRESSION_ERROR CONNECT_ERROR ENHANCE_YOUR_CALM " +
  "INADEQUATE_SECURITY HTTP_1_1_REQUIRED";

/** Returns the name of an error code, such as "REFUSED_STREAM", or its number. */
export function errorName(code: number): string {
  return ERROR_NAMES.split(" ")[code] ?? String(code);
}

export const Setting = {
  HeaderTableSize: 1,
  EnablePush: 2,
  MaxConcurrentStreams: 3,
  InitialWindowSize: 4,
  MaxFrameSize: 5,
  MaxHeaderListSize: 6,
} as const;

/** Size of one setting: a 16-bit identifier and a 32-bit value. */
export const SETTING_BYTES = 6;

export const FRAME_HEADER_BYTES = 9;
/** gRPC prefixes each message with a compression flag (1 byte) and its length (4 bytes). */
export const MESSAGE_PREFIX_BYTES = 5;
/**
 * The default and minimum SETTINGS_MAX_FRAME_SIZE, which we use in both directions.
 * @fixed RFC 9113 defines it.
 */
export const DEFAULT_MAX_FRAME_BYTES = 16_384;
export const MAX_FRAME_PAYLOAD_BYTES = 0xff_ffff;
/** @fixed RFC 9113 defines it. */
export const DEFAULT_WINDOW_BYTES = 65_535;
export const MAX_WINDOW_BYTES = 0x7fff_ffff;
export const MAX_STREAM_ID = 0x7fff_ffff;

/** The first bytes that a client sends (RFC 9113, 3.4). */
export const PREFACE: Uint8Array = Buffer.from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");

/** A protocol violation by the peer. The connection is closed with a GOAWAY carrying `code`. */
export class ConnectionError extends Error {
  override name = "ConnectionError";
  readonly code: ErrorCode;

  constructor(code: ErrorCode, message: string) {
    super(message);
    this.code = code;
  }
}

/** Writes a frame header at `at`, and returns the offset at which the payload starts. */
export function writeFrameHeader(
  target: Uint8Array,
  at: number,
  length: number,
  type: number,
  flags: number,
  streamId: number,
): number {
  target[at] = length >>> 16;
  target[at + 1] = length >>> 8;
  target[at + 2] = length;
  target[at + 3] = type;
  target[at + 4] = flags;
  target[at + 5] = streamId >>> 24;
  target[at + 6] = streamId >>> 16;
  target[at + 7] = streamId >>> 8;
  target[at + 8] = streamId;
  return at + FRAME_HEADER_BYTES;
}

/** Writes a frame into a connection's output, copying the payload. */
export function writeFrame(
  output: OutputBuffer,
  type: number,
  flags: number,
  streamId: number,
  payload: Uint8Array,
): void {
  output.ensure(FRAME_HEADER_BYTES + payload.length);
  const at = writeFrameHeader(output.bytes, output.length, payload.length, type, flags, streamId);
  output.bytes.set(payload, at);
  output.length = at + payload.length;
}
