import assert from "node:assert/strict";
import { test } from "node:test";
import { FakeStream } from "../../test/support/fake-call.ts";
import { ObservedStreamCall } from "./observed-calls.ts";

test("an observed stream reports the age of its queue", () => {
  const inner = Object.assign(new FakeStream(() => {}), { queuedAtMs: 7 });
  assert.equal(new ObservedStreamCall(inner, () => {}).queuedAtMs, 7);
});
