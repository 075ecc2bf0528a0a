// A fake socket for an unauthenticated client. It lets a test control packet boundaries and observe
// when the server stops reading.

import { Duplex } from "node:stream";
import { endpointsOf, type Listener } from "../../../src/net/server/listener.ts";

/** The server is considered paused after this many event-loop iterations without a read. */
const MAX_IDLE_ITERATIONS = 50;

const nextIteration = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

export class FakeClientSocket extends Duplex {
  readonly remoteAddress: string = "192.0.2.1";
  readonly remotePort: number = 4711;
  readonly remoteFamily: string = "IPv4";
  /** Bytes that the server has read. */
  consumedBytes = 0;
  /** Bytes that the server has sent. */
  responseBytes = 0;
  #isReadPending = false;

  constructor() {
    super();
    this.on("error", () => {});
  }

  /** Sends packets until the server stops reading. Returns how many were read. */
  async send(packets: Iterable<Uint8Array>): Promise<number> {
    let count = 0;
    for (const packet of packets) {
      for (let iteration = 0; !this.#isReadPending && iteration < MAX_IDLE_ITERATIONS; iteration++)
        await nextIteration();
      if (!this.#isReadPending || this.destroyed) break;
      this.#isReadPending = false;
      this.consumedBytes += packet.length;
      this.push(packet);
      count++;
    }
    await this.#responsesEnded();
    return count;
  }

  /** Waits until the server has stopped responding, so that no work is left for a later test. */
  async #responsesEnded(): Promise<void> {
    for (let before = -1; before !== this.responseBytes; ) {
      before = this.responseBytes;
      for (let iteration = 0; iteration < MAX_IDLE_ITERATIONS; iteration++) await nextIteration();
    }
  }

  override _read(): void {
    this.#isReadPending = true;
  }

  override _write(chunk: Buffer, _encoding: BufferEncoding, done: () => void): void {
    this.responseBytes += chunk.length;
    done();
  }

  // The Socket methods that the servers call.

  setNoDelay(): this {
    return this;
  }

  setKeepAlive(): this {
    return this;
  }

  setTimeout(): this {
    return this;
  }

  destroySoon(): void {
    this.end(() => this.destroy());
  }
}

/** A fake listener that hands fake sockets to a server. */
export class FakeListener {
  #onSocket: ((socket: Duplex) => void) | undefined;
  readonly listener: Listener;

  constructor(url: string) {
    this.listener = {
      endpoint: endpointsOf([url])[0],
      address: "door",
      serve: (_log: unknown, onSocket: (socket: Duplex) => void) => {
        this.#onSocket = onSocket;
      },
      close() {},
    } as unknown as Listener;
  }

  connect(): FakeClientSocket {
    const client = new FakeClientSocket();
    this.#onSocket!(client);
    return client;
  }
}
