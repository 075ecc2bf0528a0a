// The replicated alarm store. While NOSPACE is active, the cluster rejects requests that need
// space. While CORRUPT is active, it rejects all KV requests and lease grants and revocations.

import { KeyedMap } from "../base/keyed-map.ts";
import { Bucket } from "../storage/schema.ts";
import {
  type AlarmMember,
  AlarmType,
  decodeAlarmMember,
  encodeAlarmMember,
} from "../wire/generated/messages/rpc-maintenance.ts";
import type { RecordStore } from "./mvcc/record-store.ts";

const NO_VALUE = new Uint8Array(0);

export class Alarms {
  readonly #records: RecordStore;
  /** Alarms by member and type. Clients can also raise alarms for members that do not exist. */
  readonly #active = new KeyedMap<string, AlarmMember>();
  /** Counts by type, so that the check for every applied entry is O(1). */
  readonly #counts = new KeyedMap<number, number>();

  constructor(records: RecordStore) {
    this.#records = records;
  }

  restore(): void {
    this.#records.forEach(Bucket.alarm, (key) => {
      this.#add(decodeAlarmMember(key));
    });
  }

  clear(): void {
    this.#active.clear();
    this.#counts.clear();
  }

  get count(): number {
    return this.#active.size;
  }

  /** Reports whether an alarm of this type is active for any member. */
  isActive(type: number): boolean {
    return this.#active.size > 0 && (this.#counts.get(type) ?? 0) > 0;
  }

  /** Returns the alarms of one type, or all alarms for NONE. */
  list(type: number): AlarmMember[] {
    const all = [...this.#active.values()];
    return type === AlarmType.NONE ? all : all.filter((active) => active.alarm === type);
  }

  /** Writes the alarm, unless it is active already. */
  activate(memberID: bigint, alarm: AlarmType): AlarmMember {
    const existing = this.#active.get(keyOf({ memberID, alarm }));
    if (existing !== undefined) return existing;
    const raised: AlarmMember = { memberID, alarm };
    this.#add(raised);
    this.#records.put(Bucket.alarm, encodeAlarmMember(raised), NO_VALUE);
    return raised;
  }

  deactivate(memberID: bigint, alarm: AlarmType): AlarmMember | undefined {
    const existing = this.#active.get(keyOf({ memberID, alarm }));
    if (existing === undefined) return undefined;
    this.#active.delete(keyOf(existing));
    this.#counts.set(alarm, this.#counts.get(alarm)! - 1);
    this.#records.delete(Bucket.alarm, encodeAlarmMember(existing));
    return existing;
  }

  #add(raised: AlarmMember): void {
    this.#active.set(keyOf(raised), raised);
    this.#counts.set(raised.alarm, (this.#counts.get(raised.alarm) ?? 0) + 1);
  }
}

function keyOf({ memberID, alarm }: AlarmMember): string {
  return `${memberID}/${alarm}`;
}
