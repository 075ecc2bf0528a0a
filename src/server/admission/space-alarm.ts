// Raises the NOSPACE alarm through Raft, and disarms the alarms of removed members, which would
// otherwise block all writes forever. etcd does not clear alarms when it applies a removal, so
// disarming needs a separate log entry. At most one proposal to raise an alarm and one to disarm an
// alarm are in flight.

import type { Logger } from "../../base/log.ts";
import { idText } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import {
  AlarmAction,
  AlarmType,
  encodeAlarmRequest,
} from "../../wire/generated/messages/rpc-maintenance.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { Proposals } from "../replication/proposals.ts";

interface SpaceAlarmDeps {
  readonly log: Logger;
  readonly memberId: bigint;
  readonly state: State;
  readonly proposals: Proposals;
}

export class SpaceAlarm {
  readonly #deps: SpaceAlarmDeps;
  #isRaising = false;
  #isDisarming = false;
  #afterRaisingTasks: (() => void)[] = [];

  constructor(deps: SpaceAlarmDeps) {
    this.#deps = deps;
  }

  raise(): void {
    const { log, memberId, state, proposals } = this.#deps;
    if (this.#isRaising || state.alarms.isActive(AlarmType.NOSPACE)) return;
    this.#isRaising = true;
    const body = encodeAlarmRequest({
      action: AlarmAction.ACTIVATE,
      memberID: memberId,
      alarm: AlarmType.NOSPACE,
    });
    const done = (): void => {
      this.#isRaising = false;
      for (const task of this.#afterRaisingTasks.splice(0)) task();
    };
    log.warn("alarm raised", { alarm: "NOSPACE", from: idText(memberId) });
    const waiter = { settle: done, fail: done };
    proposals.propose(RequestField.Alarm, body, 0, body.length, waiter);
  }

  /**
   * Disarms one alarm of a removed member, if any. Call it after each batch of applied entries, so
   * that disarming one alarm leads to disarming the next. Followers propose this too, because in a
   * mixed cluster the leader may run etcd, which would not propose it.
   */
  disarmForRemovedMember(): void {
    const { log, state, proposals } = this.#deps;
    const { alarms, members } = state;
    if (alarms.count === 0 || this.#isDisarming) return;
    const orphaned = alarms
      .list(/* all types */ AlarmType.NONE)
      .find(({ memberID }) => members.isRemoved(memberID));
    if (orphaned === undefined) return;
    this.#isDisarming = true;
    const body = encodeAlarmRequest({ ...orphaned, action: AlarmAction.DEACTIVATE });
    const fields = {
      alarm: orphaned.alarm === AlarmType.CORRUPT ? "CORRUPT" : "NOSPACE",
      from: idText(orphaned.memberID),
    };
    const settle = (): void => {
      this.#isDisarming = false;
      log.info("disarmed the alarm of a removed member", fields);
    };
    const fail = (): void => {
      this.#isDisarming = false;
    };
    proposals.propose(RequestField.Alarm, body, 0, body.length, { settle, fail });
  }

  /**
   * Raises the alarm, and calls `fail` once the proposal has been applied or has failed. The caller
   * uses `fail` to reject the request that exceeded the quota.
   */
  raiseAndReject(fail: () => void): void {
    this.raise();
    this.afterRaising(fail);
  }

  /**
   * Calls `task` once the proposed alarm has been applied or its proposal has failed, or
   * immediately if none is pending.
   */
  afterRaising(task: () => void): void {
    if (this.#isRaising) this.#afterRaisingTasks.push(task);
    else task();
  }
}
