// Probes a peer's health and clock every few seconds, for log warnings and the round-trip time
// metric. etcd probes each peer twice, over its raft message transport and over its snapshot
// transport. Here both would use the same connection, so one probe is reported under both names.
//
// An open connection keeps working after its certificate has expired or lost its trust. A probe
// therefore occasionally opens a new one, and keeps doing so for as long as that fails.

import type { Histogram } from "../../base/metrics.ts";
import type { PeerResponse } from "../../io/io.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import { hexId } from "./compatibility.ts";
import { peerAddress } from "./dial.ts";
import type { HttpClient } from "./http-client.ts";
import type { PeerContext } from "./peer-context.ts";

const ROUND_TRIPPERS = ["ROUND_TRIPPER_SNAPSHOT", "ROUND_TRIPPER_RAFT_MESSAGE"];
/** The time between two probes that test the TLS handshake, which costs both members CPU time. */
const HANDSHAKE_INTERVAL_MS: number = 5 * 60_000;

/**
 * How often the latest probe result is logged (if it shows a problem) and recorded in the metric,
 * for a healthy and for an unhealthy peer.
 */
const HEALTHY_REPORT_MS = 30_000;
const UNHEALTHY_REPORT_MS = 5_000;
/** Weight of the newest sample in the round-trip time's exponentially weighted moving average. */
const NEWEST_WEIGHT = 0.125;
const MAX_CLOCK_DRIFT_MS = 1000;

const PATH = "/raft/probing";

interface ProberContext extends Pick<PeerContext, "clock" | "log" | "metrics" | "timeouts"> {
  readonly client: Pick<HttpClient, "fetch">;
}

export class Prober {
  readonly #context: ProberContext;
  readonly #id: string;
  readonly #roundTripSeconds: Histogram;
  #urls: readonly string[];
  #urlIndex = 0;
  #isHealthy = false;
  #error: string | null = null;
  #roundTripMs = 0;
  #clockDriftMs = 0;

  constructor(context: ProberContext, peerId: bigint, urls: readonly string[]) {
    this.#context = context;
    this.#id = hexId(peerId);
    this.#urls = urls;
    this.#roundTripSeconds = context.metrics.roundTripSeconds.with(this.#id);
  }

  start(tasks: TaskScope): void {
    tasks.spawn("peer probes", this.#probePeriodically());
    tasks.spawn("peer probe reports", this.#reportPeriodically());
  }

  update(urls: readonly string[]): void {
    this.#urls = urls;
    this.#urlIndex = 0;
  }

  *#probePeriodically(): Task {
    const { client, clock, timeouts } = this.#context;
    let handshakeDueMs = clock.monotonicMs() + HANDSHAKE_INTERVAL_MS;
    for (;;) {
      yield* sleep(clock, timeouts.probeMs);
      const beganMs = clock.monotonicMs();
      const url = this.#urls[this.#urlIndex] ?? "";
      const testsHandshake = beganMs >= handshakeDueMs && peerAddress(url).isSecure;
      const response = yield* client.fetch({
        method: "GET",
        url,
        path: PATH,
        headers: {},
        timeoutMs: timeouts.dialMs + timeouts.readMs,
        bypassesPool: testsHandshake,
        isPeriodic: !testsHandshake,
      });
      const roundTripMs = testsHandshake ? undefined : clock.monotonicMs() - beganMs;
      this.#record(response, `${url}${PATH}`, roundTripMs);
      if (testsHandshake && this.#isHealthy) handshakeDueMs = beganMs + HANDSHAKE_INTERVAL_MS;
    }
  }

  /** `roundTripMs` is undefined if the probe took more than one round trip. */
  #record(response: PeerResponse | Error, url: string, roundTripMs: number | undefined): void {
    const result = response instanceof Error ? response.message : readHealth(response, url);
    if (typeof result === "string") {
      this.#isHealthy = false;
      this.#error = result;
      this.#urlIndex = (this.#urlIndex + 1) % Math.max(1, this.#urls.length);
      return;
    }
    this.#isHealthy = true;
    this.#error = null;
    if (roundTripMs === undefined) return;
    const before = this.#roundTripMs || roundTripMs;
    this.#roundTripMs = (1 - NEWEST_WEIGHT) * before + NEWEST_WEIGHT * roundTripMs;
    this.#clockDriftMs = this.#context.clock.wallMs() - result.wallMs - this.#roundTripMs / 2;
  }

  *#reportPeriodically(): Task {
    for (;;) {
      yield* sleep(this.#context.clock, this.#isHealthy ? HEALTHY_REPORT_MS : UNHEALTHY_REPORT_MS);
      for (const name of ROUND_TRIPPERS) this.#report(name);
    }
  }

  #report(name: string): void {
    const { log } = this.#context;
    const fields = { "round-tripper-name": name, "remote-peer-id": this.#id };
    const rtt = `${this.#roundTripMs}ms`;
    const error = this.#error === null ? {} : { error: this.#error };
    if (!this.#isHealthy) {
      log.warn("prober detected unhealthy status", { ...fields, rtt, ...error });
    }
    if (this.#clockDriftMs > MAX_CLOCK_DRIFT_MS) {
      const drift = { "clock-drift": `${this.#clockDriftMs}ms`, rtt };
      log.warn("prober found high clock drift", { ...fields, ...drift, ...error });
    }
    this.#roundTripSeconds.observe(this.#roundTripMs / 1000);
  }
}

/** Parses a probe response. Returns the peer's wall-clock time, or an error message. */
function readHealth(response: PeerResponse, url: string): { readonly wallMs: number } | string {
  if (response.status !== 200)
    return `got unexpected HTTP status code ${response.status} from ${url}`;
  try {
    const { OK: isOk, Now: now } = JSON.parse(Buffer.from(response.body).toString()) as {
      readonly OK?: unknown;
      readonly Now?: unknown;
    };
    const wallMs = Date.parse(String(now));
    return isOk === true && !Number.isNaN(wallMs) ? { wallMs } : "unhealthy";
  } catch (error) {
    return (error as Error).message;
  }
}
