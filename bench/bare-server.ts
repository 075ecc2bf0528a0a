// A lower bound for the CPU cost of a put in Node.js. The server writes each request to a file with
// O_DSYNC on the thread pool and then responds. It has no protocol, raft or database.
// measure-low-load.ts uses it to separate the runtime's overhead from Quorate's.
//
//   node bare-server.ts FILE PORT

import { constants, fsyncSync, openSync, write, writeFileSync } from "node:fs";
import { createServer } from "node:net";

const FILE_BYTES = 64 << 20;
const RESPONSE = new Uint8Array(60);

const [path, port] = process.argv.slice(2) as [string, string];
// Zero-filled in advance, like a WAL segment.
writeFileSync(path, new Uint8Array(FILE_BYTES));
const file = openSync(path, constants.O_WRONLY | constants.O_DSYNC);
fsyncSync(file);
let position = 0;

createServer({ noDelay: true }, (socket) => {
  const waiting: Buffer[] = [];
  let isWriting = false;
  const writeWaiting = (): void => {
    if (isWriting || waiting.length === 0) return;
    isWriting = true;
    const bytes = waiting.length === 1 ? waiting.pop()! : Buffer.concat(waiting.splice(0));
    write(file, bytes, 0, bytes.length, position, (error) => {
      if (error !== null) throw error;
      isWriting = false;
      socket.write(RESPONSE);
      writeWaiting();
    });
    position = (position + bytes.length) % FILE_BYTES;
  };
  socket.on("data", (bytes) => {
    waiting.push(bytes);
    writeWaiting();
  });
}).listen(Number(port), "127.0.0.1", () => process.send!("listening"));
