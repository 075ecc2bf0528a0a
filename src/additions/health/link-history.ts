// The recent probes of one peer (link-monitor.ts), and what they show about the network.
//
// TCP hides packet loss, so loss is visible only as a response that is a retransmission timeout
// late. An outage looks the same on a larger scale. One sample therefore lasts from the first
// unanswered probe to the next response, and a run of late samples is one *disruption*:
//
//   one disruption          a blip, or the start of a lasting delay
//   many disruptions        packet loss, congestion, or a link that is flapping
//   a high median           a slow link
//   no response             a link or a peer that is down
//
// A response is also late if either process was not running. Each member measures its own pauses,
// and a sample is discarded if those pauses explain most of its duration.

import { assert } from "../../base/assert.ts";
import { SILENCE_LIMIT_MS } from "../../base/health-thresholds.ts";
import { minOf } from "../../base/lists.ts";
import type { ProbeResponse } from "../../wire/generated/messages/peer.ts";
import type { PeerLink } from "../../wire/generated/messages/quorate.ts";

export const DISRUPTION_WINDOW_MS = 60_000;
/** Linux retransmits a lost packet after at least 200 ms. */
const MIN_RETRANSMISSION_MS = 180;
/**
 * The number of round trips that a probe may take without indicating packet loss. A probe needs
 * three if it has to open a TLS connection, or to wait for two other periodic requests.
 */
const MAX_NORMAL_ROUND_TRIPS = 3.5;
/**
 * Statistics cover this many of the latest samples, and need more than half of them.
 * @fixed fewer samples are no evidence
 */
const SAMPLE_COUNT = 9;
/** Covers the rounding of two wall clocks to milliseconds. */
const CLOCK_ROUNDING_MS = 2;
/**
 * A peer's probes count as still arriving if the latest one is at most this old. A peer that gets
 * no responses sends a probe every 4 s (the timeout plus the interval), and the rest is a margin
 * for late timers. The value is below `SILENCE_LIMIT_MS`, so that a full partition is never
 * reported as a one-way failure.
 */
export const HEARD_WITHIN_MS = 4500;
/** A late response makes further delays plausible for this long. */
const SLUGGISH_FOR_MS = 15_000;
/** A link is steady after this time without an irregular heartbeat or probe. */
const STEADY_AFTER_MS = 20_000;
/**
 * A longer round trip ends a link's steady state. The link is then probed more often, so that the
 * median round-trip time soon reflects a link that is becoming slow.
 */
const MAX_STEADY_ROUND_TRIP_MS = 75;

assert(HEARD_WITHIN_MS < SILENCE_LIMIT_MS, "a full partition would look like a one-way link");

/** An instant in this process. */
export interface Instant {
  /** Monotonic time. */
  readonly atMs: number;
  readonly wallMs: number;
  /** See `StarvationMeter.unresponsiveMs`. */
  readonly unresponsiveMs: number;
}

/**
 * The peer's wall clock relative to this member's monotonic clock. If this member's own wall clock
 * steps, the offsets of all peers thus change at the same instant, and no peer looks like the
 * outlier.
 */
interface ClockReading {
  readonly epochMs: number;
  readonly errorMs: number;
}

export class LinkHistory {
  /** When the peer's latest probe arrived. */
  heardAtMs: number = Number.NEGATIVE_INFINITY;
  /** The number of failed probes. It selects the peer URL, so that each failure tries the next. */
  failureCount = 0;
  /** The number of consecutive large probes that have timed out, each after a prompt small one. */
  largeFailureCount = 0;
  /** From the peer's latest probe. */
  unregisteredUrls: string[] = [];
  /** When the oldest unanswered probe was sent. */
  #waitingSince: Instant | undefined;
  #lastResponse: { readonly atMs: number; readonly response: ProbeResponse } | undefined;
  /** When the peer began to respond without a failed probe in between. */
  #responsiveSinceMs: number | undefined;
  /** True if the latest probe failed although the peer's probes were arriving when it was sent. */
  #hasFailedOneWay = false;
  #wasHeardWhenSent = false;
  #roundTripsMs: number[] = [];
  #clockReadings: ClockReading[] = [];
  #disruptions: { readonly atMs: number; delayMs: number }[] = [];
  #isDisrupted = false;
  /** When a response was last late, for any reason. */
  #lateAtMs: number = Number.NEGATIVE_INFINITY;
  readonly #maxHeartbeatGapMs: number;
  #heartbeatAtMs: number = Number.NEGATIVE_INFINITY;
  /** When a heartbeat or a probe was last late. */
  #irregularAtMs: number = Number.NEGATIVE_INFINITY;

  constructor(maxHeartbeatGapMs: number) {
    this.#maxHeartbeatGapMs = maxHeartbeatGapMs;
  }

  onHeartbeat(nowMs: number): void {
    if (nowMs - this.#heartbeatAtMs > this.#maxHeartbeatGapMs) this.#irregularAtMs = nowMs;
    this.#heartbeatAtMs = nowMs;
  }

  onSent(sent: Instant): void {
    this.#waitingSince ??= sent;
    // A probe from the peer suggests a one-way failure only if it arrived after the peer stopped
    // responding to ours. An earlier one may have come from a process that has since exited.
    const sinceMs = Math.max(this.#waitingSince.atMs, sent.atMs - HEARD_WITHIN_MS);
    this.#wasHeardWhenSent = this.heardAtMs > sinceMs;
  }

  onFailed(): void {
    this.failureCount++;
    this.#responsiveSinceMs = undefined;
    this.#hasFailedOneWay = this.#wasHeardWhenSent;
  }

  onResponse(sent: Instant, now: Instant, response: ProbeResponse): void {
    const since = this.#waitingSince ?? sent;
    const previous = this.#lastResponse;
    this.#waitingSince = undefined;
    this.#lastResponse = { atMs: now.atMs, response };
    this.#responsiveSinceMs ??= now.atMs;
    this.#hasFailedOneWay = false;
    this.#addClockReading(sent, now, response);
    if (now.atMs - since.atMs > MAX_STEADY_ROUND_TRIP_MS) this.#irregularAtMs = now.atMs;
    // The network is not to blame for the time that the peer took to start or restart.
    if (previous === undefined || response.uptimeMs < now.atMs - previous.atMs) return;
    const tookMs = now.atMs - since.atMs;
    if (tookMs >= MIN_RETRANSMISSION_MS) this.#lateAtMs = now.atMs;
    const ownMs = now.unresponsiveMs - since.unresponsiveMs;
    // Count the peer's own delays only if the latest one overlapped with this probe. A busy host
    // has many short delays, and those before the probe was sent cannot have slowed it down.
    const wasPeerLate = response.responsiveMs <= tookMs;
    const peerMs = wasPeerLate ? response.unresponsiveMs - previous.response.unresponsiveMs : 0;
    if (ownMs + peerMs <= tookMs / 2) this.#addSample(now.atMs, tookMs);
  }

  /** True if the link has had a disruption recently, so that more samples would be useful. */
  isSuspect(nowMs: number): boolean {
    return this.#recentDisruptions(nowMs).length > 0;
  }

  /** True if Raft's heartbeats show that the link works, and no probe says otherwise. */
  isSteady(nowMs: number): boolean {
    return (
      nowMs - this.#heartbeatAtMs <= this.#maxHeartbeatGapMs &&
      nowMs - this.#irregularAtMs >= STEADY_AFTER_MS &&
      this.#responsiveSinceMs !== undefined &&
      !this.isSuspect(nowMs)
    );
  }

  /**
   * Reports whether the peer counts as responding, although a request that was sent at `sinceMs`
   * has timed out. One of these must be true:
   * - The peer has responded to a probe since then.
   * - Its link is steady, and no probe is outstanding.
   * - It has recently responded late, and has been silent for less than `SILENCE_LIMIT_MS`.
   */
  isResponding(sinceMs: number, now: Instant): boolean {
    if (this.#lastResponse !== undefined && this.#lastResponse.atMs > sinceMs) return true;
    if (this.#waitingSince === undefined && this.isSteady(now.atMs)) return true;
    return now.atMs - this.#lateAtMs < SLUGGISH_FOR_MS && this.#silentMs(now) < SILENCE_LIMIT_MS;
  }

  report(memberId: bigint, now: Instant): PeerLink {
    const silentMs = this.#silentMs(now);
    const isSilent = silentMs >= SILENCE_LIMIT_MS;
    const disruptions = this.#recentDisruptions(now.atMs);
    const sortedMs = this.#roundTripsMs.toSorted((a, b) => a - b);
    const hasMedian = !isSilent && sortedMs.length > SAMPLE_COUNT / 2;
    const responsiveMs = isSilent ? 0 : now.atMs - (this.#responsiveSinceMs ?? now.atMs);
    return {
      memberId,
      dropsLargePackets: responsiveMs > 0 && this.largeFailureCount > SAMPLE_COUNT / 2,
      unregisteredUrls: this.unregisteredUrls,
      roundTripUs: hasMedian ? Math.round(1000 * sortedMs[(sortedMs.length - 1) >> 1]!) : 0,
      disruptions: disruptions.length,
      longestDisruptionMs: Math.round(
        disruptions.reduce((max, { delayMs }) => Math.max(max, delayMs), 0),
      ),
      silentMs: isSilent ? Math.round(silentMs) : 0,
      responsiveMs: Math.ceil(responsiveMs),
      responseAgeMs: Math.round(now.atMs - (this.#lastResponse?.atMs ?? now.atMs)),
      oneWay: isSilent && this.#hasFailedOneWay && now.atMs - this.heardAtMs < HEARD_WITHIN_MS,
      clockOffsetMs: isSilent ? 0 : this.#clockOffsetMs(now),
    };
  }

  #addClockReading(sent: Instant, now: Instant, { wallMs }: ProbeResponse): void {
    // As in NTP (RFC 5905, section 8), the peer read its clock at some time during the round trip.
    const halfMs = (now.atMs - sent.atMs) / 2;
    const reading = { epochMs: wallMs - (sent.atMs + halfMs), errorMs: halfMs + CLOCK_ROUNDING_MS };
    // A reading that contradicts the new one is from before a step of the peer's clock.
    const consistent = this.#clockReadings.filter(
      ({ epochMs, errorMs }) => Math.abs(epochMs - reading.epochMs) <= errorMs + reading.errorMs,
    );
    this.#clockReadings = withLatest(consistent, reading);
  }

  #addSample(atMs: number, tookMs: number): void {
    const fastestMs = minOf(this.#roundTripsMs, tookMs);
    const delayMs = tookMs - fastestMs;
    const isLate = delayMs >= MIN_RETRANSMISSION_MS && tookMs > MAX_NORMAL_ROUND_TRIPS * fastestMs;
    this.#roundTripsMs = withLatest(this.#roundTripsMs, tookMs);
    const current = this.#isDisrupted ? this.#disruptions.at(-1) : undefined;
    this.#isDisrupted = isLate;
    if (!isLate) return;
    if (current !== undefined) current.delayMs = Math.max(current.delayMs, delayMs);
    else this.#disruptions = [...this.#recentDisruptions(atMs), { atMs, delayMs }];
  }

  #recentDisruptions(nowMs: number): { readonly atMs: number; delayMs: number }[] {
    return this.#disruptions.filter(({ atMs }) => nowMs - atMs < DISRUPTION_WINDOW_MS);
  }

  /** Excludes the time for which this process could not have received a response. */
  #silentMs(now: Instant): number {
    const since = this.#waitingSince ?? now;
    return Math.max(0, now.atMs - since.atMs - (now.unresponsiveMs - since.unresponsiveMs));
  }

  /**
   * Uses the most precise recent reading. Returns 0 if it does not prove that the clocks differ.
   */
  #clockOffsetMs(now: Instant): number {
    const [best] = this.#clockReadings.toSorted((a, b) => a.errorMs - b.errorMs);
    if (best === undefined) return 0;
    const offsetMs = best.epochMs + now.atMs - now.wallMs;
    return Math.abs(offsetMs) <= best.errorMs ? 0 : Math.round(offsetMs);
  }
}

function withLatest<Sample>(samples: readonly Sample[], sample: Sample): Sample[] {
  return [...samples.slice(1 - SAMPLE_COUNT), sample];
}
