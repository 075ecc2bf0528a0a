import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";

const NAMES: ReadonlyMap<number, string> = new Map(
  Object.entries(AlarmType).map(([name, type]) => [type, name]),
);

/** Returns the name that etcd prints ("NOSPACE" or "CORRUPT"), or the number if it is unknown. */
export function alarmName(type: number): string {
  return NAMES.get(type) ?? String(type);
}
