import assert from "node:assert/strict";
import { OutputChunk, type ResponseBody } from "../../src/state/range/response-body.ts";

/** Small, so that most bodies are interrupted at many places. */
const CHUNK_BYTES = 40;

/** Measures a body whose records are all in memory, and writes it twice with the same result. */
export function readBody(body: ResponseBody): Uint8Array {
  while (!body.measure());
  const bytes = writeBody(body);
  assert.equal(bytes.length, body.sizeBytes);
  body.rewind();
  assert.deepEqual(writeBody(body), bytes);
  body.close();
  return bytes;
}

function writeBody(body: ResponseBody): Uint8Array {
  const chunks: Uint8Array[] = [];
  const output = new OutputChunk();
  while (!body.isDone) {
    while (!body.measure());
    output.reset(CHUNK_BYTES);
    body.writeNext(output);
    chunks.push(new Uint8Array(output.contents));
  }
  return new Uint8Array(Buffer.concat(chunks));
}
