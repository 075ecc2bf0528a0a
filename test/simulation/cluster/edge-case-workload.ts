// The edge-case workload: well-formed but nonsensical requests of every replicated type. Members
// may reject or replicate them, but must never crash, either when applying them or when replaying
// them after a restart. Some bypass API validation and are proposed directly, because etcd members
// or older versions could have written them to the log.
//
// Alarms that block writes are disarmed shortly afterward, as an operator would do.

import {
  encodeClusterMemberAttrSetRequest,
  encodeClusterVersionSetRequest,
  encodeDowngradeInfoSetRequest,
} from "../../../src/wire/generated/messages/membership.ts";
import {
  encodeAuthRoleAddRequest,
  encodeAuthRoleDeleteRequest,
  encodeAuthRoleGrantPermissionRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserDeleteRequest,
  encodeAuthUserGrantRoleRequest,
} from "../../../src/wire/generated/messages/rpc-auth.ts";
import {
  encodeMemberAddRequest,
  encodeMemberPromoteRequest,
  encodeMemberRemoveRequest,
  encodeMemberUpdateRequest,
} from "../../../src/wire/generated/messages/rpc-cluster.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseCheckpointRequest,
  encodeLeaseGrantRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  AlarmAction,
  AlarmType,
  encodeAlarmRequest,
  encodeDowngradeRequest,
} from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { encodeCompactionRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import type { SimCluster } from "./cluster.ts";
import { CORRUPT_ALARM } from "./error-log-checker.ts";
import type { Result, SimClient } from "./sim-client.ts";
import { reliesOnMembership } from "./swarm.ts";

type Done = (result: Result) => void;

const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");
const NOTHING = new Uint8Array(0);
/** A field that announces 9 bytes and has none. */
const TRUNCATED = Uint8Array.of(10, 9);
const DISARM_MS = 200;
/** NOSPACE (1) and CORRUPT (2), which block writes, NONE (0), and two unknown alarm types. */
const ALARMS = [1, 1, 2, 77, -1, 0] as readonly AlarmType[];
const IDS: readonly bigint[] = [0n, 1n, 2n ** 64n - 1n];
const VERSIONS = ["", "abc", "3.7", "3.6.0", "3.7.0", "x".repeat(5000)];
/** Unreachable, invalid, missing and duplicate peer URLs. */
const URLS: readonly (readonly string[])[] = [
  ["http://10.0.0.4:238000"],
  ["http://10.0.0.4:"],
  ["HTTP://M9:99999", "http://[::1]:1", "http://[::1]:1"],
  ["unix:nowhere"],
  [`http://${"x".repeat(3000)}:1`],
  ["http://m1:2380"],
  [],
  ["bad"],
  ["http://a:1/path"],
];
const PREFIXES = ["", "/", "k", "a/", "quorate.io/quotas/", "\xff/", "a\0/"];
const LIMITS = ["", "0", "1K:1", ":0", "999999999999999G", "-1", "\xff", "x".repeat(2000)];

export class EdgeCaseWorkload {
  readonly #cluster: SimCluster;
  #isDisarming = false;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
  }

  act(client: SimClient, done: Done): void {
    const acts = [this.#alarm, this.#lease, this.#quota, this.#version, this.#auth];
    if (!reliesOnMembership(this.#cluster.plan.faults)) acts.push(this.#members, this.#raw);
    client.random.pick(acts).call(this, client, done);
  }

  /** There is no root user, so these requests cannot enable authentication. */
  #auth(client: SimClient, done: Done): void {
    const { random } = client;
    done(NOTHING);
    const names = ["", "a", "a", "b", "\u65e5\0", "x".repeat(40_000)];
    const [name, role] = [random.pick(names), random.pick(names)];
    const [key, rangeEnd] = [bytes(random.pick(PREFIXES)), bytes(random.pick(["", "\0", "a"]))];
    const perm = { permType: random.pick([0, 1, 2, 9]) as 0, key, rangeEnd };
    this.#propose(
      random.pick([
        [RequestField.AuthEnable, NOTHING],
        [RequestField.AuthDisable, NOTHING],
        [RequestField.AuthUserAdd, encodeAuthUserAddRequest({ name, hashedPassword: role })],
        [RequestField.AuthUserDelete, encodeAuthUserDeleteRequest({ name })],
        [RequestField.AuthRoleAdd, encodeAuthRoleAddRequest({ name })],
        [RequestField.AuthRoleDelete, encodeAuthRoleDeleteRequest({ role })],
        [RequestField.AuthUserGrantRole, encodeAuthUserGrantRoleRequest({ user: name, role })],
        [
          RequestField.AuthRoleGrantPermission,
          encodeAuthRoleGrantPermissionRequest({ name, perm }),
        ],
      ] as const),
    );
  }

  #propose([field, request]: readonly [number, Uint8Array]): void {
    const waiter = { settle() {}, fail() {} };
    const member = this.#cluster.leader?.member;
    if (member === undefined || member.tasks.isCanceled) return;
    // Admission control relies on the API's validation, so a malformed request must skip it too.
    if (request === TRUNCATED)
      member.replication.proposals.propose(field, request, 0, request.length, waiter);
    else member.admission.chain.writeInternal(field, request, waiter);
  }

  #alarm(client: SimClient, done: Done): void {
    const { random } = client;
    const alarm = random.pick(ALARMS);
    const memberID = random.pick(IDS);
    const action = random.pick([AlarmAction.ACTIVATE, AlarmAction.ACTIVATE, AlarmAction.GET, 9]);
    if (alarm === AlarmType.CORRUPT) this.#cluster.errorLines.allowBackupFailure(CORRUPT_ALARM);
    const request = encodeAlarmRequest({ action: action as AlarmAction, memberID, alarm });
    client.send(`alarm ${action} ${alarm}`, "/etcdserverpb.Maintenance/Alarm", request, done);
    this.#disarmSoon(client);
  }

  /** Disarms alarms after a delay, and repeats until none of them blocks writes. */
  #disarmSoon(client: SimClient): void {
    if (this.#isDisarming) return;
    this.#isDisarming = true;
    this.#cluster.world.schedule.after(DISARM_MS, () => {
      this.#isDisarming = false;
      disarm(this.#cluster, client);
      if (this.#cluster.oracle.alarms.some(blocksWrites)) this.#disarmSoon(client);
    });
  }

  #lease(client: SimClient, done: Done): void {
    const { random } = client;
    const id = random.pick([-1n, -(2n ** 63n), 2n ** 63n - 1n, 1n]);
    const ttl = random.pick([0, -5, -(2 ** 63), 9e9, 9e9 + 1, 2 ** 62]);
    const request = encodeLeaseGrantRequest({ id, ttl });
    client.send(`grant ${id} ${ttl}`, "/etcdserverpb.Lease/LeaseGrant", request, done);
  }

  #quota(client: SimClient, done: Done): void {
    const { random } = client;
    if (random.oneIn(3)) {
      const revision = random.pick([-5, 0, 2 ** 52, -(2 ** 62)]);
      const compaction = encodeCompactionRequest({ revision });
      client.send(`compact ${revision}`, "/etcdserverpb.KV/Compact", compaction, done);
      return;
    }
    const key = bytes(`quorate.io/quotas/${random.pick(PREFIXES)}`);
    const request = encodePutRequest({ key, value: bytes(random.pick(LIMITS)) });
    client.send("put a quota", "/etcdserverpb.KV/Put", request, done);
  }

  #version(client: SimClient, done: Done): void {
    const { random } = client;
    const action = random.below(4);
    const version = random.pick(["3.6", "3.6", "3.6.0", "3.5", "", "3.8"]);
    const request = encodeDowngradeRequest({ action: action as 0, version });
    const name = `downgrade ${action} ${version}`;
    client.send(name, "/etcdserverpb.Maintenance/Downgrade", request, done);
  }

  #members(client: SimClient, done: Done): void {
    const { random } = client;
    const service = "/etcdserverpb.Cluster/";
    const urls = random.pick(URLS);
    const learner = this.#unstartedLearner();
    const node = random.pick(this.#cluster.nodes);
    const id = node.memberId ?? 7n;
    switch (random.below(5)) {
      case 0:
      case 1: {
        const request = encodeMemberAddRequest({ peerURLs: [...urls], isLearner: true });
        client.send(`add ${urls.join()}`.slice(0, 40), `${service}MemberAdd`, request, done);
        return;
      }
      case 2: {
        // The member keeps one URL at which it is reachable. m1 keeps its spelling too, because
        // another member could otherwise take its URL from `URLS`, and become unreachable.
        const ownUrl = node.number === 1 ? node.url : node.url.toUpperCase();
        const peerURLs = urls.length === 0 ? [] : [...urls, ` ${ownUrl} `];
        const request = encodeMemberUpdateRequest({ id, peerURLs });
        client.send(`update m${node.number}`, `${service}MemberUpdate`, request, done);
        return;
      }
      case 3: {
        const request = encodeMemberPromoteRequest({ id: learner ?? id });
        client.send("promote an unknown member", `${service}MemberPromote`, request, done);
        return;
      }
      default: {
        const fallbackId = this.#cluster.nodes.length === 1 && random.oneIn(2) ? id : 7n;
        const request = encodeMemberRemoveRequest({ id: learner ?? fallbackId });
        client.send("remove an unknown member", `${service}MemberRemove`, request, done);
      }
    }
  }

  /** Returns the ID of a learner that was added but has no node. */
  #unstartedLearner(): bigint | undefined {
    const ids = new Set(this.#cluster.nodes.map(({ memberId }) => memberId));
    const all = this.#cluster.leader?.member?.state.members.all() ?? [];
    return all.find(({ id, isLearner, name }) => isLearner && name === "" && !ids.has(id))?.id;
  }

  /** Proposes an entry directly, bypassing API validation. */
  #raw(client: SimClient, done: Done): void {
    const { random } = client;
    done(NOTHING);
    const member = this.#cluster.leader?.member;
    if (member === undefined) return;
    const learner = this.#unstartedLearner();
    if (learner !== undefined && random.oneIn(3)) {
      member.cluster.membership.update(learner, random.pick(URLS), () => {});
      return;
    }
    const ver = random.pick(VERSIONS);
    const name = random.pick(["", "x".repeat(50_000), '"id":5,\u2028\0']);
    const memberID = random.pick([
      7n,
      learner ?? 8n,
      random.pick(this.#cluster.nodes).memberId ?? 9n,
    ]);
    const checkpoints = [{ id: 1n, remainingTTL: random.pick([-5, 2 ** 62]) }];
    const entry = random.pick([
      [RequestField.ClusterVersionSet, encodeClusterVersionSetRequest({ ver })],
      [RequestField.DowngradeInfoSet, encodeDowngradeInfoSetRequest({ enabled: true, ver })],
      [
        RequestField.ClusterMemberAttrSet,
        encodeClusterMemberAttrSetRequest({ memberID, memberAttributes: { name } }),
      ],
      [RequestField.ClusterMemberAttrSet, encodeClusterMemberAttrSetRequest({ memberID })],
      [RequestField.LeaseCheckpoint, encodeLeaseCheckpointRequest({ checkpoints })],
      [random.pick([RequestField.Put, RequestField.Txn, RequestField.Alarm]), TRUNCATED],
    ] as const);
    this.#propose(entry);
  }
}

export function blocksWrites({ alarm }: { readonly alarm: number }): boolean {
  return alarm === AlarmType.NOSPACE || alarm === AlarmType.CORRUPT;
}

/** Sends one disarm request for each alarm that blocks writes. */
export function disarm(cluster: SimCluster, client: SimClient): void {
  for (const { memberID, alarm } of cluster.oracle.alarms.filter(blocksWrites)) {
    const request = encodeAlarmRequest({ action: AlarmAction.DEACTIVATE, memberID, alarm });
    client.send(`disarm ${alarm}`, "/etcdserverpb.Maintenance/Alarm", request, () => {});
  }
}
