// Replaces the database of a quarantined member with a copy from a healthy peer. A member is
// quarantined (taken out of service) when its database is corrupted; see quarantine.ts.
//
//   POST /quorate/repair?member=ID   asks the peer to send a snapshot to that member
//   GET  /quorate/repair?member=ID   200 while the peer is sending one
//
// Raft never sends a snapshot to a member whose log is up to date, and faking an outdated log would
// violate the guarantee that acknowledged entries are kept. So the snapshot bypasses Raft. It uses
// the normal transfer, with verification at both ends, but its MsgSnap has term 0, and any Quorate
// peer can send it. The peer pushes the snapshot to the member's registered URL, so the endpoint
// discloses no data to its caller.
//
// The repair does not change the log. Startup accepts any database whose applied index lies between
// the WAL's last snapshot record and its last entry. To keep the copy in that range, it is
// installed only once the WAL durably contains the entry at the copy's applied index, and no
// snapshot records are written in the meantime.

import type { Logger } from "../../base/log.ts";
import {
  type Clock,
  type Disk,
  type Network,
  type PeerRequest,
  type PeerResponse,
  removeQuietly,
  type Timer,
} from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { idText, type MemberRecord, type Members } from "../../state/members.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import type { SnapshotMetadata } from "../../wire/generated/messages/raft.ts";
import { methodNotAllowed, requestPeer, textResponse } from "../peer-http.ts";
import type { LogSnapshots } from "../snapshots/log-snapshots.ts";
import type { SnapshotSender } from "../snapshots/sender.ts";

export const REPAIR_PATH = "/quorate/repair";

const POLL_MS = 200;
/** Exponential backoff between attempts, because each one makes a peer read its whole database. */
const MIN_RETRY_MS = 200;
const MAX_RETRY_MS = 30_000;

interface RepairDeps {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly log: Logger;
  readonly network: Pick<Network, "request">;
  readonly raft: Pick<Raft, "lead" | "isEntryDurable">;
  readonly members: Members;
  readonly memberId: bigint;
  readonly dataDir: DataDir;
  /**
   * Writes the WAL's snapshot records, except while `isSuspended`. `lastIndex` is the index of the
   * newest record.
   */
  readonly snapshots: Pick<LogSnapshots, "isSuspended" | "lastIndex">;
  /** Returns what the operator should do if no peer can help. */
  readonly advice: () => string;
  readonly restart: () => void;
  readonly fatal: (error: Error) => void;
}

export class Repair {
  /** Why the last attempt failed, and what to do about it; empty if none has. */
  lastError = "";
  readonly #deps: RepairDeps;
  #timer: Timer | undefined;
  #attempts = 0;
  /** The verified snapshot, which is installed once this member's log has reached its index. */
  #received: SnapshotMetadata | undefined;
  #isStopped = false;

  constructor(deps: RepairDeps) {
    this.#deps = deps;
  }

  start(): void {
    this.#after(MIN_RETRY_MS, () => this.#attempt());
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  /**
   * Called when a peer's database has been verified and stored in a file named after the snapshot's
   * index.
   */
  onSnapshotReceived(snapshot: SnapshotMetadata): void {
    if (this.#isStopped) return;
    this.#received = snapshot;
    this.#deps.snapshots.isSuspended = true;
    this.#install(snapshot);
  }

  #after(delayMs: number, task: () => void): void {
    this.#timer?.cancel();
    if (!this.#isStopped) this.#timer = this.#deps.clock.after(delayMs, task);
  }

  #attempt(): void {
    const { raft, members, memberId, snapshots } = this.#deps;
    // Try the leader first, because it is the most up to date. After each failed attempt, start
    // with the next peer in the list.
    const peers = members.all().filter(({ id }) => id !== memberId);
    peers.sort((a, b) => Number(b.id === raft.lead) - Number(a.id === raft.lead));
    const first = this.#attempts % Math.max(1, peers.length);
    snapshots.isSuspended = true;
    this.#tryPeers([...peers.slice(first), ...peers.slice(0, first)], []);
  }

  #tryPeers([peer, ...rest]: readonly MemberRecord[], failures: readonly string[]): void {
    const { log, advice } = this.#deps;
    if (peer === undefined) {
      const reasons = failures.length === 0 ? "there are no other members" : failures.join("; ");
      this.#retry(`no peer can provide a snapshot (${reasons}). To recover, ${advice()}`);
      return;
    }
    this.#send("POST", peer, (error) => {
      if (error !== null) {
        this.#tryPeers(rest, [...failures, `${peer.name || idText(peer.id)}: ${error.message}`]);
        return;
      }
      log.info("requested a snapshot to repair this member", { "remote-peer-id": idText(peer.id) });
      this.#poll(peer);
    });
  }

  #poll(peer: MemberRecord): void {
    this.#after(POLL_MS, () =>
      this.#send("GET", peer, (error) => {
        if (error === null) this.#poll(peer);
        else this.#retry(`the snapshot transfer from ${peer.name || idText(peer.id)} failed`);
      }),
    );
  }

  #send(method: string, peer: MemberRecord, done: (error: Error | null) => void): void {
    const { network, memberId } = this.#deps;
    const request = { method, path: `${REPAIR_PATH}?member=${idText(memberId)}` };
    const read = (response: PeerResponse): PeerResponse => {
      if (response.status === 200) return response;
      const text = Buffer.from(response.body).toString().trim();
      throw new Error(response.status === 404 ? "not a Quorate member" : text);
    };
    requestPeer({ network, urls: peer.peerUrls, request, read }, (result) => {
      if (this.#isStopped || this.#received !== undefined) return;
      done(result instanceof Error ? result : null);
    });
  }

  #retry(lastError: string): void {
    const { log, snapshots } = this.#deps;
    const delayMs = Math.min(MAX_RETRY_MS, MIN_RETRY_MS * 2 ** this.#attempts++);
    if (lastError !== this.lastError)
      log.warn("failed to repair this member", { error: lastError });
    this.lastError = lastError;
    // Resume log truncation, or the log of a member that cannot be repaired would fill the disk.
    snapshots.isSuspended = false;
    this.#after(delayMs, () => this.#attempt());
  }

  #install(snapshot: SnapshotMetadata): void {
    const { disk, log, raft, dataDir, snapshots, restart, fatal } = this.#deps;
    const { index, term } = snapshot;
    // Startup would reject a database that is older than the WAL's last snapshot record.
    if (index < snapshots.lastIndex) {
      this.#received = undefined;
      removeQuietly(disk, dataDir.receivedDatabasePath(index));
      this.#retry("the peer's snapshot is older than this member's log");
      return;
    }
    if (!raft.isEntryDurable(index, term)) {
      this.#after(POLL_MS, () => this.#install(snapshot));
      return;
    }
    this.stop();
    try {
      dataDir.useReceivedDatabase(index);
    } catch (error) {
      fatal(error as Error);
      return;
    }
    log.info("replaced the corrupted database with a peer's snapshot", { "snapshot-index": index });
    restart();
  }
}

/** Runs on a healthy member, and handles a quarantined member's request for a snapshot. */
export function handleRepairRequest(
  { method, path }: PeerRequest,
  deps: {
    readonly members: Members;
    readonly memberId: bigint;
    readonly sender: Pick<SnapshotSender, "isSendingTo" | "sendForRepair">;
    /** True if the consistency check suggests that this member's own data may have diverged. */
    readonly mayHaveDiverged: boolean;
  },
): PeerResponse {
  const { members, memberId, sender, mayHaveDiverged } = deps;
  if (method !== "GET" && method !== "POST") return methodNotAllowed("GET, POST");
  const requestedId = new URLSearchParams(path.split("?", 2)[1]).get("member");
  const to = members.all().find(({ id }) => id !== memberId && idText(id) === requestedId)?.id;
  if (to === undefined) return textResponse(400, "unknown member");
  if (sender.isSendingTo(to)) return textResponse(200, "sending");
  if (method === "GET") return textResponse(410, "no transfer in progress");
  if (mayHaveDiverged) return textResponse(503, "its data may have diverged");
  sender.sendForRepair(to);
  return textResponse(200, "sending");
}
