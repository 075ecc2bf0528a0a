// Prometheus counters for calls: grpc_server_{started,handled,msg_received,msg_sent}_total. They
// are plain arrays indexed by method, which the metrics endpoint exports under those names.

import { KeyedMap } from "../../base/keyed-map.ts";
import { Counter, Family, Histogram } from "../../base/metrics.ts";
import {
  NOT_WAITING,
  type RequestCounter,
  type RequestOutcomes,
} from "../../wire/request-outcomes.ts";
import type { MethodTable } from "../../wire/rpc.ts";
import { Code, type RpcError } from "../../wire/status.ts";
import type { LimitReports } from "../limit-reports.ts";

export const CODE_COUNT = 17;
/** In seconds. The default buckets of Go's Prometheus client. */
const HANDLING_BOUNDS = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10];

interface MethodName {
  readonly service: string;
  readonly method: string;
  /** The value of the Prometheus label `grpc_type`. */
  readonly type: "unary" | "server_stream" | "bidi_stream";
}

interface GrpcMetricsOptions {
  readonly measuresLatency?: boolean;
  readonly outcomes?: RequestOutcomes;
  readonly limitReports?: LimitReports;
}

const TYPES = {
  unary: "unary",
  "server-stream": "server_stream",
  "bidi-stream": "bidi_stream",
} as const;

export class GrpcMetrics {
  readonly methods: readonly MethodName[];
  /** The index of a method in the arrays below, by its path. */
  readonly indexByPath: ReadonlyMap<string, number>;
  readonly started: Float64Array;
  /** Indexed by method × CODE_COUNT + code. */
  readonly handled: Float64Array;
  readonly messagesReceived: Float64Array;
  readonly messagesSent: Float64Array;
  /** Message bytes, without framing, for etcd_network_client_grpc_{received,sent}_bytes_total. */
  readonly receivedBytes: Counter = new Counter();
  readonly sentBytes: Counter = new Counter();
  /** Durations of calls; null when they are not measured. */
  readonly handlingSecondsFamily: Family<Histogram> | null = null;
  /** The histograms of `handlingSecondsFamily`, by method. */
  readonly handlingSeconds: readonly Histogram[] | null = null;
  /** By method. Undefined for a method whose requests do not affect the health status. */
  readonly outcomes: readonly (RequestCounter | undefined)[];
  readonly limitReports: LimitReports | undefined;

  constructor(
    table: MethodTable,
    { measuresLatency = false, outcomes, limitReports }: GrpcMetricsOptions = {},
  ) {
    const methods = Array.from(table, ([path, { kind }]): MethodName => {
      const slash = path.lastIndexOf("/");
      return { service: path.slice(1, slash), method: path.slice(slash + 1), type: TYPES[kind] };
    });
    this.indexByPath = new KeyedMap([...table.keys()].map((path, at) => [path, at]));
    if (measuresLatency) {
      const labels = ["grpc_method", "grpc_service", "grpc_type"];
      const family = new Family(labels, () => new Histogram(HANDLING_BOUNDS));
      this.handlingSecondsFamily = family;
      this.handlingSeconds = methods.map(({ service, method, type }) =>
        family.with(method, service, type),
      );
    }
    this.methods = methods;
    this.limitReports = limitReports;
    this.outcomes = [...table.keys()].map((path) => outcomes?.counterFor(path));
    this.started = new Float64Array(methods.length);
    this.handled = new Float64Array(methods.length * CODE_COUNT);
    this.messagesReceived = new Float64Array(methods.length);
    this.messagesSent = new Float64Array(methods.length);
  }
}

/** Records one call to the JSON gateway in the gRPC metrics, so that dashboards include it. */
export class GatewayCallMetrics {
  readonly #metrics: GrpcMetrics;
  readonly #index: number;
  readonly #nowMs: () => number;
  #beganMs = -1;
  /** See `RequestCounter.recordAbandoned`. */
  #waitingSince = NOT_WAITING;

  constructor(metrics: GrpcMetrics, path: string, nowMs: () => number) {
    this.#metrics = metrics;
    this.#index = metrics.indexByPath.get(path)!;
    this.#nowMs = nowMs;
  }

  /** Called when the request is passed to the handler of its gRPC method. */
  begin(): void {
    if (this.#beganMs >= 0) return;
    this.#beganMs = this.#nowMs();
    this.#metrics.started[this.#index]!++;
  }

  received(bytes: number): void {
    this.begin();
    this.#waitingSince = this.#metrics.outcomes[this.#index]?.now ?? NOT_WAITING;
    this.#metrics.messagesReceived[this.#index]!++;
    this.#metrics.receivedBytes.value += bytes;
  }

  sent(bytes: number): void {
    this.#waitingSince = NOT_WAITING;
    this.#metrics.messagesSent[this.#index]!++;
    this.#metrics.sentBytes.value += bytes;
  }

  /** Records the call's status and duration, unless the request never reached a method handler. */
  end(error: RpcError | null, endedByMethod: boolean): void {
    if (this.#beganMs < 0) return;
    const outcomes = this.#metrics.outcomes[this.#index];
    if (endedByMethod) outcomes?.recordResponse(error, this.#waitingSince);
    else outcomes?.recordAbandoned(this.#waitingSince);
    if (error !== null)
      this.#metrics.limitReports?.recordError(this.#metrics.methods[this.#index]!.method, error);
    const code = error?.code ?? Code.OK;
    this.#metrics.handled[this.#index * CODE_COUNT + code]!++;
    const seconds = (this.#nowMs() - this.#beganMs) / 1000;
    this.#metrics.handlingSeconds?.[this.#index]?.observe(seconds);
  }
}
