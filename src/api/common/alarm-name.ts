// Names of alarms as etcd prints them.

import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";

const NAMES: ReadonlyMap<number, string> = new Map(
  Object.entries(AlarmType).map(([name, type]) => [type, name]),
);

/** Returns "NOSPACE" or "CORRUPT"; for an unknown alarm, its number. */
export function alarmName(type: number): string {
  return NAMES.get(type) ?? String(type);
}
