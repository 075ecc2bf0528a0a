// The steps that inject a runbook's failure and follow its procedure.

import assert from "node:assert/strict";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { HOST_NAMES } from "../../integration/operate/hosts.ts";
import { type Action, diagnose, follow, on, restartWith, type Step } from "./step.ts";

const KILL = "systemctl kill etcd";
const LOSE_DISK = `${KILL}; rm -r /var/lib/etcd/default`;
const SAVE_BACKUP = "only n1 etcdctl snapshot save /var/backups/etcd/manual.db";
/** The part of `etcdctl status` that proves that a member has responded. */
const STATUS_TABLE = /^n\d +leader /m;

/** Waits until `etcdctl status` cites a runbook. */
function untilCited(runbook: string): Action {
  return on(
    "n1",
    `until (etcdctl status || true) | has 'runbook ${runbook}$' 2> status; do
      (( SECONDS < 90 )) || { cat status; exit 1; }
      sleep 1
    done`,
  );
}

/** Ensures that n1 has all acknowledged writes, because a recovery from n1 loses the others. */
const pauseWriter: Action = {
  run: (cluster) => cluster.writer.pause().then(() => cluster.revisionOn("n1")),
};
const resumeWriter: Action = { run: async ({ writer }) => writer.resume() };

const fillQuota: Action = {
  run: (cluster) =>
    cluster.withClient("n2", ({ kv }) => {
      const value = new Uint8Array(Math.min(cluster.fixture.keyCount, 1e6));
      const fill = async (): Promise<void> => {
        for (let total = 0; total < cluster.fixture.sizeBytes; total += value.length) {
          await kv.put({ key: bytes(`/logs/${total}`), value });
        }
      };
      return assert.rejects(fill(), { message: /database space exceeded/ });
    }),
};

export const RUNBOOK_STEPS: readonly Step[] = [
  {
    // These faults are fixed on the host, whatever the size of the data, so they are not injected.
    // The parity test's large profile has slow disks, hung disks and partitions.
    name: "host-faults",
    actions: [
      ...["clock-skew", "network", "hung-disk", "slow-disk", "task-failing"].map((runbook) =>
        diagnose(runbook, STATUS_TABLE),
      ),
      follow("slow-disk"),
      diagnose("memory", /\/registry\//),
      on("n3", KILL),
      diagnose("disk-space", /member\/wal/),
      follow("disk-space"),
    ],
  },
  {
    name: "cpu-starvation",
    actions: [
      on("n2", "kill -STOP $(cat pid)"),
      diagnose("cpu-starvation", /^n2 .*unreachable/m),
      on("n2", "kill -CONT $(cat pid)"),
    ],
  },
  {
    name: "no-leader",
    actions: [
      on("n1", KILL),
      on("n2", KILL),
      untilCited("quorum-loss"),
      diagnose("not-serving", /^CRITICAL/),
      diagnose("no-leader", /^CRITICAL/),
      follow("no-leader"),
    ],
  },
  {
    name: "certificates",
    actions: [
      on("n3", "mv /etc/etcd/pki/n3.key ."),
      untilCited("unsafe-restart"),
      diagnose("unsafe-restart", /n3\.key/),
      on("n3", "mv n3.key /etc/etcd/pki/"),
      diagnose("certificates", /notAfter=/),
      follow("certificates", "Rotate the CA"),
      follow("certificates", "Renew certificates"),
      follow("certificates", "Retire the old CA"),
      follow("certificates", "Restrict the peer port"),
    ],
  },
  {
    name: "locked-out-client",
    actions: [
      on(
        "n1",
        `etcdctl user add app:old; etcdctl user grant-role app shop
        only n1 etcdctl get /shop/ --user app:old
        etcdctl user passwd app --interactive=false <<< new
        until (etcdctl status || true) | has locked-out-client 2> /dev/null; do
          (! only n1 etcdctl get /shop/ --user app:old); command sleep 3
        done`,
      ),
      diagnose("locked-out-client", /authentication failed/),
      on(
        "n1",
        `etcdctl user passwd app --interactive=false <<< old
        only n1 etcdctl get /shop/ --user app:old`,
      ),
    ],
  },
  {
    name: "config-drift",
    actions: [
      restartWith("n2", "ETCD_MAX_TXN_OPS=500"),
      diagnose("config-drift", /max-txn-ops/),
      restartWith("n2"),
      follow("config-drift"),
    ],
  },
  {
    name: "backup-failed",
    actions: [
      on("n2", "mkdir /var/backups/etcd/mount"),
      restartWith("n2", "ETCD_BACKUP_DIR=/var/backups/etcd/mount"),
      on(
        "n2",
        "mv /var/backups/etcd/mount .; touch /var/backups/etcd/mount; (! only n2 etcdctl backup)",
      ),
      diagnose("backup-failed", /runbook backup-failed/),
      follow("backup-failed"),
      on("n1", "rm manual-*.db"),
      restartWith("n2"),
    ],
  },
  {
    name: "accidental-delete",
    actions: [
      on("n1", `${SAVE_BACKUP}; etcdctl del --prefix /shop/`),
      diagnose("accidental-delete", /^\d+ .* 0 +\d+000 +\/shop\//m),
      follow("accidental-delete", "Revert the prefix"),
      follow("accidental-delete", "Export the keys from a backup"),
      // The runbook's loop starts a process for each key, so it gets only a few.
      on(
        "n1",
        `grep -c '^"Key"' keys.txt | has "^$((keyCount / 10))$"
        etcdctl del --prefix /shop/ns-0/object-4
        grep -A5 /shop/ns-0/object-4 keys.txt > few.txt; mv few.txt keys.txt`,
      ),
      follow("accidental-delete", "Write the keys back"),
      on("n1", "rm after-delete.db /var/backups/etcd/manual.db"),
    ],
  },
  {
    name: "member-down",
    actions: [
      on("n3", KILL),
      diagnose("member-down", /runbook member-down/),
      follow("member-down", "Restart the member"),
      on("n3", LOSE_DISK),
      follow("member-down", "Replace the member"),
    ],
  },
  {
    name: "no-fault-tolerance",
    actions: [
      on("n3", `${LOSE_DISK}; until etcdctl member remove $(id_of n3); do sleep 1; done`),
      diagnose("no-fault-tolerance", /runbook no-fault-tolerance/),
      follow("no-fault-tolerance"),
    ],
  },
  {
    name: "corrupted-member",
    actions: [
      on(
        "n3",
        `systemctl stop etcd
        dd if=/dev/zero of=/var/lib/etcd/default/member/snap/db bs=4k seek=$((sizeBytes / 8192)) \\
          count=500 conv=notrunc`,
      ),
      // n1 and n2 must show the same hash, although clients are writing.
      diagnose("corrupted-member", /:2379 │( +\d+ │ +\d+ │\n)│ \S+ │\1.*default: FAILED/s),
      on(
        "n3",
        `systemctl start --no-block etcd
        until (etcdctl status || true) | has 'n3.* repaired' 2> /dev/null; do
          kill -0 $(cat pid); command sleep 3
        done`,
      ),
      follow("corrupted-member"),
      on("n1", "rm ./*.db ./*.jsonl"),
    ],
  },
  {
    name: "quorum-loss",
    kind: "compacting",
    actions: [
      pauseWriter,
      on("n2", LOSE_DISK),
      on("n3", KILL),
      resumeWriter,
      untilCited("quorum-loss"),
      diagnose("quorum-loss", /^CRITICAL/),
      follow("quorum-loss"),
    ],
  },
  {
    name: "member-does-not-start",
    kind: "compacting",
    actions: [
      pauseWriter,
      on("n1", KILL),
      follow("quorum-loss", "Fence the other members"),
      // Without its meta pages, the database can be read only by scanning all pages.
      on(
        "n1",
        "dd if=/dev/zero of=/var/lib/etcd/default/member/snap/db bs=4k count=2 conv=notrunc",
      ),
      resumeWriter,
      diagnose("member-does-not-start", /default: FAILED/),
      follow("member-does-not-start"),
      follow("quorum-loss", "Rebuild the other members"),
    ],
  },
  {
    name: "split-brain",
    actions: [
      { run: (cluster) => cluster.restartClients(["n1"]).then(() => cluster.revisionOn("n1")) },
      // The other peer port keeps n2 and n3 from learning that they were removed.
      restartWith(
        "n1",
        "ETCD_FORCE_NEW_CLUSTER=true",
        "ETCD_LISTEN_PEER_URLS=https://10.0.0.11:2390",
      ),
      untilCited("split-brain"),
      diagnose("split-brain", /^CRITICAL/),
      follow("split-brain"),
      on("n1", "rm split-*.db"),
      follow("quorum-loss", "Fence the other members"),
      restartWith("n1"),
      follow("quorum-loss", "Rebuild the other members"),
      { run: (cluster) => cluster.restartClients(HOST_NAMES) },
    ],
  },
  {
    name: "database-space",
    kind: "compacting",
    actions: [
      // The data fits this quota only after the pages that /logs/ leaves partly empty are repacked.
      restartWith("n2", "ETCD_QUOTA_BACKEND_BYTES=$((sizeBytes * 76 / 100))"),
      fillQuota,
      diagnose("database-space", /alarm:NOSPACE/),
      follow("database-space"),
      on("n1", "etcdctl reclaim --force --yes"),
    ],
  },
  {
    name: "runaway-client",
    actions: [
      diagnose("runaway-client", /\/journal\//),
      diagnose("failed-requests", STATUS_TABLE),
      follow("runaway-client"),
    ],
  },
  {
    name: "restore",
    kind: "compacting",
    actions: [
      pauseWriter,
      on("n1", SAVE_BACKUP),
      ...HOST_NAMES.map((host) => on(host, LOSE_DISK)),
      resumeWriter,
      diagnose("restore", /manual\.db/),
      follow("restore"),
    ],
  },
];
