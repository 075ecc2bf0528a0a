// Reads the body of a response within a size limit, because a browser would buffer any amount of
// data until the tab crashes.

import { humanSize } from "../base/human-size.ts";

/** @fixed Holds a value of 48 MiB in base64, which is 32 times the default --max-request-bytes. */
const MAX_RESPONSE_BYTES = 64 << 20;

export class ResponseTooLargeError extends Error {
  constructor(maxBytes: number) {
    super(`The response exceeds the console's limit of ${humanSize(maxBytes)}. Use etcdctl.`);
  }
}

type Body = ReadableStream<Uint8Array> | null;

interface ReadOptions {
  readonly maxBytes?: number;
  /** Called for each chunk that arrives. */
  readonly onData?: () => void;
}

/** @throws ResponseTooLargeError, or the error of the stream */
export async function readText(
  body: Body,
  { maxBytes = MAX_RESPONSE_BYTES, onData }: ReadOptions = {},
): Promise<string> {
  let text = "";
  let sizeBytes = 0;
  const decoder = new TextDecoder();
  for await (const chunk of chunksOf(body)) {
    onData?.();
    sizeBytes += chunk.length;
    if (sizeBytes > maxBytes) throw new ResponseTooLargeError(maxBytes);
    text += decoder.decode(chunk, { stream: true });
  }
  return text + decoder.decode();
}

/** Safari cannot iterate over a stream. Leaving the loop early ends the download. */
async function* chunksOf(body: Body): AsyncGenerator<Uint8Array> {
  if (body === null) return;
  const reader = body.getReader();
  try {
    for (let next = await reader.read(); !next.done; next = await reader.read()) yield next.value;
  } finally {
    // This rejects only if the stream has failed, and that error is already being thrown.
    await reader.cancel().catch(() => {});
  }
}
