// The "divergence" fault, and the property that an automatic action never reduces the number of
// correct copies.
//
// The victim applies one put with a wrong value, as after a bug in apply. Its database stays
// self-consistent, so only a comparison with its peers can reveal the difference, and a snapshot
// passes it on. The key is below `Plan.firstKey`, so no client reads or overwrites it.
//
// The property has three parts:
// - A member whose data is intact is never quarantined (checked in cluster.ts).
// - A diverged member that has reported the divergence sends no snapshot.
// - In the end, all copies are correct, or the evidence is ambiguous and the status is CRITICAL.

import type { Member } from "../../../src/server/member/member.ts";
import { type Message, MessageType } from "../../../src/wire/generated/messages/raft.ts";
import { CompareTarget, encodeTxnRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { SimCluster } from "./cluster.ts";
import { BACKUP_FAILED } from "./error-log-checker.ts";
import type { Nemesis } from "./nemesis.ts";
import { SimClient } from "./sim-client.ts";
import type { SimNode } from "./sim-node.ts";
import { require, Violation } from "./violation.ts";

export const KEEPS_CORRECT_COPIES =
  "an automatic action never reduces the number of correct copies";

const KEY = Buffer.from("\0canary");
const RIGHT_VALUE = Buffer.from("right");
const WRONG_VALUE = Buffer.from("wrong");
const POLL_MS = 1000;

export class Divergence {
  readonly #cluster: SimCluster;
  #isInjected = false;
  /** The checksum of the record with the wrong value, once the victim has written it. */
  #wrongChecksum: number | undefined;
  /** The nodes that have had the wrong value at some time. */
  readonly #affected = new Set<SimNode>();
  /** The members with the wrong value that have reported a divergence. */
  readonly #aware = new WeakSet<Member>();

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
  }

  /** Happens at most once per cluster. Returns false if it is not possible now. */
  inject(preferred: SimNode, nemesis: Nemesis): boolean {
    const cluster = this.#cluster;
    const victim = this.#isInjected ? undefined : cluster.chooseVictim(preferred);
    if (victim?.isReady !== true) return false;
    this.#isInjected = true;
    cluster.errorLines.allow(/^members have diverged$/);
    cluster.errorLines.allow(BACKUP_FAILED);
    this.#injectBug(victim);
    // The bug is deterministic, so replaying the entry after a crash gives the same wrong value.
    cluster.events.on("opened", (node) => node === victim && this.#injectBug(node));
    const { random } = nemesis;
    if (random.oneIn(2)) {
      // A member that falls behind now may be sent the victim's database.
      const { network } = cluster.world;
      network.isolate(random.pick(cluster.nodes.filter((node) => node !== victim)).machine.id);
      nemesis.later(random.between(500, 5000), () => network.heal());
    }
    const client = new SimClient(0, cluster, random).unchecked();
    client.node = victim;
    const request = encodeTxnRequest({
      compare: [{ key: KEY, target: CompareTarget.VERSION, version: 0 }],
      success: [{ requestPut: { key: KEY, value: RIGHT_VALUE } }],
    });
    client.send("put the key that diverges", Paths.KV.Txn, request, () => {});
    return true;
  }

  #injectBug(node: SimNode): void {
    const { mvcc } = node.member!;
    const put = mvcc.put.bind(mvcc);
    mvcc.put = (key, keyStart, keyEnd, value, valueStart, valueEnd, lease) => {
      if (KEY.compare(key, keyStart, keyEnd) !== 0) {
        put(key, keyStart, keyEnd, value, valueStart, valueEnd, lease);
        return;
      }
      put(key, keyStart, keyEnd, WRONG_VALUE, 0, WRONG_VALUE.length, lease);
      this.#wrongChecksum = checksumOfKey(node.member!);
      this.#affected.add(node);
    };
  }

  /** Returns true if the node's running member has the wrong value. */
  observe(node: SimNode): boolean {
    if (this.#wrongChecksum === undefined || node.member === undefined) return false;
    const isWrong = checksumOfKey(node.member) === this.#wrongChecksum;
    if (isWrong) this.#affected.add(node);
    return isWrong;
  }

  /** Called when a member logs that it has found a divergence. */
  onReported(node: SimNode): void {
    if (this.observe(node)) this.#aware.add(node.member!);
  }

  onSent({ type, from }: Message): void {
    if (type !== MessageType.MsgSnap) return;
    const source = this.#cluster.upNodes.find(({ memberId }) => memberId === from);
    const isSuspect =
      source !== undefined && this.#aware.has(source.member!) && this.observe(source);
    if (!isSuspect) return;
    const detail = `m${source.number} sends a snapshot after it has reported its divergence`;
    this.#cluster.fail(new Violation(KEEPS_CORRECT_COPIES, detail));
  }

  hasAffected(node: SimNode): boolean {
    return this.observe(node) || this.#affected.has(node);
  }

  /**
   * Waits until every member is up to date and correct, and returns true. Returns false if the
   * cluster has instead left the decision to the operator.
   */
  awaitOutcome(limitMs: number): boolean {
    const cluster = this.#cluster;
    if (!this.#isInjected) return true;
    const unsettled = (): SimNode[] =>
      cluster.nodes.filter(
        (node) => !node.staysDown && (this.observe(node) || !this.#isCurrent(node)),
      );
    for (let leftMs = limitMs; leftMs > 0 && unsettled().length > 0; leftMs -= POLL_MS) {
      cluster.runFor(POLL_MS);
    }
    if (this.#affected.size === 0) return true;
    if (unsettled().length === 0) {
      cluster.count("recovery divergence repaired");
      return true;
    }
    const detail = `${unsettled().map(({ number }) => `m${number}`)} diverged or behind`;
    require(this.#isAmbiguous(), "a diverged minority is repaired", () => detail);
    cluster.count("recovery divergence left to the operator");
    const correct = cluster.upNodes.find(
      (node) => !this.observe(node) && checksumOfKey(node.member!) !== undefined,
    );
    // Members that agree on the wrong value cannot know it. The last correct copy may have failed,
    // or have been so far behind that Raft needed a snapshot before the divergence was known.
    if (correct === undefined) return false;
    let status: string | undefined;
    correct.member!.additions.health.report("admin", (report) => {
      status = "status" in report ? report.status : report.message;
    });
    cluster.runUntil(() => status !== undefined, limitMs);
    require(status === "CRITICAL", "an unresolved divergence is critical", () =>
      `${detail}, but ${status}`);
    return false;
  }

  #isCurrent({ member }: SimNode): boolean {
    return (
      member?.status.appliedIndex === this.#cluster.oracle.index && !member.status.isQuarantined
    );
  }

  /**
   * The correct members are an independent majority, unless a database is a copy of another one, or
   * a member other than the victim cannot be compared because it is down or needs a snapshot.
   */
  #isAmbiguous(): boolean {
    const { counts, nodes, victim } = this.#cluster;
    const hasCopies = counts.has("recovery snapshot installed") || counts.has("recovery repair");
    return hasCopies || nodes.some((node) => node !== victim && !this.#isCurrent(node));
  }
}

/** Reads the key's checksum from memory, because reading the database could reveal corruption. */
function checksumOfKey({ mvcc }: Member): number | undefined {
  const slot = mvcc.index.find(KEY, 0, KEY.length);
  return slot < 0 ? undefined : mvcc.checksums.at(slot);
}
