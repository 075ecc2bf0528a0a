import assert from "node:assert/strict";
import { test } from "node:test";
import { ResponseTooLargeError, readText } from "./response-text.ts";

/** Sends `text` in chunks of three bytes, which split characters. */
function bodyOf(text: string): ReadableStream<Uint8Array> {
  const bytes = Buffer.from(text);
  return new ReadableStream({
    start(controller) {
      for (let at = 0; at < bytes.length; at += 3) controller.enqueue(bytes.subarray(at, at + 3));
      controller.close();
    },
  });
}

test("a body is read up to exactly the limit", async () => {
  assert.equal(await readText(bodyOf("grüße"), { maxBytes: 7 }), "grüße");
  await assert.rejects(readText(bodyOf("grüße"), { maxBytes: 6 }), ResponseTooLargeError);
});

test("an endless body is canceled at the limit", async () => {
  let isCanceled = false;
  const body = new ReadableStream<Uint8Array>({
    pull: (controller) => controller.enqueue(new Uint8Array(100)),
    cancel() {
      isCanceled = true;
    },
  });
  await assert.rejects(readText(body, { maxBytes: 1000 }), ResponseTooLargeError);
  assert.ok(isCanceled);
});
