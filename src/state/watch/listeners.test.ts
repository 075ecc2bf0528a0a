import assert from "node:assert/strict";
import { test } from "node:test";
import { type KeyEvent, KeyListeners } from "./listeners.ts";

const bytes = new Uint8Array(0);

function eventOf(key: string, revision: number): KeyEvent {
  return { key, revision, tombstone: false, bytes, start: 0, end: 0 };
}

function callAll(listeners: KeyListeners): void {
  while (listeners.hasPending) listeners.step();
}

test("thousands of listeners are called in steps, each once per event and in order", () => {
  const listeners = new KeyListeners();
  const count = 5000;
  const received: number[][] = Array.from({ length: count }, () => []);
  let calls = 0;
  for (const revisions of received) {
    listeners.add("a/", "a0", (event) => {
      calls++;
      revisions.push(event!.revision);
    });
  }
  for (const revision of [2, 3]) listeners.enqueue(eventOf("a/b", revision));
  listeners.enqueue(eventOf("b", 4));
  listeners.step();
  assert.ok(calls > 0 && calls < 100, `${calls} calls in one step`);
  callAll(listeners);
  assert.deepEqual(received, new Array(count).fill([2, 3]));
});

test("an unsubscribed listener is not called, and a resubscribed one gets later events", () => {
  const listeners = new KeyListeners();
  const received: string[] = [];
  const add = (): void => {
    const stop = listeners.add("a", "a", (event) => {
      received.push(`one ${event?.revision}`);
      stop();
      add();
    });
  };
  add();
  const stopOther = listeners.add("a", "a", () => received.push("other"));
  listeners.enqueue(eventOf("a", 2));
  stopOther();
  callAll(listeners);
  listeners.enqueue(eventOf("a", 3));
  callAll(listeners);
  assert.deepEqual(received, ["one 2", "one 3"]);
});

test("when the queue overflows, listeners get a null event", () => {
  const listeners = new KeyListeners();
  const received: (number | undefined)[] = [];
  listeners.add("a", undefined, (event) => received.push(event?.revision));
  for (let revision = 1; revision < 10_500; revision++) listeners.enqueue(eventOf("a", revision));
  callAll(listeners);
  assert.equal(received[0], undefined);
  assert.ok(received.length < 1000);
  assert.equal(received.at(-1), 10_499);
});
