// Which key a backup needs, and when a member must not store one without encryption.
//
// The names of full backups and of segment directories contain a key label, so that a listing shows
// which private key restores what. The label has the last characters of each recipient.

import { createHash } from "node:crypto";
import type { Clock } from "../../io/io.ts";
import { sleep, type Task } from "../../io/task.ts";
import type { PeerStatus } from "../../server/cluster/peer-status.ts";
import type { BackupOptions } from "../../server/options.ts";
import type { Members } from "../../state/members.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { BackupFile } from "./backup-files.ts";
import { catchError, ENCRYPTED_SUFFIX } from "./backup-store.ts";

/**
 * 40 bits of a recipient, which include its checksum.
 * @fixed because it is part of the names of stored backups
 */
const TAIL_LENGTH = 8;
/** @fixed by the length of a file name. More recipients share the label's last part, a hash. */
const MAX_LABEL_PARTS = 4;
const POLL_RETRY_MS = 500;

/** Returns undefined without encryption. The order of the recipients does not matter. */
export function keyLabelOf({ ageRecipients = [] }: BackupOptions): string | undefined {
  const tails = ageRecipients.map((recipient) => recipient.slice(-TAIL_LENGTH).toLowerCase());
  const parts = tails.sort().filter((tail, at) => tail !== tails[at - 1]);
  if (parts.length > MAX_LABEL_PARTS) {
    const others = parts.splice(MAX_LABEL_PARTS - 1).join();
    parts.push(`o${createHash("sha256").update(others).digest("hex").slice(0, TAIL_LENGTH)}`);
  }
  return parts.join("_") || undefined;
}

/** Returns "age1...mqzfx7k2" for each recipient, or "" without encryption. */
export function recipientsText({ name, key }: BackupFile): string {
  // Older releases put no label in a name.
  if (key === undefined) return name.endsWith(ENCRYPTED_SUFFIX) ? "an unknown key" : "";
  const parts = key.split("_");
  return parts.map((part) => (part.length > TAIL_LENGTH ? "others" : `age1...${part}`)).join(", ");
}

interface PlaintextGuardDeps {
  readonly clock: Clock;
  readonly memberId: bigint;
  readonly options: BackupOptions;
  readonly dataDir: Pick<DataDir, "records">;
  readonly members: Pick<Members, "all">;
  readonly peerStatus: Pick<PeerStatus, "poll" | "lastContact">;
}

/** Keeps a member without recipients from storing the data that its peers encrypt. */
export class PlaintextGuard {
  readonly #deps: PlaintextGuardDeps;
  readonly #isEncrypting: boolean;
  /** If so, the member may archive the rest of its WAL even though too few peers respond. */
  readonly #wasStoringPlaintext: boolean;
  #hasAskedPeers = false;

  constructor(deps: PlaintextGuardDeps) {
    this.#deps = deps;
    this.#isEncrypting = keyLabelOf(deps.options) !== undefined;
    const lastPath = deps.dataDir.records.read(Records.lastBackup);
    this.#wasStoringPlaintext = lastPath?.endsWith(ENCRYPTED_SUFFIX) === false;
  }

  /** Why this member stores nothing, by its peers' latest reports; undefined if it may store. */
  get objection(): string | undefined {
    if (this.#isEncrypting) return undefined;
    const { members, peerStatus } = this.#deps;
    const peer = members
      .all()
      .find(({ id }) => peerStatus.lastContact(id)?.report?.backup?.encrypts);
    const consequence = "this member has no --backup-age-recipients, so it stores no backups";
    return peer && `${peer.name} encrypts its backups, but ${consequence}`;
  }

  /**
   * Call this before storing any data. The first call waits for the reports of a quorum.
   * @throws Error with the objection
   */
  *check(): Task {
    const { clock, dataDir, memberId, members, peerStatus } = this.#deps;
    while (!this.#isEncrypting && !this.#hasAskedPeers) {
      yield* peerStatus.poll();
      const voters = members.all().filter(({ isLearner }) => !isLearner);
      const known = voters.filter(({ id }) => id === memberId || peerStatus.lastContact(id));
      this.#hasAskedPeers ||= this.#wasStoringPlaintext || 2 * known.length > voters.length;
      if (!this.#hasAskedPeers) yield* sleep(clock, POLL_RETRY_MS);
    }
    const { objection } = this;
    if (objection === undefined) return;
    // This makes the next startup wait for the peers.
    catchError(() => dataDir.records.remove(Records.lastBackup));
    throw new Error(objection);
  }
}
