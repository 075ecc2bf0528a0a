// A lower bound for the CPU cost of a request in Node.js. The server optionally writes each request
// to a file with O_DSYNC on the thread pool, and then sends a fixed response. It has no protocol,
// raft or database. The benchmarks use it to separate the runtime's overhead from Quorate's.
//
//   node bare-server.ts OPTIONS_AS_JSON

import { constants, fsyncSync, openSync, readFileSync, writeFileSync, writev } from "node:fs";
import type { Socket } from "node:net";
import { createServer } from "node:tls";
import type { BareServerOptions } from "./servers.ts";

const FILE_BYTES = 64 << 20;

const { path, port, requestBytes, responseBytes, isDurable, tls } = JSON.parse(
  process.argv[2]!,
) as BareServerOptions & { readonly path: string };
const response = new Uint8Array(responseBytes);
// Zero-filled in advance, like a WAL segment.
writeFileSync(path, new Uint8Array(isDurable ? FILE_BYTES : 0));
const file = openSync(path, constants.O_WRONLY | constants.O_DSYNC);
fsyncSync(file);
let position = 0;

function serve(socket: Socket): void {
  const waiting: Buffer[] = [];
  let isWriting = false;
  let unansweredBytes = 0;
  const respond = (receivedBytes: number): void => {
    unansweredBytes += receivedBytes;
    socket.cork();
    for (; unansweredBytes >= requestBytes; unansweredBytes -= requestBytes) socket.write(response);
    socket.uncork();
  };
  const writeWaiting = (): void => {
    if (isWriting || waiting.length === 0) return;
    isWriting = true;
    writev(file, waiting.splice(0), position, (error, writtenBytes) => {
      if (error !== null) throw error;
      isWriting = false;
      position = (position + writtenBytes) % FILE_BYTES;
      respond(writtenBytes);
      writeWaiting();
    });
  };
  // The client resets the connection when it has finished.
  socket.on("error", () => {});
  socket.on("data", (bytes) => {
    if (!isDurable) return respond(bytes.length);
    waiting.push(bytes);
    writeWaiting();
  });
}

const options = {
  noDelay: true,
  cert: readFileSync(tls.certFile),
  key: readFileSync(tls.keyFile),
  // The cipher that Go clients prefer.
  ciphers: "TLS_AES_128_GCM_SHA256",
};
createServer(options, serve).listen(port, "127.0.0.1", () => process.send!("listening"));
