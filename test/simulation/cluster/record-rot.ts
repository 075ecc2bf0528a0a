// Bit rot in a member's local records. Every flipped bit must be detected, and the member must
// react as the record's declaration says. The other checks then show that the reaction is safe.

import { ALL_RECORDS, type LocalRecord, Records } from "../../../src/storage/local-record-table.ts";
import { contentOfRecord, recordsOf } from "../corruption.ts";
import type { SimRandom } from "../sim-random.ts";
import type { SimCluster } from "./cluster.ts";
import type { Nemesis } from "./nemesis.ts";
import type { SimNode } from "./sim-node.ts";
import { require } from "./violation.ts";

const RULE = "a corrupted local record disables no safety check";
/** How long the operator waits for the peers to confirm a member that has lost its provenance. */
const OPERATOR_DELAY_MS = 15_000;

export class RecordRot {
  readonly #cluster: SimCluster;
  readonly #nemesis: Nemesis;
  readonly #random: SimRandom;

  constructor(cluster: SimCluster, nemesis: Nemesis) {
    this.#cluster = cluster;
    this.#nemesis = nemesis;
    this.#random = cluster.world.random.fork("record rot");
  }

  /** Crashes the node and flips a bit in one of its records. Returns false if it cannot. */
  inject(node: SimNode): boolean {
    const cluster = this.#cluster;
    const { disk } = node.machine;
    // Other faults could make the startups below fail for another reason.
    if (!node.isReady || node === cluster.victim || cluster.faultyDisks.has(node)) return false;
    const candidates = ALL_RECORDS.filter(
      (record) => contentOfRecord(disk, record) !== undefined && this.#isTolerated(record, node),
    );
    if (candidates.length === 0) return false;
    const record = this.#random.pick(candidates);
    node.crash();
    const records = recordsOf(disk);
    const path = records.pathOf(record);
    const bit = this.#random.below(8 * contentOfRecord(disk, record)!.length);
    cluster.trace.add(`flip bit ${bit} of ${path} on m${node.number}`);
    cluster.count(`check corrupted ${record.fileName}`);
    disk.flipBit(path, bit);
    require(records.inspect(record).kind === "corrupted", RULE, () => `${path} still seems valid`);
    if (record.ifCorrupted.action === "refuse to start") {
      requireRefusal(node, path);
      // Deleting the record would waive its guarantees, so the operator has a good copy instead.
      disk.flipBit(path, bit);
    }
    if (record === Records.provenance) this.#startWithoutProvenance(node);
    else this.#nemesis.restartLater(node);
    return true;
  }

  /** Excludes the documented consequences that the other checks would report. */
  #isTolerated(record: LocalRecord<unknown>, { member, url }: SimNode): boolean {
    const { nodes, plan } = this.#cluster;
    // A restored member that starts late must be able to compare its backup.
    if (record === Records.restored) return nodes.every(({ isReady }) => isReady);
    // The operator below trusts the data without checking it.
    if (record === Records.provenance) return !plan.faults.has("divergence");
    // Without this record, the flags must match the membership, which a MemberUpdate can change.
    if (record === Records.owner)
      return member!.state.members.find(member!.id)?.peerUrls.join() === url;
    return true;
  }

  #startWithoutProvenance(node: SimNode): void {
    const cluster = this.#cluster;
    cluster.errorLines.allowBackupFailure(/since a local record was corrupted/);
    cluster.start(node);
    require(node.member!.integrity.consistency.mayHaveDiverged, RULE, () => {
      return `m${node.number} trusts its data, although it may have lost a dispute`;
    });
    // If too few peers can be compared, the runbook has the operator delete the record.
    this.#nemesis.eventually(OPERATOR_DELAY_MS, () => {
      if (node.member?.integrity.consistency.mayHaveDiverged === false) return;
      const { disk } = node.machine;
      cluster.trace.add(`delete the provenance of m${node.number}`);
      node.kill();
      disk.clearFaults();
      recordsOf(disk).remove(Records.provenance);
      this.#nemesis.restartLater(node);
    });
  }
}

function requireRefusal(node: SimNode, path: string): void {
  let message = "it has started";
  try {
    node.start();
  } catch (error) {
    node.kill();
    message = (error as Error).message;
  }
  require(message.includes(path), RULE, () =>
    `m${node.number} with a corrupted ${path}: ${message}`);
}
