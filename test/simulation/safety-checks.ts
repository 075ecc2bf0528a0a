// The properties that every scripted test checks, whatever its subject: Raft's safety, equal
// replicas, and no leaks at shutdown. Unlike the random simulation's checks, they need no reference
// model, because they compare the members with each other and with their own earlier processes.
//
// Members are compared only if they share a history, which a restore or a new cluster ID ends.

import { crc32 } from "node:zlib";
import { type Entry, EntryType } from "../../src/raft/ready.ts";
import type { Message } from "../../src/wire/generated/messages/raft.ts";
import { Exemptions } from "../support/exemptions.ts";
import { RaftSafety } from "./cluster/raft-safety.ts";
import type { SimNode } from "./cluster/sim-node.ts";
import { Violation } from "./cluster/violation.ts";
import type { Schedule } from "./sim-clock.ts";

/** `RaftSafety` has further rules. */
export const SafetyRule = {
  SameEntries: "committed entries never change",
  SameData: "replicas are identical at each index",
  NoLeaks: "a stopped member holds no resources",
} as const;

/** What the first member to reach each log index has reported. */
class History {
  readonly raft = new RaftSafety();
  readonly entries = new Map<number, { readonly term: number; readonly checksum: number }>();
  readonly stores = new Map<number, { readonly revision: number; readonly checksum: number }>();
}

const exemptions = new Exemptions();
process.on("exit", () => {
  if (!exemptions.isEmpty) console.log(`scripted clusters: ${exemptions}`);
});

export class SafetyChecks {
  /** The last violation of each rule, including the allowed ones. */
  readonly violations: Map<string, string> = new Map();
  /** If false, violations are only collected, so that one does not mask another. */
  failsTest = true;
  readonly #schedule: Schedule;
  readonly #allowedRules = new Map<string, string>();
  readonly #nodesWithWrongData = new Set<number>();
  /** By cluster ID. */
  #histories = new Map<bigint, History>();
  /** The histories that nodes have been left with, by node number. See `beginHistory`. */
  readonly #staleHistories = new Map<number, Map<bigint, History>>();

  constructor(schedule: Schedule) {
    this.#schedule = schedule;
  }

  /** Lets the test break a rule on purpose. The run prints how often each reason has applied. */
  allow(rule: string, reason: string): void {
    exemptions.applies(reason, false);
    this.#allowedRules.set(rule, reason);
  }

  /** Stops comparing a member's data, which the test alters. The others are still compared. */
  expectWrongData(at: number): void {
    exemptions.applies("a member whose data is not compared", true);
    this.#nodesWithWrongData.add(at);
  }

  /**
   * Declares that the log is being replaced, as by a restore or by --force-new-cluster.
   * The members that are listed in `except` keep the old log.
   */
  beginHistory({ except = [] }: { readonly except?: readonly number[] } = {}): void {
    exemptions.applies("a replaced log", true);
    this.#staleHistories.clear();
    for (const at of except) this.#staleHistories.set(at, this.#histories);
    this.#histories = new Map();
  }

  report(violation: Violation): void {
    this.violations.set(violation.rule, violation.message);
    const reason = this.#allowedRules.get(violation.rule);
    if (reason !== undefined) exemptions.applies(reason, true);
    else if (this.failsTest) this.#schedule.fail(violation);
  }

  opened(node: SimNode): void {
    this.#historyOf(node).raft.started(node.member!.id);
  }

  sent(node: SimNode, message: Message): void {
    try {
      this.#historyOf(node).raft.sent(message);
    } catch (error) {
      if (!(error instanceof Violation)) throw error;
      this.report(error);
    }
  }

  applying(node: SimNode, { index, term, data }: Entry): void {
    const { entries } = this.#historyOf(node);
    const checksum = crc32(data);
    const first = entries.get(index);
    if (first === undefined) {
      entries.set(index, { term, checksum });
    } else if (first.term !== term || first.checksum !== checksum) {
      const detail = `m${node.number} applied ${term}/${index}, unlike ${first.term}/${index}`;
      this.report(new Violation(SafetyRule.SameEntries, detail));
    }
  }

  applied(node: SimNode, { index, type }: Entry): void {
    const { status, mvcc } = node.member!;
    // After a restart, a member skips the entries that its database already contains.
    if (type !== EntryType.Normal || status.appliedIndex !== index) return;
    if (this.#nodesWithWrongData.has(node.number)) return;
    const { stores } = this.#historyOf(node);
    const own = { revision: status.revision, checksum: mvcc.checksums.sum };
    const first = stores.get(index);
    if (first === undefined) {
      stores.set(index, own);
    } else if (first.revision !== own.revision || first.checksum !== own.checksum) {
      const [found, expected] = [own, first].map((store) => JSON.stringify(store));
      const detail = `m${node.number} has ${found} at ${index}, not ${expected}`;
      this.report(new Violation(SafetyRule.SameData, detail));
    }
  }

  stopped(node: SimNode): void {
    const leaks = node.findLeaks({ ignoresBusyFiles: false });
    if (leaks.length === 0) return;
    this.report(new Violation(SafetyRule.NoLeaks, `m${node.number}: ${leaks.join("; ")}`));
  }

  #historyOf(node: SimNode): History {
    const histories = this.#staleHistories.get(node.number) ?? this.#histories;
    const { clusterId } = node.member!;
    let history = histories.get(clusterId);
    if (history === undefined) {
      history = new History();
      histories.set(clusterId, history);
    }
    return history;
  }
}
