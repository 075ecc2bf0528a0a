// An HTTP/1.1 client that sends exactly what a test asks for and returns the response as text.

import assert from "node:assert/strict";
import { connect, type Socket } from "node:net";
import { within } from "../until.ts";

export class TextClient {
  readonly #socket: Socket;
  #text = "";
  #isClosed = false;
  #wake = (): void => {};

  constructor({ port }: { readonly port: number }) {
    this.#socket = connect(port, "127.0.0.1");
    this.#socket.setNoDelay(true);
    this.#socket.setEncoding("latin1");
    this.#socket.on("data", (text) => {
      this.#text += text;
      this.#wake();
    });
    this.#socket.on("error", () => {});
    this.#socket.on("close", () => {
      this.#isClosed = true;
      this.#wake();
    });
  }

  send(text: string | Uint8Array): void {
    this.#socket.write(text);
  }

  /** Returns the input up to `end`; the next call continues after it. */
  async until(end: string): Promise<string> {
    for (;;) {
      const at = this.#text.indexOf(end);
      if (at >= 0) {
        const found = this.#text.slice(0, at + end.length);
        this.#text = this.#text.slice(at + end.length);
        return found;
      }
      assert.ok(!this.#isClosed, `closed before ${JSON.stringify(end)}: ${this.#text}`);
      await this.#waitForInput();
    }
  }

  /** Stops reading. */
  pause(): void {
    this.#socket.pause();
  }

  async untilClosed(): Promise<string> {
    while (!this.#isClosed) await this.#waitForInput();
    return this.#text;
  }

  destroy(): void {
    this.#socket.destroy();
  }

  #waitForInput(): Promise<void> {
    const change = new Promise<void>((resolve) => {
      this.#wake = resolve;
    });
    return within(change, "more input, or the end of the connection");
  }
}
