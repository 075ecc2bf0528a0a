// What etcd's own API and metrics reveal about a member.

import { fetchText } from "../../../../cli/fetch-text.ts";
import type { StatusResponse } from "../../../../wire/generated/messages/rpc-maintenance.ts";
import type { CtlSession } from "../../session/ctl-session.ts";

/** Returns "" if the metrics are unavailable, for example because they have their own port. */
export async function fetchMetrics(session: CtlSession, endpoint: string): Promise<string> {
  const { tls } = await session.config();
  const fetch = session.deps.fetchText ?? fetchText;
  return (await fetch(endpoint, "/metrics", tls).catch(() => undefined)) ?? "";
}

/** `series` is a metric's name, followed by its labels if it has any. */
export function metricValue(metrics: string, series: string): number | undefined {
  const line = metrics.split("\n").find((item) => item.startsWith(`${series} `));
  const value = Number.parseFloat(line?.slice(series.length + 1) ?? "");
  return Number.isFinite(value) ? value : undefined;
}

/** Returns the quota in bytes, or 0 if it is unknown or off. Before 3.6, it is only a metric. */
export async function quotaOf(
  session: CtlSession,
  endpoint: string,
  { dbSizeQuota }: StatusResponse,
  fetchedMetrics?: string,
): Promise<number> {
  if (dbSizeQuota) return Math.max(0, dbSizeQuota);
  const metrics = fetchedMetrics ?? (await fetchMetrics(session, endpoint));
  return Math.max(0, metricValue(metrics, "etcd_server_quota_backend_bytes") ?? 0);
}
