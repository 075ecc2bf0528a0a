import assert from "node:assert/strict";
import { PassThrough } from "node:stream";
import { test } from "node:test";
import { clientNameOf } from "./remote-address.ts";

test("a client that has just disconnected has an empty name and causes no error", () => {
  // Mimics Node after a disconnect, when a request that was already read may still be served.
  const socket = Object.assign(new PassThrough(), {
    authorized: true,
    getPeerCertificate: () => null,
  });
  assert.equal(clientNameOf(socket.destroy()), "");
});
