import assert from "node:assert/strict";
import { test } from "node:test";
import { runTask } from "../../test/support/run-task.ts";
import type { PeerRequest, PeerResponse } from "../io/io.ts";
import { PeerError } from "../io/peer-error.ts";
import type { Task } from "../io/task.ts";
import type { MemberRecord } from "../state/members.ts";
import { textResponse } from "./peer-http.ts";
import { callPeer, type IncomingCall, type PeerCaller, PeerRpcServer } from "./peer-rpc.ts";

const CLUSTER_ID = 0xcn;
const CALLER_ID = 1n;
const PEER_ID = 2n;
/** Field 1,000 with the value 1, and field 1,001 with the text "x". */
const FUTURE_FIELDS = Buffer.from("c03e01ca3e0178", "hex");

/** Whatever listens at a URL. */
type Endpoint = (request: PeerRequest, done: (response: PeerResponse | PeerError) => void) => void;
type Handler = (call: IncomingCall<"Checksums">) => void;

const echo: Handler = ({ request, respond }) => respond({ samples: [{ index: request.index }] });
const unexpected = (): never => assert.fail("unexpected call");

function member(handle: Handler, { clusterId = CLUSTER_ID, memberId = PEER_ID } = {}): Endpoint {
  const server = new PeerRpcServer({
    clusterId,
    memberId,
    members: { all: () => [CALLER_ID, PEER_ID].map((id) => ({ id }) as MemberRecord) },
    unavailableReason: () => undefined,
    handlers: {
      Checksums: handle,
      Probe: unexpected,
      Report: unexpected,
      Retention: unexpected,
      Pressure: unexpected,
      StartRepair: unexpected,
      RepairProgress: unexpected,
      Diagnostics: unexpected,
      HoldLeadership: unexpected,
    },
  });
  return (request, done) => server.handle(request, done);
}

function replying(response: PeerResponse | PeerError): Endpoint {
  return (_, done) => done(response);
}

/** Passes the bodies of `endpoint`'s responses through `change`. */
function withBody(endpoint: Endpoint, change: (body: Uint8Array) => Uint8Array): Endpoint {
  return (request, done) =>
    endpoint(request, (response) =>
      done(response instanceof Error ? response : { ...response, body: change(response.body) }),
    );
}

/** Calls a peer that has one URL per endpoint. Returns the echoed index, or the error's kind. */
function call(
  endpoints: readonly Endpoint[],
  { memberId = CALLER_ID, isConnected = true } = {},
): number | string | undefined {
  const caller: PeerCaller = {
    clusterId: CLUSTER_ID,
    memberId,
    network: {
      request: (url, request, done) => endpoints[Number(url)]!(request, done),
      activeSinceMs: () => (isConnected ? 0 : undefined),
    },
  };
  const peer = { id: PEER_ID, peerUrls: endpoints.map((_, at) => `${at}`) };
  function* run(): Task<number | string | undefined> {
    const result = yield* callPeer(caller, { peer, method: "Checksums", request: { index: 64 } });
    return result instanceof PeerError ? result.kind : result.samples[0]?.index;
  }
  return runTask(run());
}

test("both sides ignore the fields of a newer version", () => {
  const extend = (body: Uint8Array = Buffer.of()) => Buffer.concat([FUTURE_FIELDS, body]);
  const peer = withBody(member(echo), extend);
  assert.equal(
    call([(request, done) => peer({ ...request, body: extend(request.body) }, done)]),
    64,
  );
});

test("an anonymous 404 is from etcd only if the peer has a Raft connection", () => {
  const notFound = replying(textResponse(404, "404 page not found"));
  assert.equal(call([notFound]), "runs-etcd");
  assert.equal(call([notFound], { isConnected: false }), "wrong-member");
  assert.equal(call([notFound, member(echo)], { isConnected: false }), 64);
});

test("a member that does not know the method is not taken for etcd", () => {
  const older: Endpoint = (request, done) =>
    member(unexpected)({ ...request, path: `${request.path}V2` }, done);
  assert.equal(call([older]), "unsupported");
});

test("another member at the peer's address does not execute the call", () => {
  assert.equal(call([member(unexpected, { clusterId: 0xdn })]), "wrong-cluster");
  assert.equal(call([member(unexpected, { memberId: 3n })]), "wrong-member");
});

test("a response that is malformed, too large or anonymous is invalid", () => {
  const large = Buffer.concat(Array(3000).fill(FUTURE_FIELDS));
  for (const body of [Buffer.of(0x12, 0xff), large]) {
    assert.equal(call([withBody(member(echo), () => body)]), "invalid-response");
  }
  assert.equal(
    call([replying({ status: 200, headers: {}, body: Buffer.of() })]),
    "invalid-response",
  );
});

test("the URLs are tried until the peer itself responds", () => {
  const failing = [
    replying(new PeerError("refused", "connection refused")),
    replying(textResponse(502, "Bad Gateway")),
    member(unexpected, { memberId: 3n }),
  ];
  assert.equal(call([...failing, member(echo)]), 64);
  assert.equal(call([member(({ reject }) => reject("busy")), unexpected]), "rejected");
  assert.equal(call([]), "local");
});

test("a handler learns the sender only if that is another member", () => {
  const senders: (bigint | undefined)[] = [];
  const peer = member((incoming) => {
    senders.push(incoming.senderId);
    echo(incoming);
  });
  for (const id of [CALLER_ID, PEER_ID, 9n]) assert.equal(call([peer], { memberId: id }), 64);
  assert.deepEqual(senders, [CALLER_ID, undefined, undefined]);
});
