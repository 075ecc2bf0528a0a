// etcd's etcd_network_* metrics for peer traffic. Labels are member IDs in hex. For counters that
// are updated with every message, callers look up the label once per connection and keep the
// counter.

import { Counter, exponentialBounds, Family, Gauge, Histogram } from "../../base/metrics.ts";

const roundTripBounds = exponentialBounds(0.0001, 2, 16);
const snapshotBounds = exponentialBounds(0.1, 2, 10);

/**
 * The number of removed members for which etcd_network_known_peers is still exported, as 0. etcd
 * keeps all series of a removed member, but the others carry no information, so we drop them.
 */
export const MAX_REMOVED_PEERS = 8;
/** etcd's label for a snapshot whose sender has not been read yet. */
export const UNKNOWN_SENDER = "UNKNOWN_SNAPSHOT_SENDER";

const counters = (...labels: string[]) => new Family(labels, () => new Counter());
const gauges = (...labels: string[]) => new Family(labels, () => new Gauge());
const histograms = (bounds: number[], label: string) =>
  new Family([label], () => new Histogram(bounds));

export class PeerMetrics {
  readonly activePeers: Family<Gauge> = gauges("Local", "Remote");
  readonly knownPeers: Family<Gauge> = gauges("Local", "Remote");
  readonly disconnectedPeers: Family<Counter> = counters("Local", "Remote");
  readonly sentBytes: Family<Counter> = counters("To");
  readonly receivedBytes: Family<Counter> = counters("From");
  readonly sentFailures: Family<Counter> = counters("To");
  readonly receivedFailures: Family<Counter> = counters("From");
  readonly roundTripSeconds: Family<Histogram> = histograms(roundTripBounds, "To");
  readonly snapshotsSent: Family<Counter> = counters("To");
  readonly snapshotsSending: Family<Gauge> = gauges("To");
  readonly snapshotSendFailures: Family<Counter> = counters("To");
  readonly snapshotSendSeconds: Family<Histogram> = histograms(snapshotBounds, "To");
  readonly snapshotsReceived: Family<Counter> = counters("From");
  readonly snapshotsReceiving: Family<Gauge> = gauges("From");
  readonly snapshotReceiveFailures: Family<Counter> = counters("From");
  readonly snapshotReceiveSeconds: Family<Histogram> = histograms(snapshotBounds, "From");
  /** Oldest first. */
  #removedIds: string[] = [];

  /** Exports the peer's counters as 0, so that Prometheus sees their first increase. */
  addPeer(localId: string, id: string): void {
    this.knownPeers.with(localId, id).set(1);
    this.disconnectedPeers.startAtZero([localId], [id]);
    this.snapshotReceiveFailures.startAtZero([id, UNKNOWN_SENDER]);
    const others = [
      this.sentBytes,
      this.receivedBytes,
      this.sentFailures,
      this.snapshotsSent,
      this.snapshotSendFailures,
      this.snapshotsReceived,
    ];
    for (const family of others) family.startAtZero([id]);
  }

  /**
   * Removes the series of a removed peer, and of any other ID that is not in `currentIds`. Those
   * come from requests that outlast a removal, and from senders that never become members.
   */
  removePeer(localId: string, removedId: string, currentIds: readonly string[]): void {
    this.knownPeers.with(localId, removedId).set(0);
    this.#removedIds = [...this.#removedIds, removedId].slice(-MAX_REMOVED_PEERS);
    const isCurrent = (values: readonly string[]): boolean =>
      currentIds.includes(values.at(-1)!) || values[0] === UNKNOWN_SENDER;
    this.knownPeers.retain(([, id], { value }) => value !== 0 || this.#removedIds.includes(id!));
    // Keep a gauge that is not 0, because a connection or a transfer will still decrement it.
    for (const family of [this.activePeers, this.snapshotsSending, this.snapshotsReceiving]) {
      family.retain((values, { value }) => value !== 0 || isCurrent(values));
    }
    // `receivedFailures` is missing because its label is an address, as in etcd.
    const totals = [
      this.disconnectedPeers,
      this.sentBytes,
      this.receivedBytes,
      this.sentFailures,
      this.roundTripSeconds,
      this.snapshotsSent,
      this.snapshotSendFailures,
      this.snapshotSendSeconds,
      this.snapshotsReceived,
      this.snapshotReceiveFailures,
      this.snapshotReceiveSeconds,
    ];
    for (const family of totals) family.retain(isCurrent);
  }
}
