// Mutants for etcd's recent correctness bugs. Each names its issue or pull request in etcd-io/etcd.

import { Raft } from "../../../src/raft/raft.ts";
import { ReconfigCheck } from "../../../src/server/cluster/reconfig-check.ts";
import { LeaseClock } from "../../../src/server/leases/clock.ts";
import { AppliedWait } from "../../../src/server/replication/applied-wait.ts";
import { Members } from "../../../src/state/members.ts";
import { DataDir } from "../../../src/storage/data-dir.ts";
import { Errors } from "../../../src/wire/errors.ts";
import { ConfChangeType, MessageType } from "../../../src/wire/generated/messages/raft.ts";
import { SimDisk } from "../sim-disk.ts";
import { SimRandom } from "../sim-random.ts";
import type { Mutant } from "./mutants.ts";
import { replace, replaceGetter } from "./replace.ts";

export const etcdBugMutants: readonly Mutant[] = [
  {
    name: "deletes a pending snapshot when a newer one arrives",
    issue: "#18055",
    isScenarioOnly: true,
    inject: () =>
      replace(DataDir.prototype, "receivedDatabasePath", (pathOf) => {
        return function (this: DataDir, index) {
          this.removeReceivedDbsBefore(index);
          return pathOf.call(this, index);
        };
      }),
  },
  {
    name: "purges a snapshot that Raft has accepted",
    issue: "#18055",
    isScenarioOnly: true,
    inject: () => replaceGetter(Raft.prototype, "hasPendingSnapshot", () => () => false),
  },
  {
    name: "keeps the defragmented file instead of the leader's snapshot",
    issue: "#20271",
    isScenarioOnly: true,
    inject: (cluster) =>
      replace(SimDisk.prototype, "rename", (rename) => {
        return function (this: SimDisk, from, to) {
          const member = cluster.nodes.find(({ machine }) => machine.disk === this)?.member;
          const isLost =
            to.endsWith("/db") && (member?.backend.metrics.defragInflight.value ?? 0) > 0;
          if (!isLost) rename.call(this, from, to);
        };
      }),
  },
  {
    name: "confirms a read with the response to an earlier heartbeat",
    issue: "#20418",
    isScenarioOnly: true,
    inject: () =>
      replace(Raft.prototype, "step", (step) => {
        return function (this: Raft, message) {
          if (message.type === MessageType.MsgHeartbeatResp && message.context.length > 0) {
            // The response also counts for the next read, as if both reads had the same ID.
            const context = Buffer.from(message.context);
            context.writeBigUInt64LE(context.readBigUInt64LE() + 1n);
            step.call(this, { ...message, context });
          }
          return step.call(this, message);
        };
      }),
  },
  {
    name: "reuses ReadIndex IDs after a restart",
    issue: "#20418",
    isScenarioOnly: true,
    inject: () =>
      replace(SimRandom.prototype, "fork", (fork) => {
        return function (this: SimRandom, label) {
          return label === "read index" ? new SimRandom(label) : fork.call(this, label);
        };
      }),
  },
  {
    name: "renews a lease that was revoked during the renewal",
    issue: "#20615",
    isScenarioOnly: true,
    inject: () =>
      replace(LeaseClock.prototype, "renew", (renew) => {
        return function (this: LeaseClock, id, renewal) {
          // A renewal waits only if the lease existed when it arrived.
          let hasWaited = false;
          renew.call(this, id, {
            renewed: (ttl) => renewal.renewed(hasWaited ? Math.max(ttl, 1) : ttl),
            notPrimary: () => renewal.notPrimary(),
            fail: (error) => renewal.fail(error),
          });
          hasWaited = true;
        };
      }),
  },
  {
    name: "renews a lease while its revoke is being applied",
    issue: "#20615",
    isScenarioOnly: true,
    inject: () => replace(AppliedWait.prototype, "wait", () => (done) => done(true)),
  },
  {
    name: "rejects a new member while any member is down",
    issue: "#21667",
    isScenarioOnly: true,
    inject: (cluster) =>
      replace(ReconfigCheck.prototype, "checkAddition", (check) => {
        return function (this: ReconfigCheck, ...args) {
          const isAnyDown = cluster.nodes.some(({ isUp }) => !isUp);
          return isAnyDown ? Errors.Unhealthy : check.apply(this, args);
        };
      }),
  },
  {
    name: "promotes a learner when its URL is updated",
    issue: "#21736",
    isScenarioOnly: true,
    inject: () =>
      replace(Members.prototype, "apply", (apply) => {
        return function (this: Members, change) {
          if (change.type === ConfChangeType.ConfChangeUpdateNode) {
            this.find(change.nodeId)!.isLearner = false;
          }
          apply.call(this, change);
        };
      }),
  },
];
