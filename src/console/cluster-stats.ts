// Merges the reports of individual members into cluster-wide charts, event logs and client tables.

import { type ActivitySample, type ClientRates, clientRates } from "../client/client-rates.ts";
import {
  type ActivityResponse,
  type ClientSelector,
  type ClusterEvent,
  type EventsResponse,
  type TimeSeriesResponse,
  toNumber,
} from "./messages.ts";

/** One member's response. `data` is undefined if the member could not be queried. */
export interface MemberResult<T> {
  readonly member: string;
  readonly data: T | undefined;
  readonly error?: string;
}

export interface AlignedSeries {
  readonly stepMs: number;
  readonly unixMs: readonly number[];
  /** One chart line per member, with one value per timestamp. null marks a missing sample. */
  readonly lines: readonly (readonly (number | null)[])[];
}

/** A chart's time axis spans at least this many samples, even if the members have fewer. */
const MIN_SAMPLES = 12;

/**
 * Puts each member's time series called `name` on a common time axis. Members sample on their own
 * schedules, so each sample moves to the nearest multiple of the sampling interval.
 */
export function alignSeries(
  results: readonly MemberResult<TimeSeriesResponse>[],
  name: string,
): AlignedSeries {
  const stepMs = toNumber(results.find(({ data }) => data !== undefined)?.data?.step_ms) || 1;
  // A slot is a position on the time axis: the Unix time divided by `stepMs`.
  const members = results.map(({ data }) => ({
    lastSlot: Math.round(toNumber(data?.end_unix_ms) / stepMs),
    values: data?.series?.find((series) => series.name === name)?.values ?? [],
  }));
  const lastSlot = members.reduce((max, member) => Math.max(max, member.lastSlot), 0);
  const length = members.reduce((max, { values }) => Math.max(max, values.length), MIN_SAMPLES);
  const slots = Array.from({ length }, (_, i) => lastSlot - length + 1 + i);
  const lines = members.map((member) =>
    slots.map((slot) => {
      // Members report a missing sample as -1.
      const value = toNumber(
        member.values[member.values.length - 1 - (member.lastSlot - slot)] ?? -1,
      );
      return value < 0 ? null : value;
    }),
  );
  return { stepMs, unixMs: slots.map((slot) => slot * stepMs), lines };
}

/** Returns the last `count` samples of a line, omitting the missing ones. */
export function recentSamples(line: readonly (number | null)[], count: number): number[] {
  return line.slice(-count).filter((value) => value !== null);
}

export interface MergedEvent extends ClusterEvent {
  /** The member that reported the event, or undefined if it concerns the whole cluster. */
  readonly member: string | undefined;
}

/**
 * Returns the events of all members, newest first. An event that every member observes is listed
 * once, with its earliest timestamp, because a member that is catching up observes it late.
 */
export function mergeEvents(results: readonly MemberResult<EventsResponse>[]): MergedEvent[] {
  // Only cluster-wide events have a `sequence`. With `kind`, it identifies an event on all members.
  const seen = new Set<string>();
  return results
    .flatMap(({ member, data }) =>
      (data?.events ?? []).map((event) => ({
        ...event,
        member: event.sequence === undefined ? member : undefined,
      })),
    )
    .sort((a, b) => toNumber(a.unix_ms) - toNumber(b.unix_ms))
    .filter(({ kind, sequence }) => {
      const id = `${kind} ${sequence}`;
      const isDuplicate = sequence !== undefined && seen.has(id);
      seen.add(id);
      return !isDuplicate;
    })
    .reverse();
}

export function clientId(client: ClientSelector | undefined): string {
  return [client?.user, client?.certificate_name, client?.address, client?.agent].join("\n");
}

/** Adds up each client's activity on all members between two polls. */
export function mergeClients(
  before: readonly MemberResult<ActivityResponse>[],
  after: readonly MemberResult<ActivityResponse>[],
): ClientRates<ClientSelector>[] {
  return clientRates(
    after.flatMap(({ member, data }) => {
      const earlier = before.find((result) => result.member === member)?.data;
      return data ? { before: earlier && sampleOf(earlier), after: sampleOf(data) } : [];
    }),
  );
}

function sampleOf(response: ActivityResponse): ActivitySample<ClientSelector> {
  const { writers = [], readers = [], watchers = [], connections = [] } = response;
  return {
    uptimeMs: toNumber(response.uptime_ms),
    writers: writers.map((row) => ({
      client: row.client,
      writes: toNumber(row.writes),
      bytes: toNumber(row.bytes),
      rejected: toNumber(row.rejected),
    })),
    readers: readers.map((row) => ({
      client: row.client,
      reads: toNumber(row.reads),
      bytes: toNumber(row.bytes),
    })),
    watchers: watchers.map((row) => ({
      client: row.client,
      watchers: toNumber(row.watchers),
      lagRevisions: toNumber(row.lag_revisions),
      queuedBytes: toNumber(row.queued_bytes),
      queuedMs: toNumber(row.queued_ms),
    })),
    connections: connections.map((row) => ({
      client: row.client,
      connections: toNumber(row.connections),
    })),
  };
}
