// Metrics of the server layer. Their names and help strings are in api/metrics/metrics.ts.

import { Counter, exponentialBounds, Family, Gauge, Histogram } from "../base/metrics.ts";
import { RequestField } from "../wire/internal-raft-request.ts";
import { RequestOutcomes } from "../wire/request-outcomes.ts";

export class ServerMetrics {
  readonly requests: RequestOutcomes = new RequestOutcomes();
  readonly proposalsFailed: Counter = new Counter();
  readonly leaderChangesSeen: Counter = new Counter();
  readonly leadershipTransfers: Family<Counter> = new Family(["reason"], () => new Counter());
  readonly slowApply: Counter = new Counter();
  readonly slowReadIndexes: Counter = new Counter();
  readonly readIndexesFailed: Counter = new Counter();
  readonly heartbeatSendFailures: Counter = new Counter();
  readonly walEntriesSent: Counter = new Counter();
  readonly repeatedSnapshots: Counter = new Counter();
  readonly snapshotApplyInProgress: Gauge = new Gauge();
  readonly applySeconds: LatencyByType = applyLatency();
  readonly requestSeconds: LatencyByType = requestLatency();
  readonly rangeSecondsBySuccess: Family<Histogram> = new Family(
    ["success"],
    () => new Histogram(exponentialBounds(0.0001, 2, 20)),
  );
  readonly rangeSeconds: Histogram = this.rangeSecondsBySuccess.with("true");
  readonly hashSeconds: Histogram = new Histogram(exponentialBounds(0.01, 2, 15));
  readonly hashKvSeconds: Histogram = new Histogram(exponentialBounds(0.01, 2, 15));
  readonly snapSaveTotalSeconds: Histogram = new Histogram(exponentialBounds(0.001, 2, 14));
  readonly snapSaveMarshallingSeconds: Histogram = new Histogram(exponentialBounds(0.001, 2, 14));
  /** The two `snapDb` histograms measure database snapshots received from a leader. */
  readonly snapDbFsyncSeconds: Histogram = new Histogram(exponentialBounds(0.001, 2, 14));
  readonly snapDbSaveSeconds: Histogram = new Histogram(exponentialBounds(0.1, 2, 10));
  readonly snapFsyncSeconds: Histogram = new Histogram(exponentialBounds(0.001, 2, 14));
}

// Apply and request latencies by request type. Each type's histogram is cached, so that recording a
// request needs no lookup by label.

const REQUEST_TYPE_NAMES: ReadonlyMap<number, string> = new Map(
  Object.entries(RequestField).map(([name, field]) => [field, name]),
);

interface HistogramPair {
  readonly ok: Histogram;
  /** Lazy, so that the series appears only after the first failure. */
  readonly failed: () => Histogram;
}

class LatencyByType {
  readonly family: Family<Histogram>;
  readonly #labels: (name: string, success: string) => string[];
  readonly #pairs = new Map<number, HistogramPair>();

  constructor(
    labelNames: readonly string[],
    bounds: readonly number[],
    labels: (name: string, success: string) => string[],
  ) {
    this.family = new Family(labelNames, () => new Histogram(bounds));
    this.#labels = labels;
  }

  /** `field` identifies the request type by its field number in InternalRaftRequest. */
  observe(field: number, isOk: boolean, seconds: number): void {
    let pair = this.#pairs.get(field);
    if (pair === undefined) {
      const name = requestTypeName(field);
      const histogramFor = (success: string): Histogram =>
        this.family.with(...this.#labels(name, success));
      pair = { ok: histogramFor("true"), failed: () => histogramFor("false") };
      this.#pairs.set(field, pair);
    }
    (isOk ? pair.ok : pair.failed()).observe(seconds);
  }
}

function applyLatency(): LatencyByType {
  return new LatencyByType(
    ["version", "op", "success"],
    exponentialBounds(0.0001, 2, 20),
    (name, success) => ["v3", name === "None" ? "unknown" : name, success],
  );
}

function requestLatency(): LatencyByType {
  return new LatencyByType(
    ["type", "success"],
    exponentialBounds(0.001, 2, 14),
    (name, success) => [name, success],
  );
}

export function requestTypeName(field: number): string {
  return REQUEST_TYPE_NAMES.get(field) ?? "unknown";
}
