// The quoratepb.Admin service: cluster health, space usage, throttles and auto-maintenance. Stock
// etcd members respond with Unimplemented.

import {
  type ActivityRequestInit,
  type ActivityResponse,
  decodeActivityResponse,
  decodeEventsResponse,
  decodeForecastResponse,
  decodeHealthReport,
  decodeMaintenanceLogResponse,
  decodeQuotasResponse,
  decodeRevisionAtResponse,
  decodeThrottleResponse,
  decodeTimeSeriesResponse,
  decodeUsageResponse,
  decodeWritersResponse,
  type EventsRequestInit,
  type EventsResponse,
  encodeActivityRequest,
  encodeEventsRequest,
  encodeForecastRequest,
  encodeHealthReportRequest,
  encodeMaintenanceLogRequest,
  encodeQuotasRequest,
  encodeRevisionAtRequest,
  encodeThrottleAddRequest,
  encodeThrottleListRequest,
  encodeThrottleRemoveRequest,
  encodeTimeSeriesRequest,
  encodeUsageRequest,
  encodeWritersRequest,
  type ForecastResponse,
  type HealthReport,
  type MaintenanceLogResponse,
  type QuotasResponse,
  type RevisionAtRequestInit,
  type RevisionAtResponse,
  type ThrottleAddRequestInit,
  type ThrottleRemoveRequestInit,
  type ThrottleResponse,
  type TimeSeriesRequestInit,
  type TimeSeriesResponse,
  type UsageRequestInit,
  type UsageResponse,
  type WritersRequestInit,
  type WritersResponse,
} from "../../wire/generated/messages/quorate.ts";
import { AdminPaths } from "../../wire/generated/paths/admin.ts";
import type { CallEngine, CallOptions, UnaryMethod } from "./call-engine.ts";

const usage: UnaryMethod<UsageRequestInit, UsageResponse> = {
  path: AdminPaths.Usage,
  effect: "read",
  encode: encodeUsageRequest,
  decode: decodeUsageResponse,
};
const writers: UnaryMethod<WritersRequestInit, WritersResponse> = {
  path: AdminPaths.Writers,
  effect: "read",
  encode: encodeWritersRequest,
  decode: decodeWritersResponse,
};
const forecast: UnaryMethod<object, ForecastResponse> = {
  path: AdminPaths.Forecast,
  effect: "read",
  encode: encodeForecastRequest,
  decode: decodeForecastResponse,
};
const maintenanceLog: UnaryMethod<object, MaintenanceLogResponse> = {
  path: AdminPaths.MaintenanceLog,
  effect: "read",
  encode: encodeMaintenanceLogRequest,
  decode: decodeMaintenanceLogResponse,
};

const quotas: UnaryMethod<object, QuotasResponse> = {
  path: AdminPaths.Quotas,
  effect: "read",
  encode: encodeQuotasRequest,
  decode: decodeQuotasResponse,
};

const status: UnaryMethod<object, HealthReport> = {
  path: AdminPaths.Status,
  effect: "read",
  encode: encodeHealthReportRequest,
  decode: decodeHealthReport,
};

const timeSeries: UnaryMethod<TimeSeriesRequestInit, TimeSeriesResponse> = {
  path: AdminPaths.TimeSeries,
  effect: "read",
  encode: encodeTimeSeriesRequest,
  decode: decodeTimeSeriesResponse,
};

const events: UnaryMethod<EventsRequestInit, EventsResponse> = {
  path: AdminPaths.Events,
  effect: "read",
  encode: encodeEventsRequest,
  decode: decodeEventsResponse,
};

const activity: UnaryMethod<ActivityRequestInit, ActivityResponse> = {
  path: AdminPaths.Activity,
  effect: "read",
  encode: encodeActivityRequest,
  decode: decodeActivityResponse,
};

const revisionAt: UnaryMethod<RevisionAtRequestInit, RevisionAtResponse> = {
  path: AdminPaths.RevisionAt,
  effect: "read",
  encode: encodeRevisionAtRequest,
  decode: decodeRevisionAtResponse,
};

const throttleAdd: UnaryMethod<ThrottleAddRequestInit, ThrottleResponse> = {
  path: AdminPaths.ThrottleAdd,
  effect: "write",
  encode: encodeThrottleAddRequest,
  decode: decodeThrottleResponse,
};

const throttleRemove: UnaryMethod<ThrottleRemoveRequestInit, ThrottleResponse> = {
  path: AdminPaths.ThrottleRemove,
  effect: "write",
  encode: encodeThrottleRemoveRequest,
  decode: decodeThrottleResponse,
};

const throttleList: UnaryMethod<object, ThrottleResponse> = {
  path: AdminPaths.ThrottleList,
  effect: "read",
  encode: encodeThrottleListRequest,
  decode: decodeThrottleResponse,
};

export class Admin {
  readonly #engine: CallEngine;

  constructor(engine: CallEngine) {
    this.#engine = engine;
  }

  /** Returns the space used under a prefix, and patterns that explain its growth. */
  usage(request: UsageRequestInit, options?: CallOptions): Promise<UsageResponse> {
    return this.#engine.unary(usage, request, options);
  }

  /** Returns the clients that write to this member, busiest first. */
  writers(request: WritersRequestInit, options?: CallOptions): Promise<WritersResponse> {
    return this.#engine.unary(writers, request, options);
  }

  /** Estimates when the store will reach its quota at the current growth rate. */
  forecast(options?: CallOptions): Promise<ForecastResponse> {
    return this.#engine.unary(forecast, {}, options);
  }

  /** Returns the health of the cluster as this member sees it. */
  status(options?: CallOptions): Promise<HealthReport> {
    return this.#engine.unary(status, {}, options);
  }

  /** Returns this member's metrics for the last hour or day. */
  timeSeries(request: TimeSeriesRequestInit, options?: CallOptions): Promise<TimeSeriesResponse> {
    return this.#engine.unary(timeSeries, request, options);
  }

  /** Returns the elections, compactions and other events that a member has observed. */
  events(request: EventsRequestInit, options?: CallOptions): Promise<EventsResponse> {
    return this.#engine.unary(events, request, options);
  }

  /** Returns a member's readers, writers and watchers, and its slow and expensive requests. */
  activity(request: ActivityRequestInit, options?: CallOptions): Promise<ActivityResponse> {
    return this.#engine.unary(activity, request, options);
  }

  /** Returns the revision at a point in time. Fails with NotFound if it is unknown. */
  revisionAt(request: RevisionAtRequestInit, options?: CallOptions): Promise<RevisionAtResponse> {
    return this.#engine.unary(revisionAt, request, options);
  }

  /** Limits the write rate of a client on all members. Returns the active throttles. */
  throttleAdd(request: ThrottleAddRequestInit, options?: CallOptions): Promise<ThrottleResponse> {
    return this.#engine.unary(throttleAdd, request, options);
  }

  /** Removes the throttle with exactly this selector. Fails with NotFound if there is none. */
  throttleRemove(
    request: ThrottleRemoveRequestInit,
    options?: CallOptions,
  ): Promise<ThrottleResponse> {
    return this.#engine.unary(throttleRemove, request, options);
  }

  /** Returns the active throttles, and how many writes this member has rejected for each. */
  throttleList(options?: CallOptions): Promise<ThrottleResponse> {
    return this.#engine.unary(throttleList, {}, options);
  }

  /** Returns the prefix quotas and their usage. */
  quotas(options?: CallOptions): Promise<QuotasResponse> {
    return this.#engine.unary(quotas, {}, options);
  }

  /** Returns the actions that auto-maintenance has taken, newest last. */
  maintenanceLog(options?: CallOptions): Promise<MaintenanceLogResponse> {
    return this.#engine.unary(maintenanceLog, {}, options);
  }
}
