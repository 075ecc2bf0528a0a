// Probes every peer once a second (`Peer.Probe` in proto/peer.proto), to measure the network
// between the members and the offsets of their clocks. link-history.ts interprets the samples.
//
// Raft's heartbeats cannot serve as probes, because followers send none to each other. Neither can
// etcd's probes (net/peer/prober.ts), because they do not tell a slow network from a slow peer. For
// the same reason, the link to a member that runs etcd is not measured.

import { assert } from "../../base/assert.ts";
import type { Clock, Network } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import type { MemberRecord, Members } from "../../state/members.ts";
import type { PeerLink } from "../../wire/generated/messages/quorate.ts";
import type { MemberOptions } from "../options.ts";
import { callPeer, type IncomingCall } from "../peer-rpc.ts";
import { HEARD_WITHIN_MS, type Instant, LinkHistory } from "./link-history.ts";
import type { StarvationMeter } from "./starvation-meter.ts";

/** The time between a response and the next probe, unless heartbeats are less frequent. */
const PROBE_INTERVAL_MS = 1000;
/** A suspect link is probed this many times as often, so that 5% loss shows within seconds. */
const SUSPECT_SPEEDUP = 5;
const PROBE_TIMEOUT_MS = 3000;

assert(
  PROBE_TIMEOUT_MS + PROBE_INTERVAL_MS < HEARD_WITHIN_MS,
  "a peer that gets no responses would seem silent between two probes",
);

interface LinkMonitorDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly network: Pick<Network, "request">;
  readonly members: Pick<Members, "all" | "find">;
  readonly options: Pick<MemberOptions, "tickMs">;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly starvation: Pick<StarvationMeter, "unresponsiveMs" | "responsiveMs">;
}

export class LinkMonitor {
  readonly #deps: LinkMonitorDeps;
  readonly #startedMs: number;
  readonly #intervalMs: number;
  /** The peers that are being probed. The history is undefined if the link cannot be measured. */
  readonly #links = new Map<bigint, LinkHistory | undefined>();

  constructor(deps: LinkMonitorDeps) {
    this.#deps = deps;
    this.#startedMs = deps.clock.monotonicMs();
    this.#intervalMs = Math.max(PROBE_INTERVAL_MS, 2 * deps.options.tickMs);
  }

  start(): void {
    this.#deps.tasks.spawn("link monitor", this.#discoverPeers());
  }

  handleProbe({ senderId, respond }: IncomingCall<"Probe">): void {
    const { atMs, wallMs, unresponsiveMs } = this.#now();
    const link = senderId === undefined ? undefined : this.#links.get(senderId);
    if (link !== undefined) link.heardAtMs = atMs;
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

  *#discoverPeers(): Task {
    const { clock, tasks, members, memberId } = this.#deps;
    for (;;) {
      yield* sleep(clock, this.#intervalMs);
      for (const { id } of members.all()) {
        if (id !== memberId && !this.#links.has(id)) tasks.spawn("link probes", this.#monitor(id));
      }
    }
  }

  /** Probes a peer for as long as it is a member. */
  *#monitor(id: bigint): Task {
    const { clock, members } = this.#deps;
    this.#links.set(id, new LinkHistory());
    try {
      for (let peer = members.find(id); peer !== undefined; peer = members.find(id)) {
        const link = yield* this.#probe(peer, this.#links.get(id) ?? new LinkHistory());
        this.#links.set(id, link);
        const speedup = link?.isSuspect(clock.monotonicMs()) ? SUSPECT_SPEEDUP : 1;
        yield* sleep(clock, this.#intervalMs / speedup);
      }
    } finally {
      this.#links.delete(id);
    }
  }

  /**
   * Adds one probe to `link`. Returns undefined if it fails for a reason other than the network.
   */
  *#probe({ id, peerUrls: urls }: MemberRecord, link: LinkHistory): Task<LinkHistory | undefined> {
    const sent = this.#now();
    link.onSent(sent);
    const url = urls[link.failureCount % urls.length] ?? "";
    const response = yield* callPeer(this.#deps, {
      peer: { id, peerUrls: [url] },
      method: "Probe",
      request: {},
      timeoutMs: PROBE_TIMEOUT_MS,
      isPeriodic: true,
    });
    if (response instanceof PeerError) {
      if (!response.isUnreachable) return undefined;
      link.onFailed();
    } else {
      // The clock offset that follows from a larger value might not fit into a report.
      if (!Number.isSafeInteger(response.wallMs)) return undefined;
      link.onResponse(sent, this.#now(), response);
    }
    return link;
  }

  #now(): Instant {
    const { clock, starvation } = this.#deps;
    const { unresponsiveMs } = starvation;
    return { atMs: clock.monotonicMs(), wallMs: clock.wallMs(), unresponsiveMs };
  }
}
