// Probes every peer once a second (`Peer.Probe` in proto/peer.proto), to measure the network
// between the members and the offsets of their clocks. link-history.ts interprets the samples.
//
// Raft's heartbeats cannot replace the probes, because followers send none to each other. But where
// they arrive steadily, they show that the link works, and it is probed less often. etcd's probes
// (net/peer/prober.ts) do not tell a slow network from a slow peer. For the same reason, the link
// to a member that runs etcd is not measured.

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Clock, Network } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import type { MemberOptions } from "../../server/options.ts";
import { callPeer, type IncomingCall } from "../../server/peer-rpc.ts";
import type { MemberRecord, Members } from "../../state/members.ts";
import type { PeerLink } from "../../wire/generated/messages/quorate.ts";
import { HEARD_WITHIN_MS, type Instant, LinkHistory } from "./link-history.ts";
import type { StarvationMeter } from "./starvation-meter.ts";

/** The time between a response and the next probe, unless heartbeats are less frequent. */
const PROBE_INTERVAL_MS = 1000;
/** A suspect link is probed this many times as often, so that 5% loss shows within seconds. */
const SUSPECT_SPEEDUP = 5;
const PROBE_TIMEOUT_MS = 3000;
/**
 * The time between two probes of a link that is steady or cannot be measured. It is short enough to
 * keep the connection of the periodic requests open (net/peer/http-client.ts).
 */
const RELAXED_INTERVAL_MS = 3000;
/** @fixed it must exceed a jumbo frame, but fit into TCP's initial congestion window. */
const LARGE_PROBE_BYTES = 10_000;
const LARGE_PROBE_INTERVAL_MS = 12_000;
/** A lost heartbeat arrives with the next one at the earliest, which is a gap of two intervals. */
const MAX_HEARTBEAT_GAP_TICKS = 1.8;

assert(
  PROBE_TIMEOUT_MS + PROBE_INTERVAL_MS < HEARD_WITHIN_MS,
  "a peer that gets no responses would seem silent between two probes",
);
assert(RELAXED_INTERVAL_MS < HEARD_WITHIN_MS, "a steady peer would seem silent between two probes");

interface LinkMonitorDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly network: Pick<Network, "request" | "activeSinceMs">;
  readonly members: Pick<Members, "all" | "find">;
  readonly options: Pick<MemberOptions, "tickMs" | "peerUrls">;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly starvation: Pick<StarvationMeter, "unresponsiveMs" | "responsiveMs">;
}

export class LinkMonitor {
  readonly #deps: LinkMonitorDeps;
  readonly #startedMs: number;
  readonly #intervalMs: number;
  /** The peers that are being probed. The history is undefined if the link cannot be measured. */
  readonly #links = new KeyedMap<bigint, LinkHistory | undefined>();
  #isStarted = false;

  constructor(deps: LinkMonitorDeps) {
    this.#deps = deps;
    this.#startedMs = deps.clock.monotonicMs();
    this.#intervalMs = Math.max(PROBE_INTERVAL_MS, 2 * deps.options.tickMs);
  }

  start(): void {
    this.#isStarted = true;
    this.discoverPeers();
  }

  /** Called when the membership may have changed. */
  discoverPeers(): void {
    const { tasks, members, memberId } = this.#deps;
    if (!this.#isStarted) return;
    for (const { id } of members.all()) {
      if (id !== memberId && !this.#links.has(id)) tasks.spawn("link probes", this.#monitor(id));
    }
  }

  /** Called for each of Raft's heartbeats, and for each response to one. */
  onHeartbeat(senderId: bigint): void {
    this.#links.get(senderId)?.onHeartbeat(this.#deps.clock.monotonicMs());
  }

  handleProbe({ senderId, request, respond }: IncomingCall<"Probe">): void {
    const { atMs, wallMs, unresponsiveMs } = this.#now();
    const link = senderId === undefined ? undefined : this.#links.get(senderId);
    if (link !== undefined) {
      link.heardAtMs = atMs;
      link.unregisteredUrls = request.unregisteredUrls;
    }
    respond({
      wallMs: Math.round(wallMs),
      uptimeMs: Math.round(atMs - this.#startedMs),
      unresponsiveMs: Math.round(unresponsiveMs),
      responsiveMs: Math.round(this.#deps.starvation.responsiveMs),
    });
  }

  /** Returns the state of each link that is being measured. */
  report(): PeerLink[] {
    const now = this.#now();
    return [...this.#links].flatMap(([id, link]) => link?.report(id, now) ?? []);
  }

  /** See `LinkHistory.isResponding`. */
  isResponding(id: bigint, sinceMs: number): boolean {
    return this.#links.get(id)?.isResponding(sinceMs, this.#now()) ?? false;
  }

  /** Probes a peer for as long as it is a member. */
  *#monitor(id: bigint): Task {
    const { clock, members, options } = this.#deps;
    const newHistory = () => new LinkHistory(MAX_HEARTBEAT_GAP_TICKS * options.tickMs);
    this.#links.set(id, newHistory());
    let largeDueMs = 0;
    try {
      yield* sleep(clock, this.#intervalMs);
      for (let peer = members.find(id); peer !== undefined; peer = members.find(id)) {
        const sentMs = clock.monotonicMs();
        const link = yield* this.#probe(peer, this.#links.get(id) ?? newHistory());
        this.#links.set(id, link);
        // Send a large probe only right after a small one has returned quickly. Otherwise, a
        // timeout of the large probe would not show that its size was the cause.
        const isPrompt = clock.monotonicMs() - sentMs < PROBE_INTERVAL_MS / 4;
        if (link !== undefined && isPrompt && sentMs >= largeDueMs) {
          const result = yield* this.#send(peer, link, "large");
          const isLost = result instanceof PeerError && result.kind === "timeout";
          link.largeFailureCount = isLost ? link.largeFailureCount + 1 : 0;
          // Skip the sleep, because waiting for the timeout has already taken a whole interval.
          if (isLost) continue;
          largeDueMs = sentMs + LARGE_PROBE_INTERVAL_MS;
        }
        yield* this.#awaitNextProbe(link);
      }
    } finally {
      this.#links.delete(id);
    }
  }

  /**
   * Waits until the next probe is due. The longer wait of a steady link is split into normal
   * intervals, so that it can end early if the link stops being steady.
   */
  *#awaitNextProbe(link: LinkHistory | undefined): Task {
    const { clock } = this.#deps;
    const intervalMs = this.#intervalMs;
    const speedup = link?.isSuspect(clock.monotonicMs()) ? SUSPECT_SPEEDUP : 1;
    yield* sleep(clock, intervalMs / speedup);
    for (let dueMs = 2 * intervalMs; dueMs <= RELAXED_INTERVAL_MS; dueMs += intervalMs) {
      if (link !== undefined && !link.isSteady(clock.monotonicMs())) return;
      yield* sleep(clock, intervalMs);
    }
  }

  /**
   * Adds one probe to `link`. Returns undefined if it fails for a reason other than the network.
   */
  *#probe(peer: MemberRecord, link: LinkHistory): Task<LinkHistory | undefined> {
    const sent = this.#now();
    link.onSent(sent);
    const response = yield* this.#send(peer, link, "small");
    if (response instanceof PeerError) {
      if (!response.isUnreachable) return undefined;
      link.onFailed();
    } else {
      // Reject an absurd time, because the resulting clock offset might not fit into a report.
      if (!Number.isSafeInteger(response.wallMs)) return undefined;
      link.onResponse(sent, this.#now(), response);
    }
    return link;
  }

  #send({ id, peerUrls: urls }: MemberRecord, link: LinkHistory, size: "small" | "large") {
    const { members, memberId, options } = this.#deps;
    const { peerUrls = [] } = options;
    // An operator may omit --initial-advertise-peer-urls after the first startup, so the flag's
    // default value does not mean that this member has moved.
    const known = ["http://localhost:2380", ...(members.find(memberId)?.peerUrls ?? [])];
    const hasMoved = !peerUrls.some((url) => known.includes(url));
    return callPeer(this.#deps, {
      peer: { id, peerUrls: [urls[link.failureCount % urls.length] ?? ""] },
      method: "Probe",
      request: {
        padding: new Uint8Array(size === "large" ? LARGE_PROBE_BYTES : 0),
        unregisteredUrls: hasMoved ? peerUrls : [],
      },
      timeoutMs: size === "large" ? PROBE_INTERVAL_MS : PROBE_TIMEOUT_MS,
      isPeriodic: true,
    });
  }

  #now(): Instant {
    const { clock, starvation } = this.#deps;
    const { unresponsiveMs } = starvation;
    return { atMs: clock.monotonicMs(), wallMs: clock.wallMs(), unresponsiveMs };
  }
}
