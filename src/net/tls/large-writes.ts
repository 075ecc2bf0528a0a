// Avoids a copy in Node's TLS implementation.
//
// A TLS write never completes synchronously, so the stream buffers all further writes of an
// event-loop iteration and passes them to `_writev`. Node then concatenates them into a new
// allocation before it encrypts them. That saves system calls for small writes, but for large
// writes the copy costs more than the system calls do.

import type { Writable } from "node:stream";

/** If the buffered writes have at least this size on average, they are encrypted one by one. */
const MIN_SEPARATE_WRITE_BYTES = 32 * 1024;

/** Makes `socket` encrypt large buffered writes without concatenating them first. */
export function writeLargeBuffersSeparately(socket: Writable): void {
  const writeTogether = socket._writev!.bind(socket);
  socket._writev = (writes, done) => {
    if (socket.writableLength < writes.length * MIN_SEPARATE_WRITE_BYTES) {
      writeTogether(writes, done);
      return;
    }
    let next = 0;
    const writeNext = (error?: Error | null): void => {
      const write = writes[next++];
      if (error || write === undefined) done(error);
      else socket._write(write.chunk, write.encoding, writeNext);
    };
    writeNext();
  };
}
