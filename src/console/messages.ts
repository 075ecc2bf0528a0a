// The API messages that several pages of the web console use, as the JSON gateway encodes them:
// 64-bit integers are strings, bytes are base64, and zero values are omitted. proto/quorate.proto
// and proto/rpc.proto document the fields.

import { bytesOf } from "./value-text.ts";

export type Int64 = string | undefined;

export function toNumber(value: Int64 | number): number {
  return Number(value ?? 0);
}

/**
 * Decodes a key into a string with one character per byte, so that strings sort in the same order
 * as keys in the store.
 */
export function decodeKey(base64: string | undefined): string {
  return atob(base64 ?? "");
}

export function decodeBytes(base64: string | undefined): Uint8Array<ArrayBuffer> {
  return bytesOf(atob(base64 ?? ""));
}

/** Formats a member, cluster or lease ID as etcdctl does. */
export function hexId(id: Int64): string {
  return BigInt(id ?? 0).toString(16);
}

export interface KeyValue {
  readonly key: string;
  readonly create_revision: string;
  readonly mod_revision: string;
  readonly version: string;
  readonly value?: string;
  readonly lease?: string;
}

export interface RangeResponse {
  readonly header: { readonly revision?: Int64 };
  readonly kvs?: readonly KeyValue[];
  readonly count?: Int64;
  readonly more?: boolean;
}

export interface Permission {
  readonly permType?: "READ" | "WRITE" | "READWRITE";
  readonly key?: string;
  readonly range_end?: string;
}

export interface HealthReport {
  readonly header?: { readonly cluster_id?: Int64 };
  readonly status: string;
  readonly summary: string;
  readonly reporter_id: string;
  readonly fault_tolerance?: number;
  readonly members?: readonly MemberHealth[];
  readonly problems?: readonly Problem[];
  readonly prefix_quotas?: readonly Resource[];
  readonly auto_maintenance?: string;
}

export interface MemberHealth {
  readonly id: string;
  readonly name?: string;
  readonly client_urls?: readonly string[];
  readonly role: string;
  readonly status: string;
  readonly reachable?: boolean;
  readonly last_contact_ms?: Int64;
  readonly etcd_version?: string;
  readonly raft_lag?: Int64;
  readonly revision?: Int64;
  readonly checksum?: string;
  readonly compared_index?: Int64;
  readonly diverged?: boolean;
  readonly report?: {
    readonly version?: string;
    readonly db_size?: Int64;
    readonly history_age_ms?: Int64;
    readonly resources?: readonly Resource[];
    readonly certificates?: readonly Certificate[];
    readonly backup?: {
      readonly age_ms?: Int64;
      readonly failing?: boolean;
      readonly lost_ago_ms?: Int64;
      readonly revision?: Int64;
    };
  };
}

/** Returns the member's name, or its ID if it has never started. */
export function memberName({ id, name }: MemberHealth): string {
  return name || hexId(id);
}

/** Reports whether a member is known to run etcd, which sends a version but no report. */
export function runsEtcd({ report, etcd_version }: MemberHealth): boolean {
  return report === undefined && etcd_version !== undefined;
}

export interface Resource {
  readonly kind: string;
  readonly scope?: string;
  readonly unit: string;
  readonly used?: Int64;
  readonly limit?: Int64;
  readonly exhausted_in_ms?: Int64;
  readonly age_ms?: Int64;
  readonly severity?: string;
}

export interface Certificate {
  readonly kind: string;
  readonly subject?: string;
  readonly source?: string;
  readonly expires_unix_ms?: Int64;
  readonly severity?: string;
}

export interface Problem {
  readonly severity: string;
  readonly summary: string;
  readonly details?: readonly string[];
  readonly checks?: readonly string[];
  readonly fixes?: readonly string[];
  readonly runbook?: string;
}

export interface TimeSeriesResponse {
  readonly end_unix_ms?: Int64;
  readonly step_ms: Int64;
  readonly series?: readonly { readonly name: string; readonly values?: readonly Int64[] }[];
}

export interface ClusterEvent {
  readonly unix_ms: Int64;
  readonly kind: string;
  readonly text: string;
  readonly sequence?: Int64;
  readonly failed?: boolean;
}

export interface EventsResponse {
  readonly events?: readonly ClusterEvent[];
}

export interface ClientSelector {
  readonly user?: string;
  readonly certificate_name?: string;
  readonly address?: string;
  readonly agent?: string;
}

type ClientCounters<Name extends string> = { readonly client?: ClientSelector } & {
  readonly [name in Name]?: Int64;
};

export interface CostlyRequest {
  readonly client?: ClientSelector;
  readonly method: string;
  readonly key?: string;
  readonly range_end?: string;
  readonly count: Int64;
  readonly last_unix_ms: Int64;
  readonly max_duration_us?: Int64;
  readonly max_keys?: Int64;
  readonly max_bytes?: Int64;
}

export interface ActivityResponse {
  readonly uptime_ms?: Int64;
  readonly connections?: readonly ClientCounters<"connections">[];
  readonly readers?: readonly ClientCounters<"reads" | "keys" | "bytes">[];
  readonly writers?: readonly ClientCounters<"writes" | "bytes" | "rejected">[];
  readonly watchers?: readonly ClientCounters<
    "watchers" | "lag_revisions" | "queued_bytes" | "queued_ms"
  >[];
  readonly costly_requests?: readonly CostlyRequest[];
  readonly slow_threshold_ms?: Int64;
  readonly expensive_keys?: Int64;
  readonly expensive_bytes?: Int64;
}

export interface TimeWindow {
  readonly after_unix_ms?: Int64 | number;
  readonly before_unix_ms: Int64 | number;
}

export interface Change {
  readonly revision: string;
  readonly puts?: Int64;
  readonly deletes?: Int64;
  readonly first_key?: string;
  readonly time: TimeWindow;
}

export interface ChangesResponse {
  readonly changes?: readonly Change[];
  readonly more?: boolean;
  readonly compact_revision?: Int64;
}
