import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { RecordingLog } from "../../../test/support/net/peers.ts";
import type { PeerResponse } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { sleep, type Task, TaskScope } from "../../io/task.ts";
import { DEFAULT_TIMEOUTS } from "./peer-context.ts";
import { PeerMetrics } from "./peer-metrics.ts";
import { Prober } from "./prober.ts";

const MINUTE_MS = 60_000;
const HANDSHAKE_MS = 50;

/** A peer whose open connection keeps working, whatever happens to its certificate. */
class ProbedPeer {
  readonly clock = new ManualClock();
  readonly log = new RecordingLog();
  readonly metrics = new PeerMetrics();
  connectionCount = 0;
  handshakeError: PeerError | undefined;

  constructor(url: string) {
    const { clock, log, metrics } = this;
    const client = { fetch: ({ bypassesPool = false }) => this.#respond(bypassesPool) };
    const deps = { clock, log, metrics, client, timeouts: DEFAULT_TIMEOUTS };
    new Prober(deps, 2n, [url]).start(new TaskScope());
  }

  *#respond(isNewConnection: boolean): Task<PeerResponse | Error> {
    if (isNewConnection) {
      this.connectionCount++;
      yield* sleep(this.clock, HANDSHAKE_MS);
      if (this.handshakeError !== undefined) return this.handshakeError;
    }
    const body = JSON.stringify({ OK: true, Now: new Date(this.clock.wallMs()) });
    return { status: 200, headers: {}, body: Buffer.from(body) };
  }
}

test("a healthy peer costs one handshake in five minutes, which is not a round trip", () => {
  const [plain, secure] = [new ProbedPeer("http://m2:2380"), new ProbedPeer("https://m2:2380")];
  for (const { clock } of [plain, secure]) clock.advance(11 * MINUTE_MS);
  assert.deepEqual([plain.connectionCount, secure.connectionCount], [0, 2]);
  assert.equal(secure.metrics.roundTripSeconds.with("2").sum, 0);
  assert.deepEqual(secure.log.lines, []);
});

test("a certificate that expires during a connection is logged until it is replaced", () => {
  const peer = new ProbedPeer("https://m2:2380");
  const errorsDuring = (durationMs: number): Set<unknown> => {
    peer.log.lines.length = 0;
    peer.clock.advance(durationMs);
    return new Set(peer.log.lines.map(({ fields }) => fields["error"]));
  };
  peer.clock.advance(MINUTE_MS);
  peer.handshakeError = new PeerError("tls", "expired");
  assert.deepEqual(errorsDuring(5 * MINUTE_MS), new Set(["expired"]));
  assert.deepEqual(errorsDuring(10_000), new Set(["expired"]));
  peer.handshakeError = undefined;
  peer.clock.advance(10_000);
  assert.deepEqual(errorsDuring(10 * MINUTE_MS), new Set());
});
