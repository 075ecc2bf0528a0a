// Probes a peer's health and clock every few seconds, for log warnings and the round-trip time
// metric. As in etcd, each peer has two probers: one for the raft message transport and one for the
// snapshot transport.

import type { Histogram } from "../../base/metrics.ts";
import type { PeerResponse } from "../../io/io.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import { hexId } from "./compatibility.ts";
import type { PeerContext } from "./peer-context.ts";

type RoundTripper = "ROUND_TRIPPER_RAFT_MESSAGE" | "ROUND_TRIPPER_SNAPSHOT";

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

export class Prober {
  readonly #context: PeerContext;
  readonly #name: RoundTripper;
  readonly #id: string;
  readonly #roundTripSeconds: Histogram;
  #urls: readonly string[];
  #urlIndex = 0;
  #isHealthy = false;
  #error: string | null = null;
  #roundTripMs = 0;
  #clockDriftMs = 0;

  constructor(context: PeerContext, name: RoundTripper, peerId: bigint, urls: readonly string[]) {
    this.#context = context;
    this.#name = name;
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
    for (;;) {
      yield* sleep(clock, timeouts.probeMs);
      const beganMs = clock.monotonicMs();
      const url = this.#urls[this.#urlIndex] ?? "";
      const response = yield* client.fetch({
        method: "GET",
        url,
        path: PATH,
        headers: {},
        timeoutMs: timeouts.dialMs + timeouts.readMs,
        // If true, the probe opens its own connection instead of reusing a pooled one.
        bypassesPool: this.#name === "ROUND_TRIPPER_RAFT_MESSAGE",
      });
      this.#record(response, `${url}${PATH}`, clock.monotonicMs() - beganMs);
    }
  }

  #record(response: PeerResponse | Error, url: string, roundTripMs: number): void {
    const result = response instanceof Error ? response.message : readHealth(response, url);
    if (typeof result === "string") {
      this.#isHealthy = false;
      this.#error = result;
      this.#urlIndex = (this.#urlIndex + 1) % Math.max(1, this.#urls.length);
      return;
    }
    this.#isHealthy = true;
    this.#error = null;
    const before = this.#roundTripMs || roundTripMs;
    this.#roundTripMs = (1 - NEWEST_WEIGHT) * before + NEWEST_WEIGHT * roundTripMs;
    this.#clockDriftMs = this.#context.clock.wallMs() - result.wallMs - this.#roundTripMs / 2;
  }

  *#reportPeriodically(): Task {
    for (;;) {
      yield* sleep(this.#context.clock, this.#isHealthy ? HEALTHY_REPORT_MS : UNHEALTHY_REPORT_MS);
      this.#report();
    }
  }

  #report(): void {
    const { log } = this.#context;
    const fields = { "round-tripper-name": this.#name, "remote-peer-id": this.#id };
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
