// What record-release.ts and releases.test.ts must agree on. A release's fixture contains:
//
//   killed/            the data directory of a member with --auto-join, killed with a WAL tail
//   killed-backups/    its continuous backup
//   snapshot.db        `etcdctl snapshot save` of the same keys
//   restored/          the data directory of a restored member, after a clean shutdown
//   restored-backups/  its continuous backup, encrypted for backup.key
//   full-backups/      its full backup without --backup-continuous (after 0.1.0)
//   secret             the --auto-join-secret-file
//   samples/member/    SAMPLE_RECORDS
//   facts.json         `Facts`
//
// The fixtures of published releases never change, so add to these definitions, but keep the
// existing ones.

import { join } from "node:path";
import { EventFile } from "../../../src/additions/usage/event-file.ts";
import { silentLogger } from "../../../src/base/log.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import type { LocalRecord, Records } from "../../../src/storage/local-record-table.ts";
import { findRoot } from "../../support/repository.ts";

export const FIXTURE_FOLDER: string = join(findRoot(), "test/integration/old-data");

export function fixtureName(version: string): string {
  return `quorate-${version}.json.gz`;
}

/** The values that differ between recordings. */
export interface Facts {
  /** The advertised peer URL of both members. */
  readonly peerUrl: string;
  /** In decimal. */
  readonly evictedId: string;
  /** `readEvents` of `killed/`. */
  readonly events: readonly string[];
}

export function readEvents(dataDir: string): string[] {
  const file = new EventFile(new NodeDisk(), silentLogger, join(dataDir, "member"));
  return file.load().map(({ event }) => `${event.unixMs} ${event.kind} ${event.text}`);
}

export const LEASE_ID = 77n;
export const LEASE_SECONDS = 1_000_000_000;
/** Two such values make a member write an index checkpoint at shutdown. */
export const LARGE_VALUE: string = "large ".repeat(150_000);

/** Above 2^53, so it does not survive as a JSON number. */
const ID = 0xfedc_ba98_7654_3211n;
export const SAMPLE_LOG: {
  readonly clusterId: bigint;
  readonly memberId: bigint;
  readonly lastIndex: number;
} = { clusterId: 1n, memberId: ID, lastIndex: 9 };

type ValueOf<Record> = Record extends LocalRecord<infer Value> ? Value : never;

const founder = {
  id: ID,
  name: "m1",
  isLearner: false,
  peerUrls: ["https://m1:2380"],
  clientUrls: ["https://m1:2379"],
};

/**
 * One value of every local record, including those that exist only for a moment. The type checker
 * asks for a sample of each new record. If it rejects an existing sample, the record's type no
 * longer describes the files that users have.
 */
export const SAMPLE_RECORDS: {
  readonly [Name in keyof typeof Records]: ValueOf<(typeof Records)[Name]>;
} = {
  join: { id: ID, founders: [] },
  joined: { id: ID, founders: [founder] },
  owner: "m1=https://m1:2380",
  evicted: { memberId: ID, directoryName: "member.evicted-1" },
  peerTls: {
    certFile: "/pki/peer.crt",
    keyFile: "/pki/peer.key",
    trustedCaFile: "/pki/ca.crt",
    isSelfSigned: false,
    serverName: "",
  },
  restored: { format: 2, index: 3, revision: 4, fingerprint: 5, hasJoined: true },
  incarnation: { unverified: [ID], excluded: [2n], removalIndex: 6, tokens: ["ab".repeat(16)] },
  provenance: { copies: [[ID, 7]], disputes: [[2n, 8]], isLost: false },
  abstention: "wiped",
  lostEntries: 12,
  timeline: "5f0c2a91be47",
  timelineClaim: { timeline: "5f0c2a91be47", claims: [".claim-1-2-5f0c2a91be47-4-ab-d3-i9"] },
  peers: [[ID, "etcd"]],
  started: true,
  lastBackup: "/backups/1-2-20261231T000000Z-r4-k3.db",
};
