import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import { FakeConnection, SkippingClock } from "../../../test/support/fake-cluster.ts";
import { CONTEXT_DEADLINE_EXCEEDED } from "../../net/grpc/client-errors.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeAuthenticateResponse } from "../../wire/generated/messages/rpc-auth.ts";
import {
  decodeWatchRequest,
  encodeWatchResponse,
  type WatchResponseInit,
} from "../../wire/generated/messages/rpc-watch.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { statusText } from "../../wire/status-text.ts";
import { bytes } from "./bytes.ts";
import type { CallOptions } from "./call-engine.ts";
import { type ClientOptions, dial } from "./dial.ts";
import { Watcher } from "./watcher.ts";

const LOST = new RpcError(Code.Unavailable, "error reading from server: EOF");

function event(modRevision: number): WatchResponseInit {
  return { header: { revision: modRevision }, events: [{ kv: { key: bytes("k"), modRevision } }] };
}

const created = (revision: number): WatchResponseInit => ({ created: true, header: { revision } });

/** Creates a fake server that sends the given responses on successive streams. */
function serve(
  streams: (WatchResponseInit | RpcError)[][],
  overrides: Partial<ClientOptions> = {},
): {
  watcher: (startRevision?: number, options?: CallOptions) => Watcher;
  startRevisions: number[];
} {
  const startRevisions: number[] = [];
  let index = 0;
  const connection = new FakeConnection(() => encodeAuthenticateResponse({ token: "t" }), {
    async *stream({ message }) {
      const { createRequest } = decodeWatchRequest(message);
      // The fake also receives messages other than create requests.
      if (createRequest === undefined) return;
      startRevisions.push(createRequest.startRevision);
      for (const response of streams[index++] ?? []) {
        if (response instanceof RpcError) throw response;
        yield encodeWatchResponse(response);
      }
      await new Promise(() => {});
    },
  });
  const engine = dial({
    endpoints: ["a:1"],
    clock: new SkippingClock(),
    random: new SimRandom(1),
    connect: () => connection,
    ...overrides,
  });
  const watcher = (startRevision = 0, options?: CallOptions): Watcher =>
    new Watcher(engine, { key: bytes("k"), startRevision }, options);
  return { watcher, startRevisions };
}

test("after a lost stream the watcher resumes after the last revision it delivered", async () => {
  const { watcher, startRevisions } = serve([
    [created(7), event(8), event(9), LOST],
    [created(20), event(15), LOST],
    [created(20), event(21)],
  ]);
  const watch = watcher();
  const seen: (number | undefined)[] = [];
  for (let i = 0; i < 4; i++) seen.push((await watch.next())?.events[0]?.kv?.modRevision);
  assert.deepEqual(seen, [8, 9, 15, 21]);
  assert.deepEqual(startRevisions, [0, 10, 16]);
});

test("after a stream lost before any event the watcher resumes where it began", async () => {
  const { watcher, startRevisions } = serve([[created(7), LOST], [LOST], [created(9), event(10)]]);
  await watcher().next();
  assert.deepEqual(startRevisions, [0, 8, 8]);
});

test("a watcher renews an expired token, up to a limit", async () => {
  const rejected: WatchResponseInit = {
    created: true,
    canceled: true,
    watchId: -1n,
    cancelReason: statusText(Errors.InvalidAuthToken),
  };
  const streams = [[created(7), event(8), LOST], [rejected], [created(9), event(9)]];
  const root = { username: "root", password: "pw" };
  const { watcher, startRevisions } = serve(streams, root);
  const watch = watcher();
  await watch.next();
  assert.equal((await watch.next())?.events.length, 1);
  assert.deepEqual(startRevisions, [0, 9, 9]);
  const always = serve(
    Array.from({ length: 50 }, () => [rejected]),
    root,
  );
  assert.equal((await always.watcher().next())?.cancelReason, rejected.cancelReason);
  const anonymous = serve([[rejected]]);
  assert.equal((await anonymous.watcher().next())?.canceled, true);
});

test("a historical watcher resumes at its start revision or last progress notification", async () => {
  const { watcher, startRevisions } = serve([
    [created(30), LOST],
    [created(30), { header: { revision: 30 } }, LOST],
    [created(31), event(31)],
  ]);
  const watch = watcher(5);
  assert.equal((await watch.next())?.header?.revision, 30);
  await watch.next();
  assert.deepEqual(startRevisions, [5, 5, 31]);
});

test("fragments are merged into one response, and a partial revision is requested again", async () => {
  /** `fragment` is true if more parts of the same response follow. */
  const part = (modRevision: number, fragment: boolean): WatchResponseInit => ({
    ...event(modRevision),
    fragment,
  });
  const { watcher, startRevisions } = serve([
    [created(7), part(8, true), part(8, false), part(9, true), LOST],
    [created(20), part(9, true), part(9, true), part(9, false)],
  ]);
  const watch = watcher();
  const counts = [(await watch.next())?.events.length, (await watch.next())?.events.length];
  assert.deepEqual(counts, [2, 3]);
  assert.deepEqual(startRevisions, [0, 9]);
});

test("a revision may have more events than the limit on function arguments", async () => {
  const events = Array.from({ length: 200_000 }, () => ({ kv: { key: bytes("k") } }));
  const header = { revision: 9 };
  const { watcher } = serve([
    [created(7), { events, header }, { events, header, fragment: true }, { events, header }],
  ]);
  const watch = watcher();
  assert.equal((await watch.next())?.events.length, events.length);
  assert.equal((await watch.next())?.events.length, 2 * events.length);
  watch.close();
});

test("leaving the loop closes the watcher, and closing ends a pending read cleanly", async () => {
  const watch = serve([[created(1), event(2), event(3)]]).watcher();
  for await (const { events } of watch) {
    assert.equal(events[0]?.kv?.modRevision, 2);
    break;
  }
  assert.equal(await watch.next(), undefined);
  const other = serve([[created(1)]]).watcher();
  const next = other.next();
  await new Promise(setImmediate);
  other.close();
  assert.equal(await next, undefined);
});

test("a cancellation by the server is reported once, then the watcher ends", async () => {
  const { watcher } = serve([[created(9), { canceled: true, compactRevision: 5 }]]);
  const watch = watcher(2);
  assert.equal((await watch.next())?.compactRevision, 5);
  assert.equal(await watch.next(), undefined);
});

test("permanent stream errors are reported as a cancellation", async () => {
  for (const error of [Errors.PermissionDenied, Errors.NoLeader]) {
    const { watcher, startRevisions } = serve([[error], [created(1), event(2)]]);
    const watch = watcher(0, { requireLeader: true });
    const response = await watch.next();
    assert.deepEqual([response?.canceled, response?.cancelReason], [true, error.message]);
    assert.equal(await watch.next(), undefined);
    assert.equal(startRevisions.length, 1);
  }
});

test("a watcher resumes after a no-leader error or an authentication timeout", async () => {
  for (const error of [Errors.NoLeader, CONTEXT_DEADLINE_EXCEEDED]) {
    const { watcher } = serve([[error], [created(1), event(2)]]);
    assert.equal((await watcher().next())?.events.length, 1);
  }
});

test("a closed watcher ends", async () => {
  const watch = serve([[created(1), event(2), event(3)]]).watcher();
  await watch.next();
  watch.close();
  assert.equal(await watch.next(), undefined);
});

test("if a watcher resumes into compacted history, staleMs counts from its last stream", async () => {
  const compacted = { canceled: true, compactRevision: 15 };
  const watch = serve([[created(7), LOST], [LOST], [created(20), compacted]]).watcher();
  await watch.next();
  assert.equal(watch.staleMs, 200);
});

test("a watcher that a learner rejects moves to another member, if there is one", async () => {
  const streams = [[Errors.NotSupportedForLearner], [created(4), event(5)]];
  const amongOthers = serve(streams, { endpoints: ["a:1", "b:1"] }).watcher();
  assert.equal((await amongOthers.next())?.events.length, 1);
  assert.equal((await serve(streams).watcher().next())?.canceled, true);
});
