// A workload that touches every metric, and a parser for metric names, types, labels and buckets.

import assert from "node:assert/strict";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { AlarmAction, AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import type { MemberProcess } from "../../support/member-process.ts";

export async function exerciseMetrics({ client, endpoint }: MemberProcess): Promise<void> {
  const [key, value] = [bytes("key"), bytes("value")];
  await client.kv.put({ key, value });
  await client.kv.put({ key, value });
  await client.kv.range({ key });
  await client.kv.txn({ success: [{ requestPut: { key, value } }] });
  await client.kv.deleteRange({ key });
  await client.kv.compact({ revision: 3, physical: true });
  const { id } = await client.lease.leaseGrant({ ttl: 100 });
  await client.lease.leaseRevoke({ id });
  const { header } = await client.maintenance.status();
  // etcd exports the counter of failed promotions only after the first.
  await assert.rejects(client.cluster.memberPromote({ id: header!.memberId }));
  const alarm = { memberID: header!.memberId, alarm: AlarmType.NOSPACE };
  await client.maintenance.alarm({ action: AlarmAction.ACTIVATE, ...alarm });
  await client.maintenance.defragment();
  await client.maintenance.hashKV({ revision: 0 });
  for await (const _ of client.maintenance.snapshot());
  for (const path of ["/health", "/livez", "/readyz"]) await fetch(`http://${endpoint}${path}`);
}

export async function scrape(endpoint: string): Promise<string> {
  return (await fetch(`http://${endpoint}/metrics`)).text();
}

/**
 * Returns sorted lines `name | type | labels | bounds`, without Go's own metrics and our additions.
 */
export function metricRows(text: string): string[] {
  const types = new Map<string, string>();
  for (const [, name, type] of text.matchAll(/^# TYPE (\S+) (\S+)$/gm)) types.set(name!, type!);
  const labels = new Map<string, Set<string>>();
  const bounds = new Map<string, Set<string>>();
  for (const [, sample, pairs = ""] of text.matchAll(/^([a-z]\w*)(?:\{(.*)\})? \S+$/gm)) {
    const name = types.has(sample!) ? sample! : sample!.replace(/_(bucket|sum|count)$/, "");
    const of = (map: Map<string, Set<string>>) => {
      if (!map.has(name)) map.set(name, new Set());
      return map.get(name)!;
    };
    for (const [, label, value] of pairs.matchAll(/(\w+)="([^"]*)"/g)) {
      if (label === "le") of(bounds).add(value!);
      else of(labels).add(label!);
    }
  }
  const joined = (set: Set<string> | undefined, by: string) => [...(set ?? ["-"])].join(by);
  return [...types]
    .filter(([name]) => !/^(go|quorate)_/.test(name))
    .map(([name, type]) => {
      const sorted = new Set([...(labels.get(name) ?? [])].sort());
      const shown = sorted.size === 0 ? "-" : joined(sorted, ",");
      return `${name} | ${type} | ${shown} | ${joined(bounds.get(name), " ")}`;
    })
    .sort();
}
