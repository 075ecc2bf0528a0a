// Audits the connection-level flow control of an HTTP/2 server or client from its peer's side.
//
// Every byte of a DATA frame, including padding, must be credited exactly once, whatever happens to
// its stream (RFC 9113, 6.9). Crediting it twice lets the peer exceed the window (CVE-2026-78663),
// and never crediting it stalls the connection in the end.

import assert from "node:assert/strict";
import fc from "fast-check";
import { readUint32 } from "../../../src/base/big-endian.ts";
import { FrameReader } from "../../../src/net/http2/frame-reader.ts";
import { DEFAULT_MAX_FRAME_BYTES, Flag, FrameType } from "../../../src/net/http2/frames.ts";
import { frame } from "./raw-client.ts";

/** More than any connection window, so credit must be returned before this much is sent. */
const MAX_UNCREDITED_BYTES = 32 << 20;
/** Leaves room in a frame for the largest padding and its length byte. */
export const MAX_CHUNK_BYTES: number = DEFAULT_MAX_FRAME_BYTES - 256;

/** The number of padding bytes, or undefined for a frame without the PADDED flag. */
export const anyPadding: fc.Arbitrary<number | undefined> = fc.option(fc.nat(255), {
  nil: undefined,
  freq: 2,
});

export class CreditLedger {
  readonly #deliver: (bytes: Buffer) => void;
  readonly #reader = new FrameReader(this);
  #sentBytes = 0;
  #creditedBytes = 0;

  /** `deliver` passes bytes to the endpoint. Create the ledger after the handshake. */
  constructor(deliver: (bytes: Buffer) => void) {
    this.#deliver = deliver;
  }

  sendData(streamId: number, data: Buffer, paddingBytes?: number, isEnd = false): void {
    const isPadded = paddingBytes !== undefined;
    const payload = isPadded
      ? Buffer.concat([Buffer.from([paddingBytes]), data, Buffer.alloc(paddingBytes)])
      : data;
    const flags = (isPadded ? Flag.Padded : 0) | (isEnd ? Flag.EndStream : 0);
    this.#sentBytes += payload.length;
    this.#deliver(frame(FrameType.Data, flags, streamId, payload));
  }

  /** Takes the bytes that the endpoint has written. */
  onOutput(bytes: Uint8Array): void {
    this.#reader.push(bytes);
  }

  onFrame(type: number, _flags: number, streamId: number, bytes: Uint8Array, start: number): void {
    assert.notEqual(type, FrameType.GoAway, "the endpoint has closed the connection");
    if (type !== FrameType.WindowUpdate || streamId !== 0) return;
    this.#creditedBytes += readUint32(bytes, start);
    const excessBytes = this.#creditedBytes - this.#sentBytes;
    assert.ok(excessBytes <= 0, `credited ${excessBytes} bytes more than it received`);
  }

  /**
   * Asserts that all data has been credited. Credit is returned in batches, so this sends more data
   * on `closedStreamId` until the next batch arrives. `flush` must cause the calls of `onOutput`.
   */
  async assertSettles(closedStreamId: number, flush: () => unknown): Promise<void> {
    await flush();
    const filler = frame(FrameType.Data, 0, closedStreamId, Buffer.alloc(MAX_CHUNK_BYTES));
    const creditedBefore = this.#creditedBytes;
    while (this.#creditedBytes === creditedBefore) {
      assert.ok(this.#sentBytes - creditedBefore < MAX_UNCREDITED_BYTES, "no credit is returned");
      this.#sentBytes += MAX_CHUNK_BYTES;
      this.#deliver(filler);
      await flush();
    }
    assert.equal(this.#creditedBytes, this.#sentBytes, "some data was never credited");
  }
}
