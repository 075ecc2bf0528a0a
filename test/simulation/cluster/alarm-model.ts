// The oracle's alarm state: which alarms the committed log has activated, and which requests they
// reject.

import { txnCostBytes } from "../../../src/state/accounting/quota.ts";
import { Errors } from "../../../src/wire/errors.ts";
import {
  AlarmAction,
  type AlarmMember,
  type AlarmRequest,
} from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { ProtoError } from "../../../src/wire/protobuf/reader.ts";
import type { RpcError } from "../../../src/wire/status.ts";

const NOSPACE = 1;
const CORRUPT = 2;
const REJECTED_IF_CORRUPT: readonly number[] = [
  RequestField.Range,
  RequestField.Put,
  RequestField.DeleteRange,
  RequestField.Txn,
  RequestField.Compaction,
  RequestField.LeaseGrant,
  RequestField.LeaseRevoke,
];

export class AlarmModel {
  #active: AlarmMember[] = [];

  /** Returns the alarms of one type; 0 means all types. */
  list(type: number): AlarmMember[] {
    return this.#active.filter(({ alarm }) => type === 0 || alarm === type);
  }

  apply({ action, memberID, alarm }: AlarmRequest): AlarmMember[] {
    const matches = (entry: AlarmMember): boolean =>
      entry.memberID === memberID && entry.alarm === alarm;
    const known = this.#active.filter(matches);
    switch (action) {
      case AlarmAction.GET:
        return this.list(alarm);
      case AlarmAction.ACTIVATE:
        if (alarm === 0) return [];
        if (known.length === 0) this.#active.push({ memberID, alarm });
        return [{ memberID, alarm }];
      case AlarmAction.DEACTIVATE:
        this.#active = this.#active.filter((entry) => !matches(entry));
        return known;
      default:
        return [];
    }
  }

  check(field: number, request: Uint8Array): RpcError | null {
    if (this.list(CORRUPT).length > 0 && REJECTED_IF_CORRUPT.includes(field)) return Errors.Corrupt;
    return this.list(NOSPACE).length > 0 && needsSpace(field, request) ? Errors.NoSpace : null;
  }
}

function needsSpace(field: number, request: Uint8Array): boolean {
  if (field === RequestField.Put || field === RequestField.LeaseGrant) return true;
  try {
    return field === RequestField.Txn && txnCostBytes(request, 0, request.length) > 0;
  } catch (error) {
    if (error instanceof ProtoError) return false;
    throw error;
  }
}

/** Returns the alarms as sorted strings for comparison, because their order is unspecified. */
export function alarmTexts(alarms: readonly AlarmMember[]): string[] {
  return alarms.map(({ memberID, alarm }) => `${memberID}/${alarm}`).sort();
}
