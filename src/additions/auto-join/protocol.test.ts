import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import type { Network, PeerResponse } from "../../io/io.ts";
import { attempt, TaskScope } from "../../io/task.ts";
import { textResponse } from "../../server/peer-http.ts";
import { JoinChannel, JoinRejection, JoinStatus } from "./protocol.ts";

const SECRET = "the secret of the cluster";
const random = new SimRandom(1);
const EVICTED = new JoinRejection(JoinStatus.Evicted, "it was evicted");

/** Returns a function that asks a peer for a member's standing, through `tamper`. */
function connect(secret: string | undefined) {
  let tamper = (response: PeerResponse): PeerResponse => response;
  const request: Network["request"] = (_url, sent, done) =>
    peer.receive(
      sent,
      (response) => queueMicrotask(() => done(tamper(response))),
      (_, finish) => finish(EVICTED),
    );
  const peer = new JoinChannel({ network: { request }, random }, secret);
  const channel = new JoinChannel({ network: { request }, random }, secret);
  return (change: typeof tamper): Promise<unknown> => {
    tamper = change;
    const query = attempt(channel.send(["http://peer:2380"], { action: "standing" }));
    return new Promise((resolve) => {
      const report = (result: unknown) => resolve((result as JoinRejection).status);
      new TaskScope().serve("query", query, report, undefined);
    });
  };
}

test("a status counts only if it is signed and belongs to its request", async () => {
  const statusWith = connect(SECRET);
  let earlier: PeerResponse | undefined;
  assert.equal(await statusWith((response) => (earlier = response)), JoinStatus.Evicted);
  for (const forge of [
    () => textResponse(JoinStatus.Evicted, "it was evicted"),
    () => textResponse(JoinStatus.Removed, "it was removed"),
    () => earlier!,
    (response: PeerResponse) => ({ ...response, status: JoinStatus.Removed }),
    (response: PeerResponse) => ({ ...response, body: Buffer.from("other") }),
  ]) {
    assert.equal(await statusWith(forge), JoinStatus.Unauthenticated);
  }
});

test("without a secret, a server that does not speak the protocol is still ignored", async () => {
  const statusWith = connect(undefined);
  assert.equal(await statusWith((response) => response), JoinStatus.Evicted);
  const stranger = () => textResponse(JoinStatus.Evicted, "conflict");
  assert.equal(await statusWith(stranger), JoinStatus.Unauthenticated);
});
